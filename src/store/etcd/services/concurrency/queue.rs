//! Waits in the queue of a lock or an election. A waiter that fails or whose client leaves removes its key.

use crate::admission::Limit;
use crate::call::{Call, Consistency};
use crate::error::{Error, INTERNAL, Result};
use crate::pb::LeaseGrantRequest;
use crate::services::kv::{read_txn, write_txn};
use crate::services::lease;
use crate::watchers::{Batch, Subscription};
use bytes::Bytes;
use std::time::Duration;
use synod_kv::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, KeyValue, Op, OpResponse,
    PutRequest, RangeRequest, SortOrder, SortTarget, Txn, TxnResponse, WatchCursor,
};
use synod_log::runtime;
use tonic::Code;

/// The time to live of the lease that a request without one gets, as in etcd.
const DEFAULT_TTL_S: i64 = 60;
/// Attempts of a step that is safe to repeat. Each of them waits for a leader.
const ATTEMPTS_MAX: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

const EXPIRED: Error = Error::new(Code::Unknown, "mutex: session is expired");

pub(super) fn prefix_of(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

pub(super) fn created_at(key: Bytes, revision: i64) -> Compare {
    let target = CompareTarget::Create(revision);
    Compare::new(KeyRange::single(key), CompareResult::Equal, target)
}

fn by_creation(prefix: &KeyRange, order: SortOrder) -> RangeRequest {
    let mut range = RangeRequest::new(prefix.clone());
    (range.sort_target, range.sort_order, range.limit) = (SortTarget::Create, order, 1);
    range
}

/// Reads the head of a queue.
pub(super) fn first_in(prefix: &KeyRange) -> Op {
    Op::Range(by_creation(prefix, SortOrder::Ascend))
}

fn get(key: &Bytes) -> Op {
    Op::Range(RangeRequest::new(KeyRange::single(key.clone())))
}

/// The first key that an operation of a transaction has read.
pub(super) fn found(response: &TxnResponse, op: usize) -> Option<KeyValue> {
    match response.responses.get(op)? {
        OpResponse::Range(range) => range.kvs.first().cloned(),
        _ => None,
    }
}

/// Repeats an idempotent step while the cluster is unavailable, so that a failover costs no waiter its place.
pub(super) async fn persist<T, F: Future<Output = Result<T>>>(step: impl Fn() -> F) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match step().await {
            Err(why) if why.is_transient() => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    step().await
}

/// Watches ranges after `revision`. Their ids count from 0.
pub(super) async fn subscribe<const N: usize>(
    call: &Call,
    ranges: [KeyRange; N],
    revision: i64,
) -> Result<Subscription<'_>> {
    let scope = call.scope();
    let mut subscription = Subscription::new(&scope.hub, &call.ticket, call.log().await?);
    for (id, range) in (0..).zip(ranges) {
        if !subscription.add(id, WatchCursor::new(range, revision + 1)) {
            return Err(call.shared.admission.refuse(Limit::Watchers));
        }
    }
    Ok(subscription)
}

/// Waits until one of the ranges may have changed after `revision`.
pub(super) async fn changed<const N: usize>(
    call: &Call,
    ranges: [KeyRange; N],
    revision: i64,
) -> Result<()> {
    let mut subscription = subscribe(call, ranges, revision).await?;
    loop {
        for id in subscription.next_active().await {
            match subscription.read(id, i64::MAX).await {
                Batch::Events { events, .. } if events.is_empty() => {}
                Batch::Events { .. } | Batch::Compacted { .. } => return Ok(()),
            }
        }
    }
}

/// Joins a queue and waits to be its head. Returns the key, and a revision at which it was the head.
pub(super) async fn acquire(
    call: &Call,
    name: &[u8],
    lease: i64,
    value: Bytes,
) -> Result<(KeyValue, i64)> {
    call.ticket.admit_stream()?;
    let prefix = prefix_of(name);
    // Refusals that do not depend on the leader come at once.
    call.log().await?;
    call.until_interrupted(async {
        // A task finishes the write even if the client leaves meanwhile. Its result then removes the key again.
        let joining = join(call.detached(), prefix.clone(), lease, value);
        let (mut waiter, head_at) = runtime::spawn(joining).await.map_err(|_| INTERNAL)??;
        let revision = match head_at {
            Some(revision) => revision,
            None => wait_for_turn(call, &prefix, &waiter.own).await?,
        };
        waiter.cleanup = None;
        Ok((waiter.own.clone(), revision))
    })
    .await
}

/// A key in a queue.
struct Waiter {
    own: KeyValue,
    /// Present while dropping the waiter has to remove the key.
    cleanup: Option<Call>,
}

/// Also returns the revision of the write, if the key is the head already.
async fn join(
    call: Call,
    prefix: KeyRange,
    mut lease: i64,
    value: Bytes,
) -> Result<(Waiter, Option<i64>)> {
    if lease == 0 {
        let (ttl, id) = (DEFAULT_TTL_S, 0);
        lease = lease::grant(&call, LeaseGrantRequest { ttl, id }).await?.id;
    }
    // Go's `%x` writes a negative number with a sign.
    let suffix = format!(
        "{}{:x}",
        if lease < 0 { "-" } else { "" },
        lease.unsigned_abs()
    );
    let key = Bytes::from([&prefix.key[..], suffix.as_bytes()].concat());
    let mut put = PutRequest::new(key.clone(), value);
    put.lease = lease;
    // An existing key keeps its place. The put stops an abandoned earlier call from removing it.
    let ops = vec![Op::Put(put), get(&key), first_in(&prefix)];
    let txn = Txn::new(vec![], ops, vec![]);
    let response = persist(|| write_txn(&call, txn.clone())).await?;
    let own = found(&response, 1).ok_or(INTERNAL)?;
    let is_head = found(&response, 2).is_some_and(|head| head.key == own.key);
    // An earlier call with this lease may have returned the lock, or may yet. Its client then relies on the key.
    let cleanup = (own.version == 1).then_some(call);
    Ok((
        Waiter { own, cleanup },
        is_head.then_some(response.revision),
    ))
}

/// Each waiter watches only its predecessor and itself, so a release wakes one waiter.
async fn wait_for_turn(call: &Call, prefix: &KeyRange, own: &KeyValue) -> Result<i64> {
    let mut earlier = by_creation(prefix, SortOrder::Descend);
    earlier.max_create_revision = own.create_revision - 1;
    let exists = created_at(own.key.clone(), own.create_revision);
    let txn = Txn::new(vec![exists], vec![Op::Range(earlier)], vec![]);
    loop {
        let response = persist(|| read_txn(call, Consistency::Linearizable, txn.clone())).await?;
        if !response.succeeded {
            return Err(EXPIRED);
        }
        let Some(predecessor) = found(&response, 0) else {
            return Ok(response.revision);
        };
        let keys = [predecessor.key, own.key.clone()].map(KeyRange::single);
        changed(call, keys, response.revision).await?;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let (Some(call), Ok(_)) = (self.cleanup.take(), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        let key = KeyRange::single(self.own.key.clone());
        let target = CompareTarget::Mod(self.own.mod_revision);
        let unchanged = Compare::new(key.clone(), CompareResult::Equal, target);
        let delete = Op::Delete(DeleteRequest::new(key, false));
        let txn = Txn::new(vec![unchanged], vec![delete], vec![]);
        runtime::spawn(async move {
            if let Err(Error { message, .. }) = persist(|| write_txn(&call, txn.clone())).await {
                tracing::warn!(why = %message, "cannot remove an abandoned lock key; it ends with its lease");
            }
        });
    }
}
