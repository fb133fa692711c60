//! `/members`: whom the contract lists, with what this node hears and admits of each.

use super::NodeBackend;
use super::describe::state;
use super::increment::{leader, peer_url};
use crate::config::advertised;
use synod_api::types;
use synod_wire::message::Role;

impl NodeBackend {
    pub(super) fn listed(&self) -> types::Members {
        let facts = self.board.read();
        let Some(view) = &facts.view else {
            return types::Members::default();
        };
        let applied = self.late.get().map_or(0, |late| late.engine.view().applied);
        let member = |m: &synod_wire::Member| {
            let peer = facts.peers.get(&m.token);
            let beat = peer.and_then(|peer| peer.beat.as_ref());
            let own = m.token == self.config.token;
            let url = match own {
                true => advertised::own(&self.config, facts.instance_id),
                false => peer_url(&facts, m.token, &self.config.gateways),
            };
            types::Member {
                token_id: m.token.0,
                name: m.name.clone(),
                instance_id: hex::encode(m.instance_id.0),
                wallet_address: m.wallet.to_string(),
                incarnation: m.incarnation.0,
                seated: m.seated,
                state: state(own, peer).to_owned(),
                muted: if own {
                    facts.muted
                } else {
                    beat.is_some_and(|beat| beat.muted)
                },
                applied: if own {
                    applied
                } else {
                    beat.map_or(0, |beat| beat.applied.index)
                },
                http: url.as_deref().map(advertised::short),
                endpoint: m.endpoint.clone(),
                last_heard_ms: peer.and_then(|peer| peer.age_ms),
                is_leader: if own {
                    facts.in_office
                } else {
                    leader(&facts) == Some(m.token)
                        && beat.is_some_and(|beat| beat.role == Role::Leader)
                },
                evidence: self.evidence_of(m, &facts),
            }
        };
        let members: Vec<types::Member> = view
            .members
            .iter()
            .filter(|m| m.active)
            .map(member)
            .collect();
        types::Members {
            active_instances: members.iter().map(|m| m.instance_id.clone()).collect(),
            total_active: members.len() as u64,
            members,
        }
    }
}
