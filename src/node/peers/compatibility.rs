//! Reports the members that cannot run at the cluster's feature level, or that keep it from rising to the required one.
//! The leader does this. Below the required level every node does, because the leader may be the older one.

use crate::observe::alerts::{Notifier, Topic};
use crate::observe::messages::Severity;
use crate::observe::status::SharedStatus;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use synod_api::types::Condition;
use synod_log::{FeatureLevel, Fence, Log};
use synod_net::links::{Links, Notice};
use synod_wire::{Incarnation, Token};

/// A member is asked once per incarnation, so most rounds send nothing.
const ROUND: Duration = Duration::from_secs(5);
/// A member forgets a notice after 150 s.
const NOTICE_EVERY_ROUNDS: u64 = 12;
const CODE: &str = "incompatible";

pub(crate) struct Monitor {
    pub token: Token,
    pub log: Log,
    pub fence: Arc<Fence>,
    pub links: Links,
    pub status: Arc<SharedStatus>,
    pub notifier: Arc<Notifier>,
}

impl Monitor {
    /// Runs until it is aborted.
    pub(crate) async fn run(self) {
        let mut reported: BTreeMap<Token, Incarnation> = BTreeMap::new();
        for round in 0..=u64::MAX {
            tokio::time::sleep(ROUND).await;
            let applied = self.log.feature_level();
            let level = applied.max(FeatureLevel::REQUIRED);
            let (leader, members) = self.fence.read(|it| (it.leader, it.incarnations.clone()));
            let leads = leader == Some(self.token);
            if !leads && applied == level {
                self.status.set_conditions(CODE, []);
                continue;
            }
            reported.retain(|token, incarnation| members.get(token) == Some(incarnation));
            let tokens = members.keys().copied().collect();
            let mut conditions = Vec::new();
            for (token, support) in self.log.support(tokens, ROUND).await {
                let Some(obstacle) = support.as_ref().and_then(|it| it.obstacle(level)) else {
                    continue;
                };
                let is_new = reported.insert(token, members[&token]).is_none();
                let condition = incompatible(token, level, &obstacle);
                if is_new {
                    let text = condition.to_string();
                    self.notifier.report(self.token, Severity::Warn, &text);
                    self.notifier.raise(Topic::Incompatible(token), &text);
                }
                conditions.push(condition);
                if leads && (is_new || round % NOTICE_EVERY_ROUNDS == 0) {
                    self.notify(token, level, &obstacle).await;
                }
            }
            self.status.set_conditions(CODE, conditions);
        }
    }

    async fn notify(&self, token: Token, level: FeatureLevel, obstacle: &str) {
        let expected = format!("feature level {level} and the leader's state machines");
        let notice = Notice::new("program", &expected, &format!("a program that {obstacle}"));
        if let Err(why) = self.links.notify_rejected(token, &notice).await {
            tracing::debug!(%token, %why, "cannot tell the member that its program is incompatible");
        }
    }
}

fn incompatible(token: Token, level: FeatureLevel, obstacle: &str) -> Condition {
    let cause = format!(
        "node {token} cannot follow the log: the cluster needs feature level {level}, but that node {obstacle}"
    );
    let action = "Restart it on its disk, with the program that this node runs.";
    Condition::warning(CODE, cause, action).about(token.0)
}
