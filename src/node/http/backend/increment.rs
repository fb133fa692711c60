//! Increments: who may take one now, and what its client is told.

use super::{NodeBackend, RETRY_AFTER_S};
use crate::config::advertised;
use crate::http::{Increment, IncrementRefused, LeaderHint};
use crate::observe::status::{PeerStatus, StatusSnapshot};
use synod_api::types;
use synod_cluster::Health;
use synod_counter::{Added, Engine, ProposeError, Written};
use synod_net::endpoint::Gateways;
use synod_wire::{Member, Token};

/// When keys are forgotten again is hours away; a client that asks each minute does no harm.
const NO_ROOM_RETRY_AFTER_S: u64 = 60;

impl NodeBackend {
    /// The engine that takes it, or why none does.
    pub(super) fn whom_to_ask(&self, wish: &Increment) -> Result<Engine, IncrementRefused> {
        self.board.look(|facts| {
            let Some(late) = self.late.get() else {
                return Err(unavailable(&facts.summary));
            };
            let leads = facts.leader == Some(self.config.token);
            let leader = heard_leader(facts);
            let unwritable = facts.is_stalled();
            if leader.is_none() && unwritable {
                return Err(unavailable(&facts.summary));
            }
            if !leads && !wish.forward {
                let leader = leader.map(|leader| LeaderHint {
                    token: leader.token.0,
                    wallet: leader.wallet.to_string(),
                    url: peer_url(facts, leader.token, &self.config.gateways),
                });
                return Err(IncrementRefused::NotLeader { leader });
            }
            if leads && facts.pen_down {
                return Err(unavailable(
                    "writes are paused while this node transfers leadership",
                ));
            }
            if leads && let Err(why) = facts.writable() {
                return Err(unavailable(&why));
            }
            if leads && unwritable {
                return Err(unavailable(&facts.summary));
            }
            if leads && !facts.in_office {
                return Err(unavailable(
                    "this node was elected, but the first entry of its term is not committed yet",
                ));
            }
            Ok(late.engine.clone())
        })
    }
}

/// Who leads, wherever the API says it: nobody while the leader has failed, since then another one is elected.
pub(super) fn leader(facts: &StatusSnapshot) -> Option<Token> {
    // ourselves we do not hear
    let has_failed = |peer: &PeerStatus| peer.health == Health::Failed;
    facts
        .leader
        .filter(|leader| !facts.peers.get(leader).is_some_and(has_failed))
}

/// Whom a client should ask instead.
pub(super) fn heard_leader(facts: &StatusSnapshot) -> Option<&Member> {
    let leader = leader(facts)?;
    let member = facts.view.as_ref()?.member(leader)?;
    facts.peers.contains_key(&leader).then_some(member)
}

/// Where clients reach a peer's API. None before its first heartbeat, or if that has no usable address.
pub(super) fn peer_url(
    facts: &StatusSnapshot,
    token: Token,
    gateways: &Gateways,
) -> Option<String> {
    let beat = facts.peers.get(&token)?.beat.as_ref()?;
    let member = facts.view.as_ref().and_then(|view| view.member(token));
    let endpoint = member.map_or("", |member| &member.endpoint);
    advertised::of_peer(&beat.http, endpoint, gateways)
}

fn unavailable(why: &str) -> IncrementRefused {
    IncrementRefused::Unavailable {
        why: why.to_owned(),
        retry_after_s: RETRY_AFTER_S,
    }
}

/// True: it was added by an earlier request with the same key.
pub(super) fn told(
    added: Result<Added, ProposeError>,
) -> Result<(types::Incremented, bool), IncrementRefused> {
    match added {
        Ok(Added::Now(written)) => Ok((incremented(written), false)),
        Ok(Added::Before(written)) => Ok((incremented(written), true)),
        Ok(Added::OtherCount(count)) => Err(IncrementRefused::OtherBody { count }),
        Ok(Added::NoRoom) => Err(IncrementRefused::Unavailable {
            why: "the idempotency key table is full, and keys are kept for a day; retry later, or send the request \
                without a key".to_owned(),
            retry_after_s: NO_ROOM_RETRY_AFTER_S,
        }),
        Ok(Added::Full) => Err(unavailable("the counter has reached its maximum value")),
        Err(ProposeError::NotLeader { .. }) => Err(IncrementRefused::NotLeader { leader: None }),
        Err(ProposeError::Unavailable { why }) => Err(unavailable(&why)),
        Err(ProposeError::Unknown { why }) => Err(IncrementRefused::Unknown { why }),
    }
}

fn incremented(written: Written) -> types::Incremented {
    types::Incremented {
        success: true,
        new_value: written.new_value,
        operation_id: written.operation_id,
        index: written.index,
        term: written.term.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{member, view};

    /// It would take a million keys to see it from outside.
    #[test]
    fn whose_key_finds_no_room_is_told_to_come_back() {
        let refused = told(Ok(Added::NoRoom));
        assert!(matches!(
            refused,
            Err(IncrementRefused::Unavailable {
                retry_after_s: NO_ROOM_RETRY_AFTER_S,
                ..
            })
        ));
    }

    #[test]
    fn clients_are_sent_to_a_leader_that_is_heard_and_to_no_dead_one() {
        let third = Token(3);
        let found = |health| {
            let peer = PeerStatus {
                health,
                age_ms: Some(5),
                beat: None,
            };
            let facts = StatusSnapshot {
                leader: Some(third),
                view: Some(view(vec![member(Token(1), 1), member(third, 1)])),
                peers: [(third, peer)].into(),
                ..StatusSnapshot::default()
            };
            let hint = heard_leader(&facts).map(|member| member.token.0);
            let shown = leader(&facts).map(|leader| leader.0);
            assert_eq!(hint, shown, "a refusal and /status say the same");
            hint
        };
        assert_eq!(found(Health::Alive), Some(3));
        assert_eq!(found(Health::Suspected), Some(3), "it may refute");
        assert_eq!(found(Health::Failed), None);
        let ours = StatusSnapshot {
            leader: Some(third),
            ..StatusSnapshot::default()
        };
        assert_eq!(leader(&ours), Some(third), "nobody hears himself");
    }
}
