//! A candidate collects ballots, and makes a certificate of them once they are safe and useful.

use super::voter;
use super::{pre_vote, winner::Winner};
use crate::events::Outbox;
use crate::recovery::rollback_tolerance::{RollbackTolerance, Votes, is_by_disk};
use crate::recovery::voting_after_restart::{disk_voice, may_stand};
use crate::recovery::{Context, term_mark};
use crate::view::View;
use synod_wire::message::{BallotRefusal, Cold, Voice};
use synod_wire::{Ballot, Certificate, Term, Token, ballot::SignedBallot};

/// Missing ballots are requested this often, because frames get lost.
const RETRY_MS: u64 = 150;
/// They are requested again this soon if the leader's port is closed and a voter has not noticed yet, or if the leader
/// has paused its writes for this node.
const FAST_RETRY_MS: u64 = 40;

pub(crate) type Vote = (Ballot, SignedBallot, Voice);

/// The ballots for one candidacy.
pub(crate) struct Tally {
    ballot: Ballot,
    /// The signatures that the contract counts.
    signatures: Vec<SignedBallot>,
    /// Also has the Raft voters that are not seated.
    votes: Votes,
    cold: Cold,
    request_due: u64,
    /// The leader has refused its ballot for another reason than this node's log.
    leader_abstains: bool,
}

