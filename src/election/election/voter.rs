//! When a member signs a ballot, as in Raft's RequestVote. It must consider the leader gone, the candidate's log must
//! be at least as new as its own, and the ballot must match its view of the contract. It promises to reject appends
//! from earlier leaders while the election lasts, so a candidate elected by live signers also wins the Raft vote.
//!
//! In a hand-over the leader pauses its writes instead. It keeps its quorum, and so can go on if no block comes.

use crate::events::{Promise, require};
use crate::leadership::transfer::pause_max_ms;
use crate::recovery::{Context, term_mark, voting_after_restart};
use crate::view::{BALLOT_BLOCKS, View};
use std::collections::BTreeMap;
use synod_wire::message::{BallotRefusal, Cold, Role, Voice};
use synod_wire::{Ballot, LogPosition, Message, Term, Token};

/// The contract rejects deadlines that are further ahead than this, and so does a voter.
const DEADLINE_MAX_S: u64 = 60;
/// A promise outlives its deadline by this much, because blocks arrive late.
const PROMISE_SLACK_MS: u64 = 1_000;

/// The deadline of a new ballot, in block time. `None` without a recent view.
pub(crate) fn deadline(view: &View) -> Option<u64> {
    let blocks_s = BALLOT_BLOCKS * view.block_ms().div_ceil(1_000);
    let ttl_s = view.settings.ballot_ttl_s.max(blocks_s).min(DEADLINE_MAX_S);
    (!view.chain_outdated).then_some(view.block_time()? + ttl_s)
}

pub(crate) fn request(view: &View, ballot: Ballot, cold_start: Cold) -> Message {
    Message::BallotRequest {
        ballot,
        position: view.raft.position,
        cold_start,
    }
}

/// Whether the contract, as this node sees it, would accept the ballot as one for `from`.
pub(crate) fn check_ballot(view: &View, from: Token, ballot: &Ballot) -> Result<(), BallotRefusal> {
    use BallotRefusal::{Deadline, NotACandidate};
    require(view.next_term() == Some(ballot.term), BallotRefusal::Term)?;
    // The newest block is unknown while the chain is silent.
    require(!view.chain_silent, Deadline)?;
    let time = view.block_time().ok_or(Deadline)?;
    let ttl_s = ballot.deadline.saturating_sub(time);
    require((1..=DEADLINE_MAX_S).contains(&ttl_s), Deadline)?;
    require(view.is_valid_candidate(from, ballot), NotACandidate)?;
    require(term_mark::is_known(view, ballot.anchor), NotACandidate)
}

/// The capacity in which this node signs for a candidate whose log ends at `log`.
pub(crate) fn decide(
    cx: Context,
    from: Token,
    ballot: &Ballot,
    log: LogPosition,
    cold: Cold,
) -> Result<Voice, BallotRefusal> {
    use BallotRefusal::{Behind, Deadline, LeaderLives, Muted, NotACandidate};
    let (view, me) = (cx.view, cx.view.me.token);
    check_ballot(view, from, ballot)?;
    require(view.deferred.is_none(), LeaderLives)?;
    // The ballot of an expired or unseated member is left out of the certificate, but its promise counts.
    let may_be_needed = cold != Cold::No || view.all_voters().contains(&me);
    let only_promises = may_be_needed && !view.may_elect(me) && view.is_member(me);
    require(view.is_elector() || only_promises, NotACandidate)?;
    let is_successor = cx.successor() == Some(from);
    require(
        is_successor || cx.leader_gone() && !view.prefers_rounds,
        LeaderLives,
    )?;
    // The winner needs this node's Raft vote too.
    require(!view.raft.stopped, Muted)?;
    let voice = voting_after_restart::may_sign(cx, from, log, cold).ok_or(Muted)?;
    let may_be_ahead = is_successor && !cx.leadership.transfer.knows_end_of_log(view);
    require(!may_be_ahead && log >= view.raft.position, Behind)?;
    require(!view.chain_outdated, Deadline)?;
    require(!cx.recovery.anchor.is_unread(), Deadline)?;
    Ok(voice)
}

pub(crate) fn reply(view: &View, ballot: Ballot, vote: Result<Voice, BallotRefusal>) -> Message {
    let me = &view.me;
    match vote {
        Ok(voice) => Message::Ballot {
            ballot,
            signature: me.domain.sign(&me.session, me.token, &ballot).signature,
            voice,
        },
        Err(reason) => Message::BallotRefused {
            term: ballot.term,
            reason,
            position: view.raft.position,
        },
    }
}

