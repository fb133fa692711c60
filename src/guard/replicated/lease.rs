//! The lease that keeps standbys waiting. It decides only when a copy starts; the counter decides who may write.

use super::session::Session;
use crate::failure::{Exit, Failure, say};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use synod_client::{EtcdError, EtcdMethod};
use synod_etcd::pb;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(500);
/// How long a copy waits if the quota has no room for a lease.
const FULL_DELAY: Duration = Duration::from_secs(60);
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);

/// What to do about a copy that has the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    Respect,
    Replace,
}

pub(crate) struct Lease<'a> {
    session: &'a Session,
    ttl: Duration,
    id: Cell<Option<i64>>,
    held_at: Cell<Option<Instant>>,
    had_gap: Cell<bool>,
}

impl<'a> Lease<'a> {
    pub(crate) fn new(session: &'a Session, ttl: Duration) -> Self {
        Self {
            session,
            ttl,
            id: Cell::new(None),
            held_at: Cell::new(None),
            had_gap: Cell::new(false),
        }
    }

    /// Whether this copy has held the lease without a gap since the last call.
    pub(crate) fn was_held(&self) -> bool {
        !self.had_gap.take() && self.held_at.get().is_some_and(|at| at.elapsed() < self.ttl)
    }

    pub(crate) async fn acquire(&self, holder: Holder) -> Result<(), Failure> {
        let (mut is_standby, mut refusals, started) = (false, 0, Instant::now());
        loop {
            match self.try_hold(holder).await {
                Ok(true) => return Ok(()),
                // Only the program can free the space. The delay keeps two copies from fencing each other all the time.
                Err(why)
                    if why.is_no_space()
                        && (holder == Holder::Replace || started.elapsed() > FULL_DELAY) =>
                {
                    return Ok(());
                }
                Ok(false) if is_standby => {}
                Ok(false) => {
                    is_standby = true;
                    say("another copy holds the lease. Waiting as its standby");
                }
                Err(why) => {
                    refusals +=
                        usize::from(!why.is_transient() && !why.is_no_space() && !is_standby);
                    if refusals > self.session.nodes {
                        return Err(Exit::Failed.with(format!("cannot get a lease: {why}")));
                    }
                    say(&format!("{why}. Retrying"));
                    self.session.etcd.next_node();
                    sleep(self.ttl).await;
                }
            }
            sleep(POLL).await;
        }
    }

    /// Renews the lease, and takes it again if it has expired.
    pub(crate) async fn keep(&self) -> Infallible {
        loop {
            sleep(POLL).await;
            // A silent node must be left before the lease ends.
            if timeout(self.ttl / 2, self.try_hold(Holder::Respect))
                .await
                .is_err()
            {
                self.session.etcd.next_node();
                let _ = self.try_hold(Holder::Respect).await;
            }
        }
    }

    /// If this fails, the lease expires.
    pub(crate) async fn revoke(&self) {
        if let Some(id) = self.id.take() {
            let request = pb::LeaseRevokeRequest { id };
            let revoke = self
                .session
                .call_once::<pb::LeaseRevokeResponse>(EtcdMethod::LeaseRevoke, &request);
            let _ = timeout(REVOKE_TIMEOUT, revoke).await;
        }
    }

    async fn try_hold(&self, holder: Holder) -> Result<bool, EtcdError> {
        let (session, started) = (self.session, Instant::now());
        if let Some(id) = self.id.get() {
            let request = pb::LeaseKeepAliveRequest { id };
            let renewed: pb::LeaseKeepAliveResponse = session
                .call_once(EtcdMethod::LeaseKeepAlive, &request)
                .await?;
            self.id.set((renewed.ttl > 0).then_some(id));
        }
        let request = pb::RangeRequest {
            key: session.key("holder"),
            ..Default::default()
        };
        let found: pb::RangeResponse = session.call_once(EtcdMethod::Range, &request).await?;
        let is_held = match found.kvs.first() {
            Some(key) if Some(key.lease) == self.id.get() => true,
            Some(_) if holder == Holder::Respect => false,
            key => {
                self.had_gap.set(true);
                self.take(key.map_or(0, |it| it.mod_revision)).await?
            }
        };
        self.held_at.set(is_held.then_some(started));
        Ok(is_held)
    }

    async fn take(&self, revision: i64) -> Result<bool, EtcdError> {
        let request = pb::LeaseGrantRequest {
            ttl: self.ttl.as_secs_f64().ceil() as i64,
            id: 0,
        };
        let granted: pb::LeaseGrantResponse = self
            .session
            .call_once(EtcdMethod::LeaseGrant, &request)
            .await?;
        self.id.set(Some(granted.id));
        let key = self.session.key("holder");
        let put = pb::PutRequest {
            key: key.clone(),
            lease: granted.id,
            ..Default::default()
        };
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key,
                target: pb::CompareTarget::Mod as i32,
                mod_revision: Some(revision),
                ..Default::default()
            }],
            success: vec![pb::RequestOp {
                request_put: Some(put),
                ..Default::default()
            }],
            failure: Vec::new(),
        };
        let response: pb::TxnResponse = self.session.call_once(EtcdMethod::Txn, &request).await?;
        Ok(response.succeeded)
    }
}