impl Tally {
    /// Starts with the candidate's own ballot. `None` if this node may not stand now. `failed` is the last ballot that
    /// got too few signatures.
    pub(crate) fn open(cx: Context, term: Term, failed: Option<Ballot>) -> Option<Self> {
        let (view, me) = (cx.view, &cx.view.me);
        let cold = may_stand(cx)?;
        let failed = failed.filter(|it| it.term == term).map(|it| it.anchor);
        let ballot = me.ballot(
            term,
            term_mark::to_propose_after(cx, failed),
            voter::deadline(view)?,
        );
        let voice = match cold {
            _ if !cx.is_recovering() => Voice::Full,
            Cold::ByOwner => Voice::Owner,
            Cold::Yes if cx.recovery.consent.covers(view, view.raft.position) => Voice::Owner,
            Cold::Yes | Cold::No => disk_voice(cx, view.raft.position)?,
        };
        Some(Self {
            ballot,
            signatures: vec![me.domain.sign(&me.session, me.token, &ballot)],
            votes: [(me.token, voice)].into(),
            cold,
            request_due: view.now,
            leader_abstains: false,
        })
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn has_vote_of(&self, token: Token) -> bool {
        self.votes.contains_key(&token)
    }

    pub(crate) fn is_due(&self, view: &View) -> bool {
        view.now >= self.request_due
    }

    /// Requests the missing ballots. Returns false if too few voters are reachable to try.
    pub(crate) fn request_ballots(
        &mut self,
        cx: Context,
        winner: &mut Winner,
        out: &mut Outbox,
    ) -> bool {
        let (view, cold) = (cx.view, self.cold);
        self.request_due = view.now + RETRY_MS;
        if cold != Cold::No {
            winner.on_cold_request(&self.ballot);
        }
        if !pre_vote::reaches_majority(view) {
            return false;
        }
        let mut missing = match winner.asked_cold(self.ballot.term) {
            true => view.all_voters(),
            false => view.seats(),
        };
        missing.retain(|token| !self.votes.contains_key(token) && view.is_member(*token));
        // A voter that knows this disk to be stale signs only on the owner's decision. A recovering voter whose own
        // owner has decided nothing signs only in an ordinary cold start. So both are asked for.
        let by_owner = cold == Cold::Yes && self.votes.get(&view.me.token) == Some(&Voice::Owner);
        for cold in [cold].into_iter().chain(by_owner.then_some(Cold::ByOwner)) {
            for token in &missing {
                out.send(*token, voter::request(view, self.ballot, cold));
            }
        }
        true
    }

    /// Returns whether the vote counts.
    pub(crate) fn add(
        &mut self,
        cx: Context,
        winner: &Winner,
        (ballot, signed, voice): Vote,
    ) -> bool {
        let (view, from) = (cx.view, signed.token);
        let trusts_disks = cx.recovery.tolerance != RollbackTolerance::All || resumes(cx);
        let known = self.votes.get(&from).copied();
        let counts = view.all_voters().contains(&from)
            && (!is_by_disk(voice) || trusts_disks && !cx.has_stale_disk(from))
            && (voice != Voice::Damaged || !cx.forecast.trusts_every_disk())
            // The winner of a cold start needs the Raft vote of every signer that it counts.
            && (!winner.must_rule_out_loss(cx, ballot.term) || pre_vote::link_counts(cx, from))
            && ballot == self.ballot
            // A node that has signed by its disk signs again once its owner has decided.
            && known.is_none_or(|it| is_by_disk(it) && voice == Voice::Owner)
            && view.member(from).is_some_and(|m| view.me.domain.verify(&m.session, &ballot, &signed));
        if counts {
            self.votes.insert(from, voice);
            // The contract rejects a whole certificate for one ballot of an unseated or expired member.
            let is_new_elector = view.may_elect(from) && known.is_none();
            self.signatures.extend(is_new_elector.then_some(signed));
        }
        counts
    }

    pub(crate) fn on_refusal(
        &mut self,
        cx: Context,
        from: Token,
        term: Term,
        reason: BallotRefusal,
        out: &mut Outbox,
    ) {
        let view = cx.view;
        if self.ballot.term == term {
            let is_down = |leader| view.peers.detector.is_refused(leader);
            let is_awaited = self.awaited_leader(cx) == Some(from);
            if is_awaited
                || reason == BallotRefusal::LeaderLives
                    && view.contract_leader().is_some_and(is_down)
            {
                self.request_due = self.request_due.min(view.now + FAST_RETRY_MS);
            }
            self.leader_abstains |= is_awaited && reason != BallotRefusal::Behind;
            out.read_chain_if(voter::views_differ(reason));
        }
    }

    /// The leader that has named this node as its successor, until it answers. Its ballot shows that this node has its
    /// whole log. Without that, its last entries could reach only the other signers, which would then refuse their Raft
    /// votes. A leader that cannot sign at all, for example without the chain, must not block the transfer.
    fn awaited_leader(&self, cx: Context) -> Option<Token> {
        let waits = cx.is_successor() && !cx.leader_gone() && !self.leader_abstains;
        let leader = cx.view.leader().filter(|_| waits)?;
        (cx.view.may_elect(leader) && !self.has_vote_of(leader)).then_some(leader)
    }

    /// Returns the certificate if the votes suffice, and records what its winner will need.
    pub(crate) fn certify(&self, cx: Context, winner: &mut Winner) -> Option<Certificate> {
        let (ballot, votes) = (self.ballot, &self.votes);
        let meets_tolerance = cx.recovery.tolerance.is_met(cx.view, votes);
        // To give up the anchor, every recovering signer needs its owner's consent.
        let has_consent = votes.values().any(|it| *it == Voice::Owner)
            && !votes.values().any(|it| is_by_disk(*it));
        let is_waived = !winner.asked_cold(ballot.term) || has_consent;
        let suffice = cx.view.is_contract_quorum(self.signatures.len())
            && (!winner.must_rule_out_loss(cx, ballot.term) || resumes(cx) || meets_tolerance)
            && cx.recovery.anchor.allows(is_waived)
            && self.awaited_leader(cx).is_none()
            && pre_vote::could_win_raft_vote(cx, votes);
        if !suffice {
            return None;
        }
        // An ordinary certificate needs these too: it can be mined after its candidate has asked again as a cold start.
        let mut required = cx.view.raft_voters();
        required.retain(|token| !resumes(cx) && (!meets_tolerance || votes.contains_key(token)));
        winner.on_certificate(ballot.term, votes, required);
        let mut signatures = self.signatures.clone();
        signatures.sort_by_key(|signed| signed.token);
        Some(Certificate { ballot, signatures })
    }
}

/// This process has led the contract's newest term and cannot have been replaced in it, so its log has every acknowledged write.
fn resumes(cx: Context) -> bool {
    !cx.is_recovering() && cx.view.has_started_own_term() && !cx.view.is_restricted
}
