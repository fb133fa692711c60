//! What others ask of our engine: first the gate, then the sanity checks, then the comparison of contents, then the
//! engine. Every way out is an answer; nothing that arrives can stop this node except proof of divergence.

#[cfg(test)]
mod tests;

use crate::engine::{Inner, wall_ms};
use crate::entry::Add;
use crate::gate::{Before, CLOCK_AHEAD_MAX_MS, Peer, Refusal, lock};
use crate::machine::read;
use crate::propose::ProposeError;
use crate::raft::{LogId, RaftEntry, Types, outside};
use crate::request::{Answer, Ask, Request, decode, encode, voter_sets};
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use synod_wire::{Hash, Token, TraceContext};

/// A member that asks for a client is answered within this, whatever the answer is.
const CLIENT_WITHIN: Duration = Duration::from_secs(4);

/// Upon bytes from a peer, answer bytes.
pub async fn answer(engine: &Inner, from: Peer, bytes: &[u8]) -> Vec<u8> {
    let answer = match admit(engine, from, bytes).await {
        Ok(answer) => answer,
        Err(refusal) => {
            engine.out.gate.count(&refusal);
            tracing::debug!(from = %from.token, %refusal, "rejected a Raft request");
            Answer::refused(&refusal)
        }
    };
    encode(&answer)
}

async fn admit(engine: &Inner, from: Peer, bytes: &[u8]) -> Result<Answer, Refusal> {
    let request: Request = decode(bytes)?;
    // the engine would wait for the disk, and everybody for the engine
    if request.ask.writes()
        && let Some(why) = engine.out.store.room().full()
    {
        return Err(Refusal::Stopped(why));
    }
    let (gate, own_log_id) = (&engine.out.gate, engine.out.log_id.get().copied());
    // whoever may not ask at all costs no look at the disk
    gate.check(wall_ms(), from, &request.bare_head(), own_log_id)?;
    let stored = stored(engine, &request.ask).await;
    let held = |entry: &RaftEntry| stored.contains(&entry.log_id);
    let committed = believed(engine, from.token, &request.ask);
    let before = before(engine, &request).await?;
    let mut head = request.head(held, committed, before)?;
    let wall_ms = wall_ms();
    let latest = wall_ms.saturating_add(CLOCK_AHEAD_MAX_MS);
    // only then: it reads what we hold
    if head.newest_time_ms.is_some_and(|time_ms| time_ms > latest) {
        let log_time_ms = read(&engine.out.state).log_time_ms;
        head.newest_time_ms = request.news_ms(held, committed, log_time_ms);
    }
    gate.check(wall_ms, from, &head, own_log_id)?;
    request.check(from.token, engine.cluster)?;
    if let Some(why) = lock(&engine.out.fault).clone() {
        return Err(Refusal::Stopped(why));
    }
    if request.ask.writes() {
        *lock(&engine.last_asked) = Some(Instant::now());
    }
    match request.ask {
        Ask::PreVote(vote) => {
            let answer = engine.pre_vote(vote).await;
            Ok(Answer::Vote(answer.map_err(|why| stopped(&why))?))
        }
        Ask::Vote(vote) => {
            let answer = engine.vote(vote).await;
            Ok(Answer::Vote(answer.map_err(|why| stopped(&why))?))
        }
        Ask::Append(append) => {
            compare(engine, from.token, &append, request.prev_hash).await?;
            engine.renew_lease(append.vote);
            // an ended leader's last entries say nothing about the one in office
            if request.term >= gate.read(|standing| standing.term) {
                *lock(&engine.last_append) = Some(Instant::now());
            }
            lock(&engine.incoming).take_if(|incoming| incoming.is_given_up());
            let answer = engine.raft.append_entries(append).await;
            Ok(Answer::Append(answer.map_err(|why| stopped(&why))?))
        }
        Ask::Read => read_for(engine, from, &[]).await,
        Ask::ReadTraced(of) => read_for(engine, from, &of).await,
        Ask::Add(add) => add_for(engine, from, add, None).await,
        Ask::AddTraced(add, of) => add_for(engine, from, add, Some(of)).await,
        Ask::Snapshot(piece) => engine.take_piece(from.token, piece).await,
        Ask::SnapshotAt(index) => Ok(Answer::SnapshotAt(engine.snapshots.said(index))),
        Ask::Leaves(first) => engine.give_leaves(first, u64::MAX).await,
        Ask::LeavesUpTo { first, count } => engine.give_leaves(first, count).await,
        Ask::Transfer => Err(Refusal::Unsupported(crate::gate::Kind::Transfer)),
    }
}

/// The entries of an append that the log already has, with the same content. [`Request::check`] rejects a request
/// that repeats an id.
async fn stored(engine: &Inner, ask: &Ask) -> BTreeSet<LogId> {
    let mut stored = BTreeSet::new();
    if let Ask::Append(append) = ask {
        for entry in &append.entries {
            let found = engine.out.store.holds(entry).await;
            if found.is_ok_and(|found| found == Some((true, true))) {
                stored.insert(entry.log_id);
            }
        }
    }
    stored
}

/// These calls know one error: the engine has ended.
fn stopped(why: &impl ToString) -> Refusal {
    Refusal::Stopped(why.to_string())
}

