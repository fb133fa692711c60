//! A node broadcasts JOIN until the leader answers. The answer says how far a recovering node must catch up, and where
//! the ledger starts. A late joiner does the same: having no seat only keeps it from standing and signing.

use super::voting_after_restart::Mute;
use crate::events::{Effect, Notice, Outbox};
use crate::{leadership::TermRole, view::View};
use synod_wire::message::{Join, JoinResponse};
use synod_wire::{Message, Token};

#[derive(Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Asking,
    /// This leader has answered, and named these members.
    CatchingUp(Token, Vec<Token>),
    /// The node has caught up, or is the leader and has nobody to ask.
    Done,
}

#[derive(Default)]
pub(crate) struct Joining {
    phase: Phase,
    due: u64,
    sent: u32,
}

impl Joining {
    pub(crate) fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.phase != Phase::Asking
    }

    pub(crate) fn is_sending(&self, view: &View, mute: Mute) -> bool {
        let needs_answer = match mute {
            Mute::Unmuted => !self.is_done(),
            Mute::Muted { target } => target.is_none(),
            Mute::ColdStart { .. } => true,
        };
        needs_answer || self.sent < view.settings.join_copies
    }

    pub(crate) fn on_tick(&mut self, view: &View, role: TermRole, mute: Mute, out: &mut Outbox) {
        if role == TermRole::Leader {
            self.phase = Phase::Done;
        }
        if self.is_sending(view, mute) && view.now >= self.due {
            self.sent = self.sent.saturating_add(1);
            self.due = view.now + view.settings.join_ms;
            let (nonce, http, held) = (view.me.nonce, view.me.http.clone(), view.me.held);
            out.broadcast(Message::Join(Join { nonce, http, held }));
        }
    }

    /// Accepts only an answer to this boot's JOIN, from the current leader, in the term of the registration or later.
    pub(crate) fn accept(
        &mut self,
        view: &View,
        from: Token,
        it: JoinResponse,
        out: &mut Outbox,
    ) -> bool {
        if it.nonce != view.me.nonce {
            return false;
        }
        out.read_chain_if(it.term > view.highest_term());
        let is_from_leader = view.leader() == Some(from) && it.term == view.highest_term();
        if !is_from_leader || it.term < view.me.registered_term {
            return false;
        }
        let (leader, clock) = (from, it.clock);
        out.push(Effect::Baseline { leader, clock });
        self.phase = Phase::CatchingUp(leader, it.members);
        true
    }

    /// Reports that this node has caught up with the leader's answer, if there was one.
    pub(crate) fn finish(&mut self, view: &View, out: &mut Outbox) {
        if let Phase::CatchingUp(leader, members) = &self.phase {
            let (leader, mut members) = (*leader, members.clone());
            members.push(view.me.token);
            members.sort();
            members.dedup();
            self.phase = Phase::Done;
            out.notify(Notice::Synchronized { leader, members });
        }
    }
}

/// The leader's answer. A node that has applied this position has every write acknowledged before its restart.
pub(crate) fn answer(view: &View, join: &Join) -> Message {
    // The joiner may have acknowledged entries that the leader's own disk has not synced yet.
    let mut position = view.raft.position;
    position.index = view.raft.appended;
    Message::JoinResponse(JoinResponse {
        nonce: join.nonce,
        term: view.highest_term(),
        position,
        members: view.seats().into_iter().collect(),
        // The driver fills in the ledger's clock.
        clock: synod_wire::Clock::default(),
    })
}
