//! What the driver makes of the contract: a newer view of it, one of yesterday, another chain, or silence.

use crate::contract::watcher::{Reason, Sight};
use crate::driver::Driver;
use crate::observe::messages;
use crate::observe::status::Trouble;
use synod_cluster::Event;
use synod_wire::{ChainView, Token};

/// After a reorganisation our registration has this long to get into a block again.
const COMES_BACK_MS: u64 = 90_000;

impl Driver {
    /// Before each tick of the cluster: tells the watcher what this node is waiting for, and the cluster whether its
    /// view is recent enough for an election.
    pub(crate) fn attend(&mut self) {
        if self.clock.now_ms() < self.cluster.deadline() {
            return;
        }
        self.attention.set_concern(self.concern());
        let outdated = self.attention.is_outdated(self.view.block.hash);
        self.cluster.set_view_outdated(outdated);
    }

    fn concern(&self) -> Option<Reason> {
        if self.cluster.expects_election() {
            Some(Reason::Election)
        } else if self.doubts_leader() {
            Some(Reason::Suspicion)
        } else {
            self.awaits_membership().then_some(Reason::Membership)
        }
    }

    /// True before the leader is suspected, so that the view is recent by the time an election starts.
    fn doubts_leader(&self) -> bool {
        let Some(leader) = self.cluster.leader() else {
            return false;
        };
        if leader == self.config.token {
            return !self.cluster.in_office();
        }
        let timing = &self.config.timing;
        let late_ms = timing.heartbeat_ms.midpoint(timing.suspect_ms);
        let mut peers = self.cluster.peers();
        let late = peers.any(|(token, _, silent_ms, _)| token == leader && silent_ms >= late_ms);
        late || !self.cluster.claims_its_quorum(leader)
    }

    /// Whether a registration, a seat or a removal is waiting for a transaction or for confirmations.
    fn awaits_membership(&self) -> bool {
        let own = self.view.member(self.config.token);
        let registered = own.is_some_and(|m| m.incarnation == self.membership.incarnation);
        let unseated = self.view.members.iter().any(|m| m.active && !m.seated);
        let logged = self
            .engine
            .with_state(|state| state.members.as_ref().map(|m| m.roster_hash));
        let unlogged = logged.is_some_and(|roster| roster != self.view.roster_hash());
        !registered || unseated || unlogged || self.desk.is_leaving()
    }

    pub(crate) fn sight(&mut self, sight: Sight) {
        match sight {
            Sight::View(view) => self.see(*view),
            Sight::Past(view) => self.gate.update(|standing| {
                let (roster, tokens) = (view.roster_hash(), view.tokens_hash());
                standing.rosters.see(roster, tokens, view.block.number);
            }),
            Sight::Ended(token, ending) => {
                if let Some(text) = self.partings.learn(token, ending) {
                    self.say(messages::Severity::Info, &text);
                }
            }
            Sight::Turned(block, again) => self.turned(block.number, again),
            Sight::Trouble(trouble) => {
                let text = format!(
                    "the chain is unreachable: {}. The current leader keeps working, but elections and \
                     transactions are paused",
                    trouble.whole
                );
                let now = self.clock.now_ms();
                self.cluster.handle(now, Event::ChainSilent);
                let before = self
                    .board
                    .update(|facts| facts.chain_trouble.replace(trouble));
                if before.is_none() {
                    self.say(messages::Severity::Warn, &text);
                }
            }
        }
    }

    /// The contract was read.
    pub(crate) fn see(&mut self, view: ChainView) {
        // an endpoint that goes back shows yesterday's sessions
        if view.block.number < self.view.block.number {
            return self.lags(view.block.number);
        }
        self.board.update(|facts| facts.chain_trouble = None);
        if !self.outlives(&view) {
            return;
        }
        // before the book lets links to a new incarnation be made (trap T21)
        for m in view.members.iter().filter(|m| m.token != self.config.token) {
            // it may have left in between
            let before = self.newest.insert(m.token, m.incarnation);
            if before.is_some_and(|old| old < m.incarnation) {
                self.engine.readmit(m.token);
            }
        }
        self.book.follow(&view, &self.engine.view().replicas());
        let same = |token: Token| {
            let incarnation = |view: &ChainView| view.member(token).map(|m| m.incarnation);
            incarnation(&view).is_some() && incarnation(&view) == incarnation(&self.view)
        };
        self.ways.keep(same);
        self.post.keep(same);
        let roster = view.roster_hash();
        self.gate.update(|standing| {
            let tokens = view.tokens_hash();
            standing.rosters.see(roster, tokens, view.block.number);
        });
        self.partings.follow(&self.view, &view);
        self.view = view.clone();
        let now = self.clock.now_ms();
        self.cluster.handle(now, Event::Chain(view));
        self.stand();
    }

    /// Whoever was silent and now lags is not believed yet, and `/status` must not say that all is well.
    fn lags(&self, found: u64) {
        let (rpc, known) = (self.config.rpc_shown(), self.view.block.number);
        self.board.update(|facts| {
            if let Some(trouble) = &mut facts.chain_trouble {
                *trouble = Trouble {
                    aloud: "rpc_lags: the RPC endpoint shows an earlier block than before",
                    whole: format!(
                        "RPC {rpc} is behind: expected block {known} or later, found block {found}. The node \
                         ignores it until it catches up"
                    ),
                };
            }
        });
    }

    /// The block that we read last is not on the chain any more. What only it showed has to be seen again; a registration of ours that was
    /// in it is on its way once more.
    fn turned(&mut self, block: u64, again: usize) {
        self.gate.update(|standing| standing.rosters.forget());
        let now = self.clock.now_ms();
        self.turned_until = now + COMES_BACK_MS;
        // the longer chain may have fewer blocks, and one that was shown once may never have been
        self.view.block.number = 0;
        self.cluster.handle(now, Event::ChainTurned);
        let text = format!(
            "the chain was reorganised: block {block} was replaced; resending {again} transaction(s) of this node"
        );
        self.say(messages::Severity::Warn, &text);
    }
}