/// For clients of another member, who may look for their requests in our log.
async fn read_for(engine: &Inner, from: Peer, traced: &[TraceContext]) -> Result<Answer, Refusal> {
    // whoever is asked and does not lead would ask in turn, perhaps itself
    let leads = engine.in_office();
    leads.map_err(|why| Refusal::NotDone(why.to_string()))?;
    for context in traced {
        let (trace_id, parent_id) = (context.trace(), context.parent());
        tracing::debug!(from = %from.token, trace_id, parent_id, "serving a read forwarded by a peer");
    }
    let index = engine.confirmed(None, CLIENT_WITHIN).await;
    index.map(Answer::Read).map_err(client_refused)
}

/// For a client of another member, who may look for his request in our log.
async fn add_for(
    engine: &Inner,
    from: Peer,
    add: Add,
    traced: Option<TraceContext>,
) -> Result<Answer, Refusal> {
    if let Some(context) = traced {
        let (trace_id, parent_id) = (context.trace(), context.parent());
        tracing::debug!(from = %from.token, trace_id, parent_id, "serving an increment forwarded by a peer");
    }
    let added = engine.add(add, CLIENT_WITHIN).await;
    added.map(Answer::Added).map_err(client_refused)
}

fn client_refused(why: ProposeError) -> Refusal {
    match why {
        ProposeError::Unknown { why } => Refusal::Unknown(why),
        ProposeError::NotLeader { .. } | ProposeError::Unavailable { .. } => {
            Refusal::NotDone(why.to_string())
        }
    }
}

/// What is committed by the word of whoever sends it, as far as the others' words allow it (`gate/commits.rs`).
fn believed(engine: &Inner, from: Token, ask: &Ask) -> u64 {
    let Ask::Append(append) = ask else { return 0 };
    let said = outside(append.leader_commit);
    if append.entries.is_empty() {
        return said;
    }
    let voters = voter_sets(engine.metrics().membership_config.membership());
    let own = (engine.token, outside(engine.committed()));
    let gate = &engine.out.gate;
    said.min(gate.read(|standing| standing.committed_at_most(&voters, from, own)))
}

/// What our log says about voters and members, when the request is about to change the voters.
async fn before(engine: &Inner, request: &Request) -> Result<Before, Refusal> {
    let mut before = Before {
        known: [engine.token].into(),
        ..Before::default()
    };
    let changes = request.changes_voters();
    if !changes && !request.names_members() {
        return Ok(before);
    }
    before.listed = read(&engine.out.state).members.as_ref().map(|record| {
        let tokens = record.members.iter().map(|m| m.token).collect();
        (record.block.number, tokens)
    });
    if !changes {
        return Ok(before);
    }
    let effective = engine
        .raft
        .with_raft_state(|state| state.membership_state.effective().membership().clone())
        .await
        .map_err(|e| Refusal::Stopped(e.to_string()))?;
    let sets = voter_sets(&effective);
    if !sets.is_empty() {
        before.voted = Some(sets.into_iter().flatten().collect());
        let named = effective.nodes().map(|(id, _)| Token(*id));
        before.known.extend(named);
    }
    Ok(before)
}

/// The engine compares ids; we compare contents under equal ids, and let nothing cut what is committed.
async fn compare(
    engine: &Inner,
    from: Token,
    append: &AppendEntriesRequest<Types>,
    prev_hash: Option<Hash>,
) -> Result<(), Refusal> {
    let disk = |e: std::io::Error| Refusal::Stopped(e.to_string());
    let store = &engine.out.store;
    let committed = engine.committed();
    let cuts = |index: u64| committed.is_some_and(|c| index <= c.index);
    let purged = store.purged();
    let below = |index: u64| Refusal::BelowCommit {
        index: index.saturating_add(1),
        committed: outside(committed),
        from,
    };
    if let Some(prev) = append.prev_log_id {
        let named = prev_hash.ok_or_else(|| {
            Refusal::Malformed("the append request has no hash of the previous entry".to_owned())
        })?;
        if cuts(prev.index) && Some(prev) > committed {
            return Err(below(prev.index));
        }
        match store.id_at(prev.index).await.map_err(disk)? {
            Some((id, hash)) if id == prev && hash != named => {
                return Err(diverged(engine, prev.index, from));
            }
            Some((id, _)) if id != prev && cuts(prev.index) => return Err(below(prev.index)),
            _ => {}
        }
    }
    for entry in &append.entries {
        let index = entry.log_id.index;
        if cuts(index) && Some(entry.log_id) > committed {
            return Err(below(index));
        }
        if purged.is_some_and(|purged| index <= purged.index) {
            continue; // committed and gone: the engine passes over it too
        }
        match store.holds(entry).await.map_err(disk)? {
            None => break, // the log ends here: nothing to compare behind it
            Some((true, false)) => return Err(diverged(engine, index, from)),
            Some((false, _)) if cuts(index) => return Err(below(index)),
            Some(_) => {}
        }
    }
    Ok(())
}

pub fn diverged(engine: &Inner, index: u64, from: Token) -> Refusal {
    let refusal = Refusal::Diverged {
        index: index.saturating_add(1),
        from,
    };
    tracing::error!(%refusal, "Raft is stopping on this node; compare its log with the other nodes' before you restart it");
    engine.stop_taking_part(refusal.to_string());
    refusal
}
