//! A running node registers again after its registration has expired. The contract then demands a new session key and
//! assigns a new incarnation, as after a restart.
//!
//! Unlike a restarted node, this one remembers every vote and entry that it has acknowledged. It therefore keeps its
//! right to vote, provided that no other process has held its token in between.

use crate::{Cluster, Ended};
use std::sync::Arc;
use synod_wire::message::Join;
use synod_wire::{ChainView, SessionKey, SessionPublic, Token};

/// Whether the contract still lists this session, and it has expired by `now_s` (Unix seconds). A node that was sold,
/// deactivated or superseded is not listed, and must not take its token back.
pub fn must_reregister(view: &ChainView, token: Token, session: SessionPublic, now_s: u64) -> bool {
    view.member(token)
        .is_some_and(|m| m.session == session && m.expires_at < now_s)
}

impl Cluster {
    /// Continues under the registration of `session`. Call this before the event that brings `chain`, the first view
    /// to list it. `nonce` must be random. Returns the JOIN that the node sends from now on.
    pub fn reregistered(
        &mut self,
        session: Arc<SessionKey>,
        nonce: [u8; 16],
        chain: &ChainView,
    ) -> Result<Join, Ended> {
        let me = &mut self.view.me;
        let listed = chain
            .member(me.token)
            .filter(|m| m.session == session.public());
        // A clone may have acknowledged writes that this process lacks. The clone is superseded now, so this one stays.
        let Some(member) = listed.filter(|m| m.incarnation.0 == me.incarnation.0 + 1) else {
            return Err(Ended::Anew(format!(
                "another process registered token {} while this one was registering again",
                me.token
            )));
        };
        (me.incarnation, me.session, me.nonce) = (member.incarnation, session, nonce);
        (me.registered_term, me.held) = (chain.term, self.view.raft.position);
        let (http, held) = (me.http.clone(), me.held);
        // The new trading session needs a baseline, and the contract rejects ballots for the old incarnation.
        self.recovery.join = Default::default();
        self.election.candidate.reset(&self.view);
        Ok(Join { nonce, http, held })
    }
}
