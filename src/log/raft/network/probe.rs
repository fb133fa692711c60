//! Lets a new leader find the end of a follower's log although it cannot read its own entries there.
//!
//! openraft ends its search by resending up to 15 entries that the follower may already have. If one is damaged, the
//! leader asks whether the follower has the next readable entry. An equal chain hash covers the earlier ones too.

use super::Outbound;
use crate::format::rpc::{AppendRequest, AppendResponse, Rpc};
use crate::format::types::{LogId, log_index};
use crate::storage::is_damage;
use synod_wire::{Hash, Token};

/// openraft bisects until fewer entries than this are left. A match must lie within the entries that it meant to send,
/// so this must not exceed `max_payload_entries`.
const SKIPPED_MAX: u64 = 16;

impl Outbound {
    /// An entry that the peer has confirmed, at or after the damage that blocks this request. Without one, the
    /// caller sends the request itself, and so learns of a conflict, a higher vote or an error.
    pub(super) async fn probe_past_damage(
        &self,
        to: Token,
        request: &AppendRequest,
    ) -> Option<LogId> {
        if self.store.damage().is_none() || !self.is_blocked_by_damage(request).await {
            return None;
        }
        self.probe_next_entry(to, request).await
    }

    async fn probe_next_entry(&self, to: Token, request: &AppendRequest) -> Option<LogId> {
        let (id, hash) = self.next_known_entry(request.prev_log_id).await?;
        // A match in an earlier term commits nothing, so every commit still rests on an ordinary append.
        if id.term >= request.vote.term {
            return None;
        }
        let probe = Rpc::Append(AppendRequest {
            prev_log_id: Some(id),
            entries: Vec::new(),
            ..*request
        });
        let timeout = self.peers.timeout(to.0);
        let answer = self.send_with_hash(to, Some(hash), probe, timeout).await;
        let response = self.append_response(to, answer.ok()?);
        matches!(response, Ok(AppendResponse::Success)).then_some(id)
    }

    /// Whether the hash of the previous entry is unreadable, or the entry after it.
    async fn is_blocked_by_damage(&self, request: &AppendRequest) -> bool {
        if let Some(prev) = request.prev_log_id
            && let Err(why) = self.store.id_at(prev.index).await
        {
            return is_damage(&why);
        }
        let next = log_index(request.prev_log_id);
        request.entries.is_empty()
            && (self.store.entries(next..next + 1).await).is_err_and(|why| is_damage(&why))
    }

    /// The first of the [`SKIPPED_MAX`] entries after `prev` whose id and chain hash are in memory or readable.
    async fn next_known_entry(&self, prev: Option<LogId>) -> Option<(LogId, Hash)> {
        let next = log_index(prev);
        for index in next..next + SKIPPED_MAX {
            if let Ok(found) = self.store.id_at(index).await {
                return found;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::rpc::{Request, decode};
    use crate::tests::world::{PATIENCE, World};
    use std::time::Instant;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_probe_matches_only_an_earlier_terms_entry_that_the_follower_has() {
        let mut world = World::born().await;
        let before = world.engine(1).0.out.store.last();
        world.count(1).await;
        world.agree(1).await;
        let shared = world.engine(1).0.out.store.last();
        // Node 3 gets no more entries.
        world.tap(|_, to, request, _| {
            let rpc = decode::<Request>(request).unwrap().rpc;
            to != 3 || !matches!(rpc, Rpc::Append(append) if !append.entries.is_empty())
        });
        world.count(1).await;
        let missed = world.engine(1).0.out.store.last();
        world.elect(2).await;
        let out = &*world.engine(2).0.out;
        for (to, prev_log_id, expected) in [
            (3, before, shared),
            (3, shared, None),
            (1, shared, missed),
            (1, missed, None),
        ] {
            let request = AppendRequest {
                vote: out.store.vote().unwrap(),
                prev_log_id,
                entries: Vec::new(),
                leader_commit: None,
            };
            let began = Instant::now();
            let found = loop {
                let found = out.probe_next_entry(Token(to), &request).await;
                // A probe can time out on a busy machine.
                if found.is_some() || expected.is_none() || began.elapsed() > PATIENCE {
                    break found;
                }
            };
            assert_eq!(found, expected, "node {to} after {prev_log_id:?}");
        }
        world.end().await;
    }
}
