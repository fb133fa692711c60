//! Methods of release 0.1.0 that the node no longer calls.

use crate::{Cluster, Detector};
use synod_wire::{ChainView, Hash, Incarnation, Token};

#[doc(hidden)]
impl Cluster {
    /// A short id of the roster for tests and logs.
    pub fn roster_hash(&self) -> Option<Hash> {
        self.chain.as_ref().map(ChainView::roster_hash)
    }
}

#[doc(hidden)]
impl Detector {
    /// Is this token watched in the incarnation that `members` names?
    pub fn knows(&self, token: Token, members: &[(Token, Incarnation)]) -> bool {
        self.peers
            .get(&token)
            .is_some_and(|peer| members.contains(&(token, peer.incarnation)))
    }
}
