//! The lease that keeps standbys waiting. It decides when a copy starts and when its program may run; the counter decides
//! who may write. The copy that has it keeps the key `holder` attached to it.

use super::session::Session;
use super::status::Phase;
use crate::failure::{Exit, Failure, say};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use synod_client::{EtcdError, EtcdMethod};
use synod_etcd::pb;
use synod_volume::Standing;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(500);
/// How long a copy waits if the quota has no room for a lease.
const FULL_DELAY: Duration = Duration::from_secs(60);
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);
const TAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that is usually fast may be silent before the next one is asked too, or a quarter of the lease.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// What to do about a copy that has the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Respect,
    Replace,
}

/// Who has the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Unknown,
    Own,
    Other,
    /// Nobody, and the quota had no room for it at this time.
    NoRoom(u64),
}

pub(super) struct Lease<'a> {
    session: &'a Session,
    ttl: Duration,
    id: Cell<Option<i64>>,
    found: Cell<Found>,
    /// How long the last renewal took.
    latency: Cell<Duration>,
}

/// The key `holder`, after a renewal that was sent at `sent_ms`.
struct Look {
    sent_ms: u64,
    key: Option<pb::KeyValue>,
}

impl<'a> Lease<'a> {
    pub(super) fn new(session: &'a Session, ttl: Duration) -> Self {
        Self {
            session,
            ttl,
            id: Cell::new(None),
            found: Cell::new(Found::Unknown),
            latency: Cell::default(),
        }
    }

    pub(super) fn found(&self) -> Found {
        self.found.get()
    }

    pub(super) fn id(&self) -> Option<i64> {
        self.id.get()
    }

    /// Returns a lease to which the holder can pass its key. [`Self::acquire`] renews it, and notices the key.
    pub(super) async fn prepare(&self) -> Result<i64, EtcdError> {
        if let Some(id) = self.id.get() {
            return Ok(id);
        }
        let granted = grant(self.session, self.ttl).await?;
        let id = self.id.get().unwrap_or(granted);
        self.id.set(Some(id));
        Ok(id)
    }

    /// Attaches the key to a standby's lease, if this copy still has it. The program must have been killed. If this
    /// fails, the key ends with this copy's lease.
    pub(super) async fn pass_to(&self, successor: i64) {
        let pass = async {
            let key = self.look().await.ok()?.key;
            let key = key.filter(|it| Some(it.lease) == self.id.get())?;
            self.attach(successor, key.mod_revision).await.ok()
        };
        let _ = timeout(TAKE_TIMEOUT, pass).await;
    }

