//! Methods of earlier releases that the node no longer calls.

use crate::{Cluster, Detector, Lifecycle};
use synod_wire::{ChainView, Hash, Incarnation, Token};

#[doc(hidden)]
impl Cluster {
    /// Whether this peer is alive, and its heartbeats say that a majority follows it.
    pub fn claims_its_quorum(&self, leader: Token) -> bool {
        self.view.claims_quorum(leader)
    }

    /// Whether this node is about to lead, and may need entries that only removed members have.
    pub fn needs_the_ended(&self) -> bool {
        Lifecycle::default().inherits(self)
    }

    /// A short id of the membership, for tests and logs.
    pub fn roster_hash(&self) -> Option<Hash> {
        self.view.chain.as_ref().map(ChainView::roster_hash)
    }
}

#[doc(hidden)]
impl Detector {
    /// Whether this token is watched in the incarnation that `members` names.
    pub fn knows(&self, token: Token, members: &[(Token, Incarnation)]) -> bool {
        self.peers
            .get(&token)
            .is_some_and(|peer| members.contains(&(token, peer.incarnation)))
    }
}
