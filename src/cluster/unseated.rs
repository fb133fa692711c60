//! At rollback tolerance 0, the winner of a cold start asks the log's unseated voters for their Raft vote. It sends a
//! BALLOT_REQUEST for the term that has begun, and nothing is signed. Unseated voters are newcomers that the leader has
//! not seated yet, and members that registered again after their registration ended.
//!
//! Their disks may be stale. So both sides must see the cold start, a winner that is behind another voter does not
//! ask, and the term must have begun after the voter's registration. At any other tolerance they vote only by a ballot
//! before the election (`gather.rs`), which nodes of release 0.1.0 do not give.

use crate::{Cluster, Effect, RollbackTolerance};
use std::collections::BTreeSet;
use synod_wire::ballot::Ballot;
use synod_wire::message::Cold;
use synod_wire::{LogPosition, Message, Token};

impl Cluster {
    /// With each heartbeat of a winner whom the log does not follow yet.
    pub(crate) fn ask_the_unseated(&mut self) {
        let waits = self.mute.may_vote() && !self.leads() && self.trusts_any_disk();
        let Some(term) = self.won().filter(|_| waits && self.log_lacks_voices()) else {
            return;
        };
        if !self.passes_anchor_check() && self.recovered.is_empty() {
            return;
        }
        let Some(view) = &self.chain else { return };
        let position = self.engine.position;
        let ballot = Ballot {
            term,
            candidate: self.me.token,
            incarnation: self.me.incarnation,
            anchor: view.anchor,
            deadline: view.block.time,
        };
        let mut voters: BTreeSet<Token> = self.engine.voters.iter().flatten().copied().collect();
        voters.retain(|token| self.is_present(*token));
        let has_more = |token: &Token| self.peers.get(token).is_some_and(|b| b.position > position);
        if voters.iter().any(has_more) {
            return;
        }
        let seats = self.voters();
        voters.retain(|token| {
            !seats.contains(token) && !self.speaks(*token) && !self.has_stale_disk(*token)
        });
        for token in voters {
            // the TermStart lists whoever may have voted muted
            if !self.voted_muted.contains(&token) {
                self.voted_muted.push(token);
                self.voted_muted.sort();
            }
            let cold_start = Cold::Yes;
            let request = Message::BallotRequest {
                ballot,
                position,
                cold_start,
            };
            self.send(Some(token), request);
        }
    }

    /// Upon such a request, at somebody without a seat.
    pub(crate) fn heard_winner(&mut self, from: Token, ballot: &Ballot, position: LogPosition) {
        let term = ballot.term;
        if term > self.highest_term() {
            self.effects.push_back(Effect::LookAtChain);
            return;
        }
        let elected = ballot.candidate == from
            && self.leader() == Some(from)
            && self.elected_in_vain() == Some(term);
        // a TermStart from before our registration may stand in front of what our disk has forgotten, and would unmute us
        let is_new = term > self.me.registered_term;
        if elected && is_new && !self.me.lost && self.trusts_any_disk() {
            self.vote_by_disk(ballot, position);
        }
    }

    fn trusts_any_disk(&self) -> bool {
        self.starts_cold() && self.rollback_tolerance() == RollbackTolerance::NONE
    }

    /// The office is empty, or ours while the log does not know it yet, and too few of the log's voters are members that are here and may speak: what the others of them
    /// have, whom the contract has ended, nobody else may have.
    pub fn needs_the_ended(&self) -> bool {
        let Some(view) = &self.chain else {
            return false;
        };
        let ours = view.leader.is_none_or(|leader| leader == self.me.token);
        let log_term = self.engine.log_term;
        let begun = log_term.is_some_and(|(term, _)| term >= view.term);
        ours && !begun && self.log_lacks_voices()
    }

    pub(crate) fn is_seated(&self) -> bool {
        self.seated().any(|member| member.token == self.me.token)
    }
}
