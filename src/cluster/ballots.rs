//! Decides when a member signs a ballot. It must also consider the leader gone, the candidate's log must be at least as
//! new as its own, and the ballot must match its own view of the contract. Until the ballot's deadline, the member
//! rejects appends from earlier leaders, so a candidate elected by live signers also wins the Raft vote.

use crate::{Cluster, Effect, Promise};
use synod_wire::ballot::Ballot;
use synod_wire::message::{BallotRefusal, Cold, Voice};
use synod_wire::{LogPosition, Message, Term, Token};

/// The contract refuses deadlines further away than this many seconds; so do we.
pub const DEADLINE_MAX_S: u64 = 60;
/// Blocks come late: a promise outlives its deadline by this much of our own clock.
const PROMISE_SLACK_MS: u64 = 1_000;

impl Cluster {
    pub(crate) fn heard_ballot_request(
        &mut self,
        from: Token,
        ballot: Ballot,
        position: LogPosition,
        cold: Cold,
    ) {
        if cold == Cold::Yes && !self.is_seated() && self.next_term() != Some(ballot.term) {
            return self.heard_winner(from, &ballot, position);
        }
        if cold == Cold::Yes && self.next_term() == Some(ballot.term) {
            self.see_cold_request(from, position);
        }
        let answer = match self.may_sign(from, &ballot, position, cold) {
            Ok(voice) => self.sign(&ballot, position, voice),
            Err(reason) => {
                if matches!(reason, BallotRefusal::Term | BallotRefusal::Deadline) {
                    self.effects.push_back(Effect::LookAtChain);
                }
                Message::BallotRefused {
                    term: ballot.term,
                    reason,
                    position: self.engine.position,
                }
            }
        };
        self.send(Some(from), answer);
    }

    fn may_sign(
        &self,
        from: Token,
        ballot: &Ballot,
        position: LogPosition,
        cold: Cold,
    ) -> Result<Voice, BallotRefusal> {
        let need = |holds: bool, reason| if holds { Ok(()) } else { Err(reason) };
        let view = self.chain.as_ref().ok_or(BallotRefusal::Term)?;
        need(
            view.term.0.checked_add(1) == Some(ballot.term.0),
            BallotRefusal::Term,
        )?;
        // no newest block is known while the chain is silent
        need(!self.chain_silent, BallotRefusal::Deadline)?;
        need(ballot.deadline > view.block.time, BallotRefusal::Deadline)?;
        need(
            ballot.deadline <= view.block.time.saturating_add(DEADLINE_MAX_S),
            BallotRefusal::Deadline,
        )?;
        let boot = view.member(from).map(|member| member.incarnation);
        let named = ballot.candidate == from && boot == Some(ballot.incarnation);
        let fits = named && self.may_lead(from) && self.is_anchor(ballot.anchor);
        need(fits, BallotRefusal::NotACandidate)?;
        // The ballot of an expired member would spoil the certificate. That of an unseated one is left out of it.
        let may_be_needed = cold != Cold::No || self.all_voters().contains(&self.me.token);
        let is_unseated = may_be_needed && !self.is_seated() && self.is_member(self.me.token);
        need(self.is_voter() || is_unseated, BallotRefusal::NotACandidate)?;
        let handed = self.handed_to() == Some(from);
        need(handed || self.leader_gone(), BallotRefusal::LeaderLives)?;
        // whoever is elected needs this vote in the engine, too
        need(!self.engine.stopped, BallotRefusal::Muted)?;
        let voice = self
            .voice(from, position, cold)
            .ok_or(BallotRefusal::Muted)?;
        // a leader that has written since it looked is ahead of whomever it names
        let written = handed && !self.knows_its_last_stroke();
        need(
            !written && position >= self.engine.position,
            BallotRefusal::Behind,
        )?;
        need(!self.view_outdated, BallotRefusal::Deadline)?;
        need(!self.anchor_is_unread(), BallotRefusal::Deadline)?;
        Ok(voice)
    }

    fn sign(&mut self, ballot: &Ballot, position: LogPosition, voice: Voice) -> Message {
        self.vote_by_disk(ballot, position);
        self.promise_for(ballot);
        let signed = self.me.domain.sign(&self.me.session, self.me.token, ballot);
        Message::Ballot {
            ballot: *ballot,
            signature: signed.signature,
            voice,
        }
    }

    /// A ballot for another than the leader binds us. One that confirms the leader does not: we take nothing but the
    /// candidate's own entries, so we cannot get ahead of it, and writes need not wait for the contract.
    pub(crate) fn promise_for(&mut self, ballot: &Ballot) {
        let confirms =
            self.handed_to() == Some(ballot.candidate) && self.holds_office(ballot.candidate);
        if !confirms {
            self.promise_until(ballot.term, ballot.deadline);
        }
    }

    /// From block time to our own monotonic clock.
    fn promise_until(&mut self, term: Term, deadline: u64) {
        let block_time = self.chain.as_ref().map_or(deadline, |view| view.block.time);
        let left_ms = deadline.saturating_sub(block_time).min(DEADLINE_MAX_S) * 1_000;
        let until_ms = self.now + left_ms + PROMISE_SLACK_MS;
        let until_ms = self
            .promise
            .filter(|p| p.term == term)
            .map_or(until_ms, |p| p.until_ms.max(until_ms));
        self.promise = Some(Promise { term, until_ms });
    }
}
