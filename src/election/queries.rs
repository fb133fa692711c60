//! What the driver can ask a [`Cluster`]. Nothing here changes state.

use crate::{AnchorCheck, Cluster, Health, Loss, Mute, Promise, RollbackTolerance};
use crate::{election::pre_vote, leadership::TermRole, recovery::owner_consent};
use std::collections::BTreeSet;
use synod_wire::message::{Heartbeat, Role};
use synod_wire::{Term, Token};

impl Cluster {
    /// When the next tick is due at the latest.
    pub fn deadline(&self) -> u64 {
        self.heartbeat_due.min(self.out.act_due)
    }

    /// Each peer's health, the milliseconds since its last frame, and its last heartbeat.
    pub fn peers(&self) -> impl Iterator<Item = (Token, Health, u64, Option<&Heartbeat>)> {
        let peers = self.view.peers.detector.iter(self.view.now);
        peers.map(|(token, health, age)| (token, health, age, self.view.peers.heartbeat(token)))
    }

    /// Whether this peer's last message was LEAVE.
    pub fn has_left(&self, token: Token) -> bool {
        self.view.peers.detector.has_left(token)
    }

    /// Whether a majority of the contract's voters, this node included, has not failed.
    pub fn sees_majority(&self) -> bool {
        let seats = self.view.seats();
        let is_present =
            |it: &&Token| **it == self.view.me.token || !self.view.peers.has_failed(**it);
        2 * seats.iter().filter(is_present).count() > seats.len()
    }

    /// The Raft voters whose links the node should keep probing. Empty in a healthy cluster led by the highest id.
    pub fn links_to_probe(&self) -> Vec<Token> {
        pre_vote::links_to_probe(self.context())
    }

    /// This node's role.
    pub fn role(&self) -> Role {
        match self.term_role() {
            TermRole::Leader => Role::Leader,
            _ if self.election.candidate.is_standing() => Role::Candidate,
            TermRole::Follower | TermRole::LeaderElect | TermRole::SteppedDown => Role::Follower,
        }
    }

    /// The highest term that the contract or the log shows.
    pub fn highest_term(&self) -> Term {
        self.view.highest_term()
    }

    /// The leader of that term, if it has one.
    pub fn leader(&self) -> Option<Token> {
        self.view.leader()
    }

    /// The term for which the contract elected this node, unless the log has given it to another.
    pub fn won(&self) -> Option<Term> {
        self.view.won()
    }

    /// Whether this node is the leader: it has won, its `TermStart` is committed, and a quorum follows it.
    pub fn is_leading(&self) -> bool {
        self.term_role() == TermRole::Leader
    }

    /// Whether there is no leader, or it has failed, left, restarted, or sends heartbeats without leading.
    pub fn leader_gone(&self) -> bool {
        self.leadership.leader_gone(&self.view)
    }

    /// This node has won a term while it is still Raft's leader from an earlier one, and another node may have won a
    /// Raft vote in between. A voter with a stale disk would have forgotten that vote. So the node must give up the
    /// Raft leadership on [`Effect::Seek`](crate::Effect::Seek), and send no appends until then.
    pub fn has_outdated_raft_leadership(&self) -> bool {
        self.leadership.is_outdated(&self.view)
    }

    /// Whether this leader pauses writes, because it has named or signed for another node. That node would lack the new
    /// entries, and in a small cluster it needs this leader's Raft vote. The driver tells clients to retry.
    pub fn pen_down(&self) -> bool {
        let transfers = matches!(self.context().successor(), Some(to) if to != self.view.me.token);
        let awaits_election = self.leadership.transfer.awaits_election(&self.view)
            || self.election.voter.has_promised(&self.view);
        self.won().is_some() && (transfers || awaits_election)
    }

    /// Whether this node's CALL_ELECTION still awaits the leader's answer.
    pub fn is_calling(&self) -> bool {
        self.leadership.transfer.is_calling()
    }

    /// The promise of this node's newest ballot to reject appends.
    pub fn promise(&self) -> Option<Promise> {
        let voter = &self.election.voter;
        voter.promise.filter(|_| !voter.is_for_hand_over)
    }

    /// The Raft votes that this winner needs even if it has a majority. Empty unless it won a cold start.
    pub fn required_votes(&self) -> BTreeSet<Token> {
        let required = self.election.winner.required_votes(self.context());
        required.cloned().unwrap_or_default()
    }

    /// Whether this node may vote, sign ballots and serve reads.
    pub fn mute(&self) -> Mute {
        self.recovery.voting.state()
    }

    /// The tolerance in force for the present voters. Never [`RollbackTolerance::Default`].
    pub fn rollback_tolerance(&self) -> RollbackTolerance {
        self.recovery.tolerance.in_force(&self.view)
    }

    /// The loss that the owner is asked to accept. `None` if none is known, or if other nodes may still repair it.
    pub fn loss(&self) -> Option<Loss> {
        owner_consent::loss(self.context())
    }

    /// Whether the owner has accepted a loss, and this node is still recovering.
    pub fn accepts_loss(&self) -> bool {
        self.recovery.consent.is_given
    }

    /// Whether an election depends on the check now, so that it is worth applying uncommitted entries to a copy.
    pub fn needs_anchor_check(&self) -> bool {
        let (cx, winner, next) = (self.context(), &self.election.winner, self.view.next_term());
        self.recovery.cold_start.is_needed()
            || cx.is_cold_start()
            || self.election.candidate.is_standing() && next.is_some_and(|it| winner.asked_cold(it))
            || self.won().is_some_and(|it| winner.starts_term_cold(cx, it))
    }

    /// The failed check, if it blocks a cold start and no longer log is present that could pass it.
    pub fn missing_anchor(&self) -> Option<AnchorCheck> {
        let (cx, check) = (self.context(), self.recovery.anchor);
        (check.fails_everywhere(cx.view) && cx.recovery.cold_start.is_overdue(cx)).then_some(check)
    }
}
