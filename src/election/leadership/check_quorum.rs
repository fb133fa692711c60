//! CheckQuorum: a leader needs a quorum's acknowledgement within the fail time.

use crate::view::{View, majority};
use synod_wire::message::Role;

/// A leader whose links are stalled stays leader for this long in total, while a majority's heartbeats show that they
/// follow it. At 20 % packet loss TCP is sometimes silent for seconds, and an election would only add to that.
const STALLED_MAX_MS: u64 = 4_000;
/// The total is reset with each term, and after this long without a stall.
const RESET_AFTER_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct CheckQuorum {
    pub stalled_ms: u64,
    acknowledged_since: Option<u64>,
}

impl CheckQuorum {
    pub(super) fn holds(&self, view: &View) -> bool {
        let follows = |it| view.role_of(it) == Some(Role::Follower) && view.peers.is_alive(it);
        let is_followed = || majority(&view.seats(), |it| it == view.me.token || follows(it));
        let may_stall = self.stalled_ms < STALLED_MAX_MS && !view.was_starved();
        view.raft.leading || view.raft.stalled && may_stall && is_followed()
    }

    pub(super) fn on_tick(&mut self, view: &View) {
        let since = self.acknowledged_since.unwrap_or(view.now);
        self.acknowledged_since = view.raft.leading.then_some(since);
        if view.raft.leading && view.now - since >= RESET_AFTER_MS {
            self.stalled_ms = 0;
        } else if !view.raft.leading && view.raft.stalled {
            self.stalled_ms += view.now - view.last_tick;
        }
    }
}
