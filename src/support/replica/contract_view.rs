//! Holds the newest view of the membership contract.

use std::collections::BTreeMap;
use synod_wire::{ChainView, Incarnation, SessionPublic, Token};

pub(crate) struct ContractView {
    me: Token,
    pub view: ChainView,
    /// The last session seen of each other member, including those that have left.
    sessions: BTreeMap<Token, (Incarnation, SessionPublic)>,
}

impl ContractView {
    pub(crate) fn new(me: Token, view: ChainView) -> Self {
        let sessions = BTreeMap::new();
        Self { me, view, sessions }
    }

    /// Rejects a view of an earlier block, which would bring back old sessions.
    pub(crate) fn accepts(&self, view: &ChainView) -> bool {
        view.block.number >= self.view.block.number
    }

    /// Takes a newer view. Returns the members that have registered again.
    pub(crate) fn advance(&mut self, view: ChainView) -> Vec<Token> {
        let mut restarted = Vec::new();
        for m in view.members.iter().filter(|m| m.token != self.me) {
            // After a reorganisation, a new session can have the incarnation of the previous one.
            let session = (m.incarnation, m.session);
            let before = self.sessions.insert(m.token, session);
            restarted.extend(before.filter(|old| *old != session).map(|_| m.token));
        }
        if view.block.number > self.view.block.number {
            synod_log::runtime::witness_time(view.block.time);
        }
        self.view = view;
        restarted
    }

    /// The new chain may have fewer blocks.
    pub(crate) fn reorganised(&mut self) {
        self.view.block.number = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(block: u64) -> ChainView {
        let mut view = crate::sample::view();
        view.block.number = block;
        view
    }

    #[test]
    fn an_earlier_block_is_accepted_only_after_a_reorganisation() {
        let mut contract = ContractView::new(Token(2), at(10));
        assert!(contract.accepts(&at(10)) && !contract.accepts(&at(9)));
        contract.reorganised();
        assert!(contract.accepts(&at(9)));
    }

    #[test]
    fn a_member_that_left_and_registered_again_counts_as_restarted() {
        let mut contract = ContractView::new(Token(2), at(1));
        let (mut left, mut back) = (at(2), at(3));
        left.members.remove(0);
        back.members[0].incarnation.0 += 1;
        assert_eq!(contract.advance(at(1)), []);
        assert_eq!(contract.advance(left), []);
        assert_eq!(contract.advance(back), [Token(1)]);
    }
}
