//! Serves requests from peers. A request passes the fence, validation and a comparison with the stored entries before
//! Raft sees it. Every request gets a response, and none stops this node unless another voter confirms its cause.
//!
//! The checks of an append read the stored entries, so they wait until the previous append is stored. They do not wait
//! for its fsync, and heartbeats wait for nothing.

#[cfg(test)]
mod tests;

use super::batcher::FORWARDED_WITHIN;
use super::error::refuse_stopped;
use super::extra_vote::Phase;
use super::{Inner, Log};
use crate::fencing::{Before, CLOCK_AHEAD_MAX_MS, Peer, Refusal, RequestKind};
use crate::format::rpc::{AppendRequest, Request, Response, Rpc, decode, encode};
use crate::format::shared;
use crate::format::types::{LogEntry, LogId, Membership, Payload, log_index, tokens};
use crate::runtime::{system_ms, wall_ms};
use crate::state::MembersRecord;
use crate::storage::{ReadAhead, is_damage};
use crate::util::lock;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use synod_wire::{Hash, Token, TraceContext};
use tokio::sync::{MutexGuard, oneshot};
use tokio::time::Instant;

/// The newest append that has passed its checks.
pub(super) struct Appending {
    last: LogId,
    /// Closes when Raft has answered it.
    answered: oneshot::Receiver<()>,
}

/// Held by an append with entries during its checks.
type Turn<'a> = Option<MutexGuard<'a, Option<Appending>>>;

impl Log {
    /// Serves an encoded request from an authenticated peer, and returns the encoded response, which may be a refusal.
    pub fn serve<'a>(&'a self, from: Peer, request: &'a [u8]) -> BoxFuture<'a, Vec<u8>> {
        self.serve_owned(from, request.to_vec())
    }

    /// As [`Self::serve`], without copying the request.
    pub fn serve_owned(&self, from: Peer, request: Vec<u8>) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(async move {
            let served = async {
                let (request, turn) = admit(&self.0, from, request).await?;
                dispatch(self, from, request, turn).await
            };
            encode(&served.await.unwrap_or_else(|refusal| {
                self.0.out.fence.count(&refusal);
                if let Refusal::BelowCommit { index, .. } = refusal {
                    self.0.suspect_fork(index);
                }
                tracing::debug!(from = %from.token, %refusal, "rejected a Raft request");
                Response::from(&refusal)
            }))
        })
    }
}

async fn admit<'a>(
    log: &'a Inner,
    from: Peer,
    bytes: Vec<u8>,
) -> Result<(Request, Turn<'a>), Refusal> {
    let request: Request =
        shared::within(&Bytes::from(bytes), decode).map_err(Refusal::Malformed)?;
    // `signer`, `rounds` and `audit` say why these need no fencing.
    if matches!(
        request.rpc,
        Rpc::Sign { .. } | Rpc::Report(_) | Rpc::Audit(_)
    ) {
        return Ok((request, None));
    }
    // The entries that follow an unsupported level may be of kinds that this node does not know.
    let unsupported = log.unsupported_level(request.entries());
    for entry in request.entries().iter().filter(|_| unsupported.is_none()) {
        if let Payload::Normal(entry) = &entry.payload {
            let valid = log.out.applied.schema.validate(entry);
            valid.map_err(|why| Refusal::Malformed(why.to_string()))?;
        }
    }
    let bare_head = request.bare_head();
    // Raft would wait for the disk, and every peer for Raft.
    if bare_head.kind.needs_disk()
        && let Some(why) = log.out.store.space().full()
    {
        return Err(Refusal::Stopped(why));
    }
    let (fence, own_log_id) = (&log.out.fence, log.out.applied.log_id.get().copied());
    // A request that fencing rejects causes no disk read.
    fence.check(wall_ms(), from, &bare_head, own_log_id)?;
    if let Some(level) = unsupported {
        return Err(log.refuse_level(level, from.token).await);
    }
    let turn = match bare_head.brings_entries {
        true => take_turn(log).await,
        false => None,
    };
    let stored = stored(log, request.entries()).await;
    let held = |entry: &LogEntry| stored.contains(&entry.log_id);
    let committed = believed(log, from.token, &request.rpc);
    let before = before(log, &request).await?;
    let mut head = request.head(held, committed, before)?;
    // After a step of the system clock, either of the two may be the right one.
    let wall_ms = wall_ms().max(system_ms());
    let latest = wall_ms.saturating_add(CLOCK_AHEAD_MAX_MS);
    // This reads the stored entries, so it runs only if the time would be refused.
    if head.newest_time_ms.is_some_and(|time_ms| time_ms > latest) {
        let log_time_ms = log.log_state(|state| state.log_time_ms);
        head.newest_time_ms = request.news_ms(held, committed, log_time_ms);
    }
    fence.check(wall_ms, from, &head, own_log_id)?;
    request.check(from.token, log.cluster)?;
    if let Some(why) = lock(&log.out.fault).clone() {
        return Err(Refusal::Stopped(why));
    }
    let votes = &log.out.votes;
    if bare_head.brings_entries {
        votes.bind_to(request.term);
    }
    let may_vote = match request.rpc {
        Rpc::PreVote(_)
        | Rpc::Witness {
            is_pre_vote: true, ..
        } => votes.take_part(Phase::PreVote, request.term),
        Rpc::Vote(_) | Rpc::Witness { .. } => votes.take_part(Phase::Vote, request.term),
        _ => Ok(()),
    };
    may_vote.map_err(Refusal::NotDone)?;
    if bare_head.kind.needs_disk() {
        log.ensure_trusted(from.token)?;
        *lock(&log.last_asked) = Some(Instant::now());
    }
    Ok((request, turn))
}

