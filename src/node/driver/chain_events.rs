//! Passes what the watcher has seen of the contract to the driver's parts, in the order that fencing depends on.

use super::{Driver, own_session, round_reports};
use crate::contract::watcher::Sight;
use crate::observe::messages::Severity;
use synod_cluster::{Ended, Event};
use synod_wire::ChainView;

impl Driver {
    pub(super) fn on_sight(&mut self, sight: Sight) {
        match sight {
            Sight::View(view) => self.on_view(*view),
            Sight::Past(view) => self.contract.confirm_roster(&view),
            Sight::Ended(token, ending) => {
                if let Some(text) = self.trading.removals.learn(token, ending) {
                    self.cx.say(Severity::Info, &text);
                }
            }
            Sight::Turned(block, resent) => {
                self.contract.reorganised(block.number, resent);
                self.election.lifecycle.reorganised(self.clock.now_ms());
                self.tell_cluster(Event::ChainTurned);
            }
            Sight::Trouble(trouble) => {
                self.contract.unreachable(trouble);
                self.tell_cluster(Event::ChainSilent);
            }
        }
    }

    pub(super) fn on_view(&mut self, view: ChainView) {
        if !self.contract.accepts(&view) {
            return;
        }
        if let Err(ended) = self.follow_own_session(&view) {
            self.ended = Some(ended);
            return;
        }
        let outgoing = self.election.lifecycle.is_outgoing();
        self.outbound.follow(&self.contract.view, &view, outgoing);
        self.trading.removals.follow(&self.contract.view, &view);
        // Raft must forget a restarted member's progress before the directory allows links to it.
        for token in self.contract.advance(view.clone()) {
            self.log.readmit(token);
        }
        let raft = self.log.status();
        self.contract.confirm_roster(&view);
        self.tell_cluster(Event::Chain(view));
        round_reports::restrict(&self.election.cluster, &self.log);
        self.directory.follow(&self.contract.view, &raft.replicas());
        self.update_anchors(&raft);
        self.update_log(&raft);
    }

    /// Checks this node's own registration, and changes to the new one after it has registered again.
    fn follow_own_session(&mut self, view: &ChainView) -> Result<(), Ended> {
        let (now, cluster) = (self.clock.now_ms(), &mut self.election.cluster);
        if let Some((cx, join)) = own_session::activate(&self.pending, &self.cx, cluster, view)? {
            self.tasks.incarnation = cx.incarnation;
            self.history.forget_queries();
            self.outbound.change_session(cx.clone(), &self.group);
            self.trading
                .change_session(now, &self.log, cx.clone(), join);
            (self.inbound.cx, self.publisher.cx) = (cx.clone(), cx.clone());
            (self.election.cx, self.cx) = (cx.clone(), cx);
        }
        self.election.lifecycle.observe(now, cluster, view)
    }
}