    pub(super) async fn acquire(&self, holder: Holder) -> Result<(), Failure> {
        let (mut is_standby, mut refusals, started) = (false, 0, Instant::now());
        loop {
            match self.try_hold(holder).await {
                Ok(Found::Own) => return Ok(()),
                // Only the program can free the space. The delay keeps two copies from fencing each other all the time.
                Ok(Found::NoRoom(_))
                    if holder == Holder::Replace || started.elapsed() > FULL_DELAY =>
                {
                    return Ok(());
                }
                Ok(Found::NoRoom(_)) => {
                    say("the quota has no room for a lease. Retrying");
                    sleep(self.ttl.min(FULL_DELAY)).await;
                }
                Ok(Found::Unknown) => {}
                Ok(Found::Other) => {
                    let status = &self.session.status;
                    status.set_phase(Phase::Standby(Instant::now()));
                    if !std::mem::replace(&mut is_standby, true) {
                        say("another copy holds the lease. Waiting as its standby");
                    }
                }
                Err(why) => {
                    refusals += usize::from(!why.is_transient() && !is_standby);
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
    pub(super) async fn keep(&self) -> Infallible {
        let (mut has_said, mut started) = (false, Instant::now());
        loop {
            sleep(POLL.saturating_sub(started.elapsed())).await;
            started = Instant::now();
            match self.try_hold(Holder::Respect).await {
                Ok(_) => has_said = false,
                Err(why) => {
                    if !why.is_transient() {
                        self.session.etcd.next_node();
                    }
                    if !std::mem::replace(&mut has_said, true) {
                        say(&format!("cannot renew the lease: {why}. Retrying"));
                    }
                }
            }
        }
    }

    /// If this fails, the lease expires.
    pub(super) async fn revoke(&self) {
        let status = &self.session.status;
        // The cluster does not answer then, or has given the lease to another copy.
        let has_lapsed = status.standing() == Standing::Lapsed;
        status.change_lease(|lease, _| lease.lost());
        self.found.set(Found::Unknown);
        if let Some(id) = self.id.take().filter(|_| !has_lapsed) {
            revoke(self.session, id).await;
        }
    }

    async fn try_hold(&self, holder: Holder) -> Result<Found, EtcdError> {
        let status = &self.session.status;
        let Look { sent_ms, key } = tokio::select! {
            look = self.look() => look?,
            look = self.look_elsewhere() => look,
        };
        let lease = key.as_ref().map_or(0, |it| it.lease);
        if Some(lease) == self.id.get() {
            let was_own = self.found.replace(Found::Own) == Found::Own;
            // The cluster may have been restored during a gap, with this lease in it.
            status.change_lease(|state, now_ms| {
                match was_own && state.standing(now_ms) != Standing::Lapsed {
                    true => state.renewed(sent_ms),
                    false => state.taken(sent_ms),
                }
            });
            return Ok(Found::Own);
        }
        // No copy writes the key without a lease, so such a key counts as free.
        let is_free = lease == 0;
        if !is_free || !matches!(self.found(), Found::NoRoom(_)) {
            status.change_lease(|state, _| state.lost());
            self.found.set(Found::Unknown);
        }
        let found = match is_free || holder == Holder::Replace {
            true => timeout(TAKE_TIMEOUT, self.take(key, holder))
                .await
                .unwrap_or(Ok(Found::Unknown))?,
            false => Found::Other,
        };
        self.found.set(found);
        Ok(found)
    }

    async fn look(&self) -> Result<Look, EtcdError> {
        let (session, sent_ms) = (self.session, self.session.status.now_ms());
        let (id, started) = (self.id.get(), Instant::now());
        let renewal = async {
            match id {
                Some(id) => renew(session, id).await,
                None => Ok(false),
            }
        };
        let request = pb::RangeRequest {
            key: session.key("holder"),
            ..Default::default()
        };
        let range = session.call_once::<pb::RangeResponse>(EtcdMethod::Range, &request);
        let (exists, mut found) = tokio::try_join!(renewal, range)?;
        // `prepare` may have granted another lease meanwhile.
        if !exists && self.id.get() == id {
            self.id.set(None);
        }
        self.latency.set(started.elapsed());
        let key = found.kvs.pop();
        Ok(Look { sent_ms, key })
    }

    /// A silent node must be left before the lease ends. A cluster that is only slow must not get more work.
    async fn look_elsewhere(&self) -> Look {
        let delay = HEDGE_DELAY.min(self.ttl / 4);
        let delay = (2 * self.latency.get()).clamp(delay, self.ttl / 2);
        loop {
            sleep(delay).await;
            self.session.etcd.switch_node(delay).await;
            if let Ok(Ok(look)) = timeout(self.ttl.min(TAKE_TIMEOUT), self.look()).await {
                return look;
            }
        }
    }

    /// Takes the key, if it is still as it was read.
    async fn take(&self, key: Option<pb::KeyValue>, holder: Holder) -> Result<Found, EtcdError> {
        let (session, sent_ms) = (self.session, self.session.status.now_ms());
        match self.put(key.map_or(0, |it| it.mod_revision)).await {
            Ok(true) => {
                session.status.change_lease(|state, _| state.taken(sent_ms));
                Ok(Found::Own)
            }
            Ok(false) => Ok(Found::Unknown),
            Err(why) if why.is_no_space() => {
                // The replaced copy must notice, or its lease would keep this one frozen.
                if holder == Holder::Replace {
                    let request = pb::DeleteRangeRequest {
                        key: session.key("holder"),
                        ..Default::default()
                    };
                    let _: pb::DeleteRangeResponse =
                        session.call_once(EtcdMethod::DeleteRange, &request).await?;
                }
                Ok(Found::NoRoom(sent_ms))
            }
            Err(why) => Err(why),
        }
    }

    async fn put(&self, revision: i64) -> Result<bool, EtcdError> {
        let id = grant(self.session, self.ttl).await?;
        self.id.set(Some(id));
        self.attach(id, revision).await
    }

    /// Attaches the key to a lease, unless it has changed since this revision.
    async fn attach(&self, id: i64, revision: i64) -> Result<bool, EtcdError> {
        let key = self.session.key("holder");
        let put = pb::PutRequest {
            key: key.clone(),
            lease: id,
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

pub(super) async fn grant(session: &Session, ttl: Duration) -> Result<i64, EtcdError> {
    let request = pb::LeaseGrantRequest {
        ttl: ttl.as_secs_f64().ceil() as i64,
        id: 0,
    };
    let granted: pb::LeaseGrantResponse =
        session.call_once(EtcdMethod::LeaseGrant, &request).await?;
    Ok(granted.id)
}

/// Returns whether the lease still exists.
pub(super) async fn renew(session: &Session, id: i64) -> Result<bool, EtcdError> {
    let request = pb::LeaseKeepAliveRequest { id };
    let renewed: pb::LeaseKeepAliveResponse = session
        .call_once(EtcdMethod::LeaseKeepAlive, &request)
        .await?;
    Ok(renewed.ttl > 0)
}

pub(super) async fn revoke(session: &Session, id: i64) {
    let request = pb::LeaseRevokeRequest { id };
    let revoke = session.call_once::<pb::LeaseRevokeResponse>(EtcdMethod::LeaseRevoke, &request);
    let _ = timeout(REVOKE_TIMEOUT, revoke).await;
}
