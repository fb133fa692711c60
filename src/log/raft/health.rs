//! Members tell each other on request what heartbeats do not carry. Only status reports use it.

use super::{Inner, Log};
use crate::format::audit::{Audit, Finding, Health};
use crate::util::lock;
use futures_util::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_wire::Token;

impl Log {
    /// Sets what this node reports. The log fills in `stopped`, `signs`, `is_refilling` and `is_damaged` itself.
    pub fn report_health(&self, health: Health) {
        *lock(&self.0.oversight.health) = Some(health);
    }

    pub(super) fn health(&self) -> Option<Health> {
        let reported = lock(&self.0.oversight.health).clone()?;
        Some(Health {
            stopped: self.stop_reason().is_some(),
            signs: self.signing_refusal().is_none(),
            is_refilling: self.is_refilling(),
            is_damaged: self.damage().is_some(),
            ..reported
        })
    }

    /// The members that respond in time. One of an older release has `None`.
    pub fn ask_health(
        &self,
        members: Vec<Token>,
        deadline: Duration,
    ) -> BoxFuture<'_, BTreeMap<Token, Option<Health>>> {
        let ask = move |token: Token| async move {
            let health = match token == self.0.token {
                true => Some(self.health()?),
                false => self.0.health_of(token, deadline).await?,
            };
            Some((token, health))
        };
        Box::pin(async move {
            join_all(members.into_iter().map(ask))
                .await
                .into_iter()
                .flatten()
                .collect()
        })
    }
}

impl Inner {
    async fn health_of(&self, token: Token, deadline: Duration) -> Option<Option<Health>> {
        match self.audit_one(token, Audit::Health, deadline).await? {
            Some(Finding::Health(health)) => Some(Some(health)),
            Some(_) => None,
            None => Some(None),
        }
    }
}
