//! Recovery after a restart. Unlike Raft, Synod does not trust a restarted node's disk, because the host may have
//! restored an old copy. Start with [`voting_after_restart`].

pub(crate) mod anchor;
mod cold_start;
pub(crate) mod forecast;
pub(crate) mod join;
pub(crate) mod owner_consent;
pub(crate) mod rollback_tolerance;
mod stale_disks;
pub(crate) mod term_mark;
pub(crate) mod voting_after_restart;

use crate::{events::Outbox, leadership::Leadership, view::View};
use forecast::Forecast;
use synod_wire::{Token, message::JoinResponse};

pub(crate) struct Recovery {
    pub voting: voting_after_restart::VotingRight,
    pub join: join::Joining,
    pub cold_start: cold_start::ColdStart,
    pub consent: owner_consent::OwnerConsent,
    pub disks: stale_disks::StaleDisks,
    pub tolerance: rollback_tolerance::RollbackTolerance,
    pub anchor: anchor::AnchorCheck,
}

impl Recovery {
    pub(crate) fn new(view: &View) -> Self {
        Self {
            voting: voting_after_restart::VotingRight::new(&view.me),
            join: Default::default(),
            cold_start: Default::default(),
            consent: Default::default(),
            disks: Default::default(),
            tolerance: Default::default(),
            anchor: Default::default(),
        }
    }

    pub(crate) fn on_tick(&mut self, view: &View, leadership: &Leadership, out: &mut Outbox) {
        let loss = owner_consent::loss(Context::new(view, leadership, self));
        self.consent.report(loss, out);
        if self.voting.restore_if_caught_up(view, out) {
            self.consent = Default::default();
            self.join.finish(view, out);
        }
        self.voting.follow_winner(view, out);
    }

    /// The answer gives a recovering node its target. It never makes an up-to-date node recover again.
    pub(crate) fn on_answer(
        &mut self,
        view: &View,
        from: Token,
        answer: JoinResponse,
        out: &mut Outbox,
    ) {
        let (index, term) = (answer.position.index, answer.term);
        let is_wanted = self.voting.is_recovering() || !self.join.is_done();
        if is_wanted && self.join.accept(view, from, answer, out) {
            match self.voting.is_recovering() {
                true => self.voting.set_target(index, term),
                false => self.join.finish(view, out),
            }
        }
    }

    pub(crate) fn forecast<'a>(&self, view: &'a View) -> Forecast<'a> {
        Forecast {
            view,
            is_recovering: self.voting.is_recovering(),
            tolerance: self.tolerance,
        }
    }
}

/// Read-only access to the parts that the rules of recovery and election depend on.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub view: &'a View,
    pub leadership: &'a Leadership,
    pub recovery: &'a Recovery,
    pub forecast: Forecast<'a>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(view: &'a View, leadership: &'a Leadership, recovery: &'a Recovery) -> Self {
        Self {
            view,
            leadership,
            recovery,
            forecast: recovery.forecast(view),
        }
    }

    pub(crate) fn leader_gone(self) -> bool {
        self.leadership.leader_gone(self.view)
    }

    pub(crate) fn is_recovering(self) -> bool {
        self.recovery.voting.is_recovering()
    }

    pub(crate) fn is_cold_start(self) -> bool {
        self.recovery.cold_start.has_begun(self)
    }

    pub(crate) fn has_stale_disk(self, token: Token) -> bool {
        !self.forecast.is_up_to_date(token) && self.recovery.disks.is_behind(self.view, token)
    }

    pub(crate) fn successor(self) -> Option<Token> {
        self.leadership.transfer.successor(self.view)
    }

    /// Whether the leader has named this node, which may then stand although the leader is alive.
    pub(crate) fn is_successor(self) -> bool {
        !self.is_recovering() && self.successor() == Some(self.view.me.token)
    }
}
