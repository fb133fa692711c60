//! Tests whether a peer can be reached, without changing anything there.

use crate::engine::Engine;
use crate::request::{Ask, Request, encode};
use std::time::Duration;
use synod_wire::Token;

impl Engine {
    /// Whether the peer answers over its link in time. A refusal is an answer too.
    pub async fn reaches(&self, peer: Token, deadline: Duration) -> bool {
        let out = &self.0.out;
        let (term, block) = out.gate.read(|standing| (standing.term, standing.block));
        let request = Request {
            term,
            block,
            log_id: out.log_id.get().copied(),
            prev_hash: None,
            ask: Ask::SnapshotAt(0),
        };
        let answer = out.courier.call(peer, encode(&request), deadline);
        answer.await.is_ok()
    }
}