/// Waits until every earlier append is stored or answered. The lock is fair, so appends keep their order.
async fn take_turn(log: &Inner) -> Turn<'_> {
    let mut turn = log.append_order.lock().await;
    if let Some(Appending { last, answered }) = &mut *turn {
        tokio::select! {
            biased;
            _ = answered => {}
            () = until_stored(log, *last) => {}
        }
    }
    *turn = None;
    Some(turn)
}

/// Also returns if Raft has stopped or the log cannot be read. The checks that follow report that.
async fn until_stored(log: &Inner, id: LogId) {
    // Raft publishes its metrics after each step.
    let mut steps = log.raft.metrics();
    while let Ok(found) = log.out.store.id_at(id.index).await
        && found.is_none_or(|(found, _)| found != id)
        && steps.changed().await.is_ok()
    {}
}

async fn dispatch(
    handle: &Log,
    from: Peer,
    request: Request,
    turn: Turn<'_>,
) -> Result<Response, Refusal> {
    let log = &*handle.0;
    let write = |tag, is_traced, body| handle.serve_write(from.token, tag, is_traced, body);
    match request.rpc {
        Rpc::PreVote(vote) => Ok(Response::Vote(log.pre_vote(vote.into()).await?.into())),
        Rpc::Vote(vote) => {
            let (last, response) = (vote.last_log_id, log.vote(vote.into()).await?.into());
            log.check_vote(last, &response);
            Ok(Response::Vote(response))
        }
        Rpc::Witness {
            request,
            is_pre_vote,
        } => log.witness(request, is_pre_vote).await,
        Rpc::Append(append) => {
            compare(log, from.token, &append, request.prev_hash).await?;
            log.renew_lease(append.vote);
            // Entries from a removed leader do not show that the current leader is alive.
            if request.term >= log.out.fence.read(|standing| standing.term) {
                *lock(&log.last_append) = Some(Instant::now());
            }
            let (_answering, answered) = oneshot::channel();
            let last = append.entries.last().map(|entry| entry.log_id);
            let cut = log.out.store.cut();
            if let Some(mut turn) = turn {
                *turn = last.map(|last| Appending { last, answered });
            }
            let answer = log.raft.append_entries(append.into()).await;
            let answer = answer.map_err(refuse_stopped)?.into();
            log.check_append(last, cut, &answer);
            Ok(Response::Append(answer))
        }
        Rpc::Report(report) => log.receive_report(from, report),
        Rpc::MemberList(member_list, block, others) => {
            log.serve_member_list(member_list, block, others)
        }
        Rpc::Read => read_for(log, from, &[]).await,
        Rpc::ReadTraced(of) => read_for(log, from, &of).await,
        Rpc::Write {
            tag,
            is_traced,
            body,
        } => write(Some(tag), is_traced, body).await,
        Rpc::Writes { tag, body } => handle.serve_writes(from.token, tag, body).await,
        Rpc::MoreResults(id) => log.unsent_results.resume(from.token, id),
        Rpc::UntaggedWrite(body) => write(None, false, body).await,
        Rpc::UntaggedWriteTraced(body) => write(None, true, body).await,
        Rpc::Snapshot(chunk) => {
            (handle.0)
                .receive_chunk(from.token, request.log_id, chunk)
                .await
        }
        Rpc::SnapshotSignatures(index) => {
            Ok(Response::SnapshotSignatures(log.signatures_at(index)))
        }
        Rpc::SnapshotAt(index) => Ok(Response::SnapshotAt(log.out.snapshots.known_at(index))),
        Rpc::Leaves(first) => log.give_leaves(first, u64::MAX).await,
        Rpc::LeavesUpTo { first, count } => log.give_leaves(first, count).await,
        Rpc::Message(message) => log.serve_message(from.token, message).await,
        Rpc::Features => Ok(Response::Features(log.features())),
        Rpc::RaiseLevel(level) => handle.serve_raise(from.token, level).await,
        Rpc::Block {
            number,
            offset,
            len,
        } => handle.give_block(number, offset, len).await,
        Rpc::Sign { size, as_note } => handle.serve_sign(size, as_note).await,
        Rpc::Audit(audit) => handle.serve_audit(from, audit).await.map(Response::Audit),
        Rpc::Transfer => Err(Refusal::Unsupported(RequestKind::Transfer)),
    }
}

