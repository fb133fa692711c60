//! The etcd requests behind the lease and the hand-over.

use crate::copy::session::Session;
use bytes::Bytes;
use std::cell::Cell;
use std::time::{Duration, Instant};
use synod_client::{EtcdError, EtcdMethod};
use synod_etcd::pb;
use synod_volume::failover::{Attempt, Event, Fault, HolderKey, LeaseId, Look};
use tokio::time::{sleep, timeout};

const HOLDER: &str = "holder";
pub(super) const CHALLENGE: &str = "hand-over/challenge";
pub(super) const RESPONSE: &str = "hand-over/response";
const TAKE_TIMEOUT: Duration = Duration::from_secs(5);
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a node that is usually fast may be silent before the next one is asked too, or a quarter of the lease.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Requests<'a> {
    pub session: &'a Session,
    ttl: Duration,
    /// How long the last renewal took.
    latency: Cell<Duration>,
}

fn fault(why: EtcdError) -> Fault {
    Fault {
        is_transient: why.is_transient(),
        why: why.to_string(),
    }
}

impl<'a> Requests<'a> {
    pub(super) fn new(session: &'a Session, ttl: Duration) -> Self {
        Self {
            session,
            ttl,
            latency: Cell::default(),
        }
    }

    pub(super) async fn look(&self, lease: Option<LeaseId>) -> Result<Look, Fault> {
        tokio::select! {
            look = self.look_once(lease) => look.map_err(fault),
            look = self.look_elsewhere(lease) => Ok(look),
        }
    }

    async fn look_once(&self, lease: Option<LeaseId>) -> Result<Look, EtcdError> {
        let (sent_ms, started) = (self.session.status.now_ms(), Instant::now());
        let renewal = async {
            match lease {
                Some(lease) => self.session.renew(lease.0).await,
                None => Ok(false),
            }
        };
        let (is_renewed, key) = tokio::try_join!(renewal, self.range(HOLDER))?;
        self.latency.set(started.elapsed());
        let key = key.map_or(HolderKey::default(), |it| HolderKey {
            lease: (it.lease != 0).then_some(LeaseId(it.lease)),
            revision: it.mod_revision,
        });
        Ok(Look {
            sent_ms,
            is_renewed,
            key,
        })
    }

    /// A silent node must be left before the lease ends. A cluster that is only slow must not get more work.
    async fn look_elsewhere(&self, lease: Option<LeaseId>) -> Look {
        let delay = HEDGE_DELAY.min(self.ttl / 4);
        let delay = (2 * self.latency.get()).clamp(delay, self.ttl / 2);
        loop {
            sleep(delay).await;
            self.session.etcd.switch_node(delay).await;
            if let Ok(Ok(look)) = timeout(self.ttl.min(TAKE_TIMEOUT), self.look_once(lease)).await {
                return look;
            }
        }
    }

    pub(super) async fn take(&self, revision: i64, evicts: bool) -> Event {
        let mut granted = None;
        let put = async {
            let lease = *granted.insert(LeaseId(self.session.grant(self.ttl).await?));
            self.attach(lease, revision).await
        };
        let attempt = async {
            match put.await {
                Ok(true) => Ok(Attempt::Won),
                Ok(false) => Ok(Attempt::Lost),
                Err(why) if why.is_no_space() && evicts => {
                    self.delete_key(HOLDER).await.map(|()| Attempt::NoRoom)
                }
                Err(why) if why.is_no_space() => Ok(Attempt::NoRoom),
                Err(why) => Err(why),
            }
        };
        let result = timeout(TAKE_TIMEOUT, attempt).await;
        Event::Took(granted, result.unwrap_or(Ok(Attempt::Lost)).map_err(fault))
    }

    /// If this fails, the key ends with this copy's lease.
    pub(super) async fn pass(&self, from: LeaseId, to: LeaseId) {
        let pass = async {
            let key = self.look_once(Some(from)).await.ok()?.key;
            (key.lease == Some(from)).then_some(())?;
            self.attach(to, key.revision).await.ok()
        };
        let _ = timeout(TAKE_TIMEOUT, pass).await;
    }

    pub(super) async fn grant(&self) -> Option<LeaseId> {
        attempt(self.session.grant(self.ttl)).await.map(LeaseId)
    }

    pub(super) async fn get(&self, name: &str) -> Option<pb::KeyValue> {
        attempt(self.range(name)).await?
    }

    /// Returns whether the key was stored.
    pub(super) async fn put(&self, name: &str, value: Bytes, lease: LeaseId) -> bool {
        let request = pb::PutRequest {
            key: self.session.key(name),
            value,
            lease: lease.0,
            ..Default::default()
        };
        let put = (self.session).call_once::<pb::PutResponse>(EtcdMethod::Put, &request);
        attempt(put).await.is_some()
    }

    pub(super) async fn delete(&self, name: &str) {
        attempt(self.delete_key(name)).await;
    }

    async fn delete_key(&self, name: &str) -> Result<(), EtcdError> {
        let request = pb::DeleteRangeRequest {
            key: self.session.key(name),
            ..Default::default()
        };
        let deleted = self.session.call_once(EtcdMethod::DeleteRange, &request);
        deleted.await.map(|pb::DeleteRangeResponse { .. }| ())
    }

    async fn range(&self, name: &str) -> Result<Option<pb::KeyValue>, EtcdError> {
        let request = pb::RangeRequest {
            key: self.session.key(name),
            ..Default::default()
        };
        let mut found: pb::RangeResponse =
            self.session.call_once(EtcdMethod::Range, &request).await?;
        Ok(found.kvs.pop())
    }

    /// Attaches the key to a lease, unless it has changed since this revision.
    async fn attach(&self, lease: LeaseId, revision: i64) -> Result<bool, EtcdError> {
        let key = self.session.key(HOLDER);
        let put = pb::PutRequest {
            key: key.clone(),
            lease: lease.0,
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

/// Runs a request of the hand-over, whose failure only delays it.
async fn attempt<T>(request: impl Future<Output = Result<T, EtcdError>>) -> Option<T> {
    timeout(HAND_OVER_TIMEOUT, request).await.ok()?.ok()
}