/// Whether the refusal suggests that the voter and the candidate see different blocks.
pub(crate) fn views_differ(reason: BallotRefusal) -> bool {
    matches!(reason, BallotRefusal::Term | BallotRefusal::Deadline)
}

#[derive(Default)]
pub(crate) struct Voter {
    pub promise: Option<Promise>,
    /// The promise is only for the successor of a working leader. It is short, and rejects no appends.
    pub is_for_hand_over: bool,
    /// The term and block time of the last ballot, and when this node first signed at that block time.
    signed_at: Option<((Term, Option<u64>), u64)>,
    /// The candidates that the promise is for, and when this node last signed for each.
    candidates: BTreeMap<Token, u64>,
}

impl Voter {
    /// Whether a ballot for a later term still binds this node.
    pub(crate) fn has_promised(&self, view: &View) -> bool {
        matches!(self.promise, Some(it) if view.now < it.until_ms && it.term > view.highest_term())
    }

    /// A ballot for the present leader promises nothing. The signer accepts only that candidate's entries, so it
    /// cannot get ahead of it, and writes need not wait for the contract.
    pub(crate) fn on_signed(&mut self, cx: Context, ballot: &Ballot) {
        let view = cx.view;
        let (term, deadline) = (ballot.term, ballot.deadline);
        if view.is_elected(ballot.candidate) {
            return;
        }
        // The deadline is in block time, and the promise is in this node's monotonic time.
        let left_s = deadline.saturating_sub(view.block_time().unwrap_or(deadline));
        // While blocks have stopped, further ballots do not extend the promise, or the leader could never resume.
        let block = (term, view.block_time());
        self.signed_at.take_if(|(signed, _)| *signed != block);
        let (_, since) = *self.signed_at.get_or_insert((block, view.now));
        let until_ms = since + left_s.min(DEADLINE_MAX_S) * 1_000 + PROMISE_SLACK_MS;
        let earlier = self
            .promise
            .filter(|it| it.term == term && view.now < it.until_ms);
        self.is_for_hand_over = cx.successor() == Some(ballot.candidate)
            && !cx.leader_gone()
            && (earlier.is_none() || self.is_for_hand_over);
        let until_ms = match self.is_for_hand_over {
            true => view.now + pause_max_ms(view),
            false => until_ms,
        };
        let until_ms = earlier.map_or(until_ms, |it| it.until_ms.max(until_ms));
        self.promise = Some(Promise { term, until_ms });
        self.candidates.retain(|_, _| earlier.is_some());
        self.candidates.insert(ballot.candidate, view.now);
    }

    /// A promise only helps a candidate to win the Raft vote, and safety never depends on it. So it ends when its
    /// candidates have failed or given up, or when the leader has kept a quorum for longer than they could collect one.
    /// The quorum of a leader that has signed too proves nothing, nor does it matter once this node has submitted its
    /// own certificate.
    pub(crate) fn end_abandoned_promise(&mut self, view: &View, has_submitted: bool) {
        let Some(Promise { term, .. }) = self.promise else {
            return;
        };
        let (peers, settings) = (&view.peers, &view.settings);
        let is_working = |it| it != view.me.token && view.claims_quorum(it);
        let leader_works =
            !has_submitted && !self.is_for_hand_over && view.leader().is_some_and(is_working);
        self.candidates.retain(|&token, signed_at| {
            let age_ms = view.now - *signed_at;
            let has_given_up = age_ms >= settings.suspect_ms
                && peers.is_alive(token)
                && peers
                    .heartbeat(token)
                    .is_some_and(|it| it.role != Role::Candidate && it.term < term);
            let has_lost = leader_works && age_ms >= settings.gather_ms + view.fail_ms();
            // A request can arrive before the heartbeat that shows its sender to be back.
            let is_present = view.is_present(token) || age_ms < 2 * settings.heartbeat_ms;
            is_present && !has_given_up && !has_lost
        });
        self.promise.take_if(|_| self.candidates.is_empty());
    }

    pub(crate) fn on_transaction_failed(&mut self, view: &View, term: Term) {
        if self.promise.is_some_and(|it| it.term == term) {
            self.candidates.remove(&view.me.token);
        }
    }

    pub(crate) fn on_contract_term(&mut self, term: Term) {
        self.promise.take_if(|promise| term >= promise.term);
    }
}
