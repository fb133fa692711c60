//! Holds the newest view of the membership contract, and reports an RPC endpoint that is unreachable, behind or on a
//! reorganised chain.

use crate::driver::context::Context;
use crate::observe::messages::Severity;
use crate::observe::status::Trouble;
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_wire::{ChainView, Incarnation, Token};

pub(super) struct ContractView {
    cx: Arc<Context>,
    pub view: ChainView,
    /// The last incarnation seen of each other member, including those that have left.
    incarnations: BTreeMap<Token, Incarnation>,
}

impl ContractView {
    pub fn new(cx: Arc<Context>, view: ChainView) -> Self {
        let incarnations = BTreeMap::new();
        Self {
            cx,
            view,
            incarnations,
        }
    }

    /// Rejects a view of an earlier block, which would bring back old sessions.
    pub fn accepts(&self, view: &ChainView) -> bool {
        let (known, found) = (self.view.block.number, view.block.number);
        self.cx.status.update(|status| {
            // An endpoint that was unreachable and now lags has not recovered.
            let lags = status.chain_trouble.is_some() && found < known;
            status.chain_trouble = lags.then(|| Trouble {
                aloud: "rpc_lags: the RPC endpoint shows an earlier block than before",
                whole: format!(
                    "RPC {} is behind: expected block {known} or later, found block {found}. The node ignores it \
                     until it catches up",
                    self.cx.config.rpc_shown()
                ),
            });
        });
        found >= known
    }

    /// Takes a newer view. Returns the members that have registered again.
    pub fn advance(&mut self, view: ChainView) -> Vec<Token> {
        let me = self.cx.config.token;
        let mut restarted = Vec::new();
        for m in view.members.iter().filter(|m| m.token != me) {
            let before = self.incarnations.insert(m.token, m.incarnation);
            restarted.extend(before.filter(|old| *old < m.incarnation).map(|_| m.token));
        }
        if view.block.number > self.view.block.number {
            synod_log::runtime::witness_time(view.block.time);
        }
        self.view = view;
        restarted
    }

    /// Lets fencing accept the roster of this view, which may be of a past block.
    pub fn confirm_roster(&self, view: &ChainView) {
        let (roster, tokens, block) = (view.roster_hash(), view.tokens_hash(), view.block.number);
        self.cx
            .gate
            .update(|standing| standing.rosters.see(roster, tokens, block));
    }

    pub fn unreachable(&self, trouble: Trouble) {
        let text = format!(
            "the chain is unreachable: {}. The current leader keeps working, but restarts and transactions are \
             paused",
            trouble.whole
        );
        let before = self
            .cx
            .status
            .update(|status| status.chain_trouble.replace(trouble));
        if before.is_none() {
            self.cx.say(Severity::Warn, &text);
        }
    }

    /// The last block that was read is no longer on the chain, so every roster has to be seen again.
    pub fn reorganised(&mut self, block: u64, resent: usize) {
        self.cx.gate.update(|standing| standing.rosters.forget());
        // The new chain may have fewer blocks.
        self.view.block.number = 0;
        let text = format!(
            "the chain was reorganised: block {block} was replaced; resending {resent} transaction(s) of this node"
        );
        self.cx.say(Severity::Warn, &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::{Fixture, ONE, view};

    fn at(block: u64) -> ChainView {
        let mut view = view();
        view.block.number = block;
        view
    }

    #[test]
    fn an_earlier_block_is_accepted_only_after_a_reorganisation() {
        let node = Fixture::new();
        let mut contract = ContractView::new(node.cx(), at(10));
        let trouble = || node.cx.status.read().chain_trouble.map(|t| t.aloud);
        assert!(!contract.accepts(&at(9)));
        assert_eq!(trouble(), None);
        for _ in 0..2 {
            let (aloud, whole) = ("timeout", String::new());
            contract.unreachable(Trouble { aloud, whole });
        }
        assert_eq!(node.lines_with("unreachable"), 1);
        assert!(!contract.accepts(&at(9)));
        assert!(trouble().unwrap().starts_with("rpc_lags"));
        contract.reorganised(10, 0);
        assert!(contract.accepts(&at(9)));
        assert_eq!(trouble(), None);
    }

    #[test]
    fn a_member_that_left_and_registered_again_counts_as_restarted() {
        let mut contract = ContractView::new(Fixture::new().cx(), at(1));
        let (mut left, mut back) = (at(2), at(3));
        left.members.remove(0);
        back.members[0].incarnation.0 += 1;
        assert_eq!(contract.advance(at(1)), []);
        assert_eq!(contract.advance(left), []);
        assert_eq!(contract.advance(back), [ONE]);
    }
}