/// The entries that the log already has, with the same content. [`Request::check`] rejects a repeated id.
async fn stored(log: &Inner, entries: &[LogEntry]) -> BTreeSet<LogId> {
    let mut stored = BTreeSet::new();
    let mut reader = ReadAhead::new(&log.out.store, entries);
    for entry in entries {
        let found = reader.holds(entry).await;
        if found.is_ok_and(|found| found == Some((true, true))) {
            stored.insert(entry.log_id);
        }
    }
    stored
}

/// Serves a read that a follower has forwarded, and logs its clients' trace contexts.
async fn read_for(log: &Inner, from: Peer, traced: &[TraceContext]) -> Result<Response, Refusal> {
    // A node that does not lead would forward the read again, perhaps to itself.
    let leads = log.ensure_elected();
    leads.map_err(|why| Refusal::NotDone(why.to_string()))?;
    for context in traced {
        let (trace_id, parent_id) = (context.trace(), context.parent());
        tracing::debug!(from = %from.token, trace_id, parent_id, "serving a read forwarded by a peer");
    }
    let index = log.read_index(None, FORWARDED_WITHIN).await?;
    Ok(Response::Read(index))
}

/// The sender's commit index, limited by those that the other voters report (`fencing/commits.rs`).
fn believed(log: &Inner, from: Token, rpc: &Rpc) -> u64 {
    let Rpc::Append(append) = rpc else { return 0 };
    let reported = log_index(append.leader_commit);
    if append.entries.is_empty() {
        return reported;
    }
    let metrics = log.raft.metrics();
    let newest = Arc::clone(&metrics.borrow_watched().membership_config);
    let voters = Membership::from(newest.membership()).voter_sets();
    let own = (log.token, log_index(log.committed()));
    let fence = &log.out.fence;
    let most = fence.read(|standing| standing.committed_at_most(&voters, from, own));
    // A new leader probes with old entries, which this node may have compacted.
    reported.min(most).max(own.1)
}

/// The local log's voters and members, as far as they are needed to check the request.
async fn before(log: &Inner, request: &Request) -> Result<Before, Refusal> {
    let mut before = Before {
        known: [log.token].into(),
        ..Before::default()
    };
    let changes = request.changes_voters();
    if !changes && !request.names_members() {
        return Ok(before);
    }
    let listed = |record: &MembersRecord| {
        let tokens = record.members.iter().map(|m| m.token).collect();
        (record.block.number, tokens)
    };
    before.listed = log.log_state(|state| state.members.as_ref().map(listed));
    if !changes {
        return Ok(before);
    }
    let effective = log
        .raft
        .with_raft_state(|state| Membership::from(state.membership_state.effective().membership()))
        .await
        .map_err(refuse_stopped)?;
    if let Some(voters) = effective.voter_sets().pop() {
        before.voted = Some(voters);
        before.known.extend(tokens(&effective.nodes));
    }
    Ok(before)
}

/// Refuses different content under a stored id, which Raft would not notice, and truncation of committed entries.
async fn compare(
    log: &Inner,
    from: Token,
    append: &AppendRequest,
    prev_hash: Option<Hash>,
) -> Result<(), Refusal> {
    let store = &log.out.store;
    let committed = log.committed();
    let cuts = |index: u64| committed.is_some_and(|c| index <= c.index);
    // The chain hashes of later entries cover a damaged one, and the store never truncates it.
    let may_skip = |why: &io::Error, index| is_damage(why) && cuts(index);
    let is_purged = |index: u64| store.purged().is_some_and(|it| index <= it.index);
    let below = |index: u64| Refusal::BelowCommit {
        index: index.saturating_add(1),
        committed: log_index(committed),
        from,
    };
    if let Some(prev) = append.prev_log_id {
        let named = prev_hash.ok_or_else(|| {
            Refusal::Malformed("the append request has no hash of the previous entry".to_owned())
        })?;
        if cuts(prev.index) && Some(prev) > committed {
            return Err(below(prev.index));
        }
        let held = match store.id_at(prev.index).await {
            Err(why) if may_skip(&why, prev.index) => None,
            held => held.map_err(refuse_stopped)?,
        };
        match held {
            Some((id, hash)) if id == prev && hash != named => {
                return Err(log.diverged(prev.index, from));
            }
            Some((id, _)) if id != prev && cuts(prev.index) => return Err(below(prev.index)),
            _ => {}
        }
    }
    let mut reader = ReadAhead::new(store, &append.entries);
    for entry in &append.entries {
        let index = entry.log_id.index;
        if cuts(index) && Some(entry.log_id) > committed {
            return Err(below(index));
        }
        if is_purged(index) {
            continue; // It is committed and compacted, so Raft skips it too.
        }
        let held = match reader.holds(entry).await {
            Err(why) if may_skip(&why, index) => continue,
            held => held.map_err(refuse_stopped)?,
        };
        match held {
            // It was compacted during the read, and the later entries must still be compared.
            None if is_purged(index) => {}
            None => break, // The log ends here.
            Some((true, false)) => return Err(log.diverged(index, from)),
            Some((false, _)) if cuts(index) => return Err(below(index)),
            Some(_) => {}
        }
    }
    Ok(())
}
