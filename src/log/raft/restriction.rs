//! Limits a leader that may have been replaced without the chain. It counts no voter that may have restarted since its
//! window opened, and it does not change the voters. See docs/design/fast-elections.md.

use crate::format::rpc::Rpc;
use crate::util::lock;
use std::collections::BTreeSet;
use std::sync::Mutex;
use synod_wire::{Term, Token};

/// It allows everything until the first call of [`Self::set`].
#[derive(Default)]
pub(super) struct Restriction(Mutex<State>);

#[derive(Default)]
struct State {
    is_used: bool,
    excluded: Option<(Term, BTreeSet<Token>)>,
    /// This node's highest Raft term, and the contract's term in which it first sent a request for that.
    leadership: (u64, Term),
    change: VoterChange,
}

/// The election core opens no window unless this is `None`, and a change is allowed only while no window is open.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum VoterChange {
    #[default]
    None,
    Wanted,
    Allowed,
}

impl Restriction {
    pub(super) fn set(&self, excluded: Option<(Term, BTreeSet<Token>)>) {
        let mut state = lock(&self.0);
        if state.change != VoterChange::None {
            state.change = if excluded.is_none() {
                VoterChange::Allowed
            } else {
                VoterChange::Wanted
            };
        }
        (state.is_used, state.excluded) = (true, excluded);
    }

    pub(super) fn is_used(&self) -> bool {
        lock(&self.0).is_used
    }

    /// The contract's term in which the Raft term of this request was sought. An older Raft term counts as term 0.
    pub(super) fn origin(&self, rpc: &Rpc, claimed: Term) -> Term {
        let raft_term = match rpc {
            Rpc::Vote(it) => it.vote.term,
            Rpc::Append(it) => it.vote.term,
            Rpc::Snapshot(it) => it.vote.term,
            _ => return claimed,
        };
        let leadership = &mut lock(&self.0).leadership;
        if raft_term > leadership.0 {
            *leadership = (raft_term, claimed);
        }
        if raft_term == leadership.0 {
            leadership.1
        } else {
            Term(0)
        }
    }

    pub(super) fn excludes(&self, peer: Token, origin: Term) -> bool {
        matches!(&lock(&self.0).excluded, Some((term, voters)) if origin <= *term && voters.contains(&peer))
    }

    /// Whether this node's latest Raft leadership is one that must not count some voter.
    pub(super) fn binds_leader(&self) -> bool {
        let state = lock(&self.0);
        matches!(&state.excluded, Some((term, _)) if state.leadership.1 <= *term)
    }

    /// Asks for the window to be closed. Returns whether it is.
    pub(super) fn request_voter_change(&self) -> bool {
        let mut state = lock(&self.0);
        if state.change == VoterChange::None {
            state.change = VoterChange::Wanted;
        }
        !state.is_used || state.change == VoterChange::Allowed
    }

    pub(super) fn end_voter_change(&self) {
        lock(&self.0).change = VoterChange::None;
    }

    pub(super) fn has_voter_change(&self) -> bool {
        lock(&self.0).change != VoterChange::None
    }
}
