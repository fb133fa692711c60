//! `GET /members`, `/members/<token>/verdict` and `/peers`: the members, their health and their evidence.

use super::prelude::*;
use crate::config::advertised;
use crate::http::node::{leader, peer_url};
use crate::http::request::truncate;
use crate::observe::status::PeerStatus;
use synod_api::errors::NO_MEMBER;
use synod_attest::{Check, Outcome};
use synod_election::Health;
use synod_wire::Member;
use synod_wire::message::Role;

/// The tag is weak, because the ages of heartbeats change on an idle node.
pub(super) async fn list(State(backend): State<Shared>) -> Response {
    let members = backend.members();
    let mut stable = members.clone();
    for member in &mut stable.members {
        member.last_heard_ms = None;
    }
    etag::json_weak(&members, &stable)
}

pub(super) async fn verdict(
    State(backend): State<Shared>,
    token: Result<Path<String>, PathRejection>,
) -> Result<Json<types::MemberVerdict>, Problem> {
    // A segment that is not text matches no token.
    let token = token.map_or_else(|_| String::new(), |Path(token)| token);
    let asked = token.parse().ok().map(Token);
    let found = asked.and_then(|token| backend.verdict(token));
    found.map(Json).ok_or_else(|| {
        let token = truncate(&token, 20);
        Problem::of(&NO_MEMBER).detail(format!(
            "No member has the token id {token:?}. GET /members lists the members."
        ))
    })
}

pub(super) async fn peers(State(backend): State<Shared>) -> Json<types::Peers> {
    Json(backend.peers())
}

impl NodeBackend {
    pub(super) fn member_list(&self) -> types::Members {
        let snapshot = self.status.read();
        let Some(view) = &snapshot.view else {
            return types::Members::default();
        };
        let applied = self.replica().map_or(0, |log| log.status().applied);
        let member = |m: &Member| {
            let peer = snapshot.peers.get(&m.token);
            let beat = peer.and_then(|peer| peer.beat.as_ref());
            let own = m.token == self.config.token;
            let (url, muted, applied, is_leader) = if own {
                let url = advertised::own(&self.config, snapshot.instance_id);
                (url, snapshot.muted, applied, snapshot.is_leading)
            } else {
                let url = peer_url(&snapshot, m.token, &self.config.gateways);
                let (muted, applied) = beat.map_or((false, 0), |it| (it.muted, it.applied.index));
                let leads = leader(&snapshot) == Some(m.token)
                    && beat.is_some_and(|beat| beat.role == Role::Leader);
                (url, muted, applied, leads)
            };
            types::Member {
                token_id: m.token.0,
                name: m.name.clone(),
                instance_id: hex::encode(m.instance_id.0),
                wallet_address: m.wallet.to_string(),
                incarnation: m.incarnation.0,
                seated: m.seated,
                state: state(own, peer).to_owned(),
                left: peer.is_some_and(|peer| peer.has_left),
                muted,
                applied,
                http: url.as_deref().map(advertised::short),
                endpoint: m.endpoint.clone(),
                last_heard_ms: peer.and_then(|peer| peer.age_ms),
                is_leader,
                evidence: self.evidence_of(m, &snapshot),
            }
        };
        let active = view.members.iter().filter(|m| m.active);
        let members: Vec<types::Member> = active.map(member).collect();
        types::Members {
            active_instances: members.iter().map(|m| m.instance_id.clone()).collect(),
            total_active: members.len() as u64,
            members,
        }
    }

    fn evidence_of(&self, member: &Member, snapshot: &StatusSnapshot) -> types::MemberEvidence {
        let contract = types::MemberEvidence {
            hash: member.evidence_hash.to_string(),
            registered_until: member.expires_at,
            ..types::MemberEvidence::default()
        };
        if member.token == self.config.token {
            return types::MemberEvidence {
                standing: "self".to_owned(),
                verdict: snapshot.attestation.clone(),
                ..contract
            };
        }
        let registered = self.registered.get();
        let shown = registered
            .and_then(|it| it.admissions.shown(member.token, unix_seconds()))
            .unwrap_or_default();
        types::MemberEvidence {
            standing: shown.standing.name().to_owned(),
            verdict: shown.verdict,
            until: shown.until,
            ..contract
        }
    }

    pub(super) fn member_verdict(&self, token: Token) -> Option<types::MemberVerdict> {
        let snapshot = self.status.read();
        let member = snapshot.view.as_ref()?.member(token)?;
        let checks = if token == self.config.token {
            let held = self.attester.get().and_then(|attester| attester.current());
            held.map(|held| held.verdict.checks().to_vec())
        } else {
            self.registered.get().map(|it| it.admissions.checks(token))
        };
        Some(types::MemberVerdict {
            token_id: token.0,
            evidence: self.evidence_of(member, &snapshot),
            checks: checks.iter().flatten().map(check).collect(),
        })
    }
}

fn state(own: bool, peer: Option<&PeerStatus>) -> &'static str {
    match peer {
        _ if own => "SELF",
        None => "UNKNOWN",
        Some(peer) if peer.age_ms.is_none() => "UNKNOWN",
        Some(peer) => match peer.health {
            Health::Alive => "ALIVE",
            Health::Suspected => "SUSPECTED",
            Health::Failed => "FAILED",
        },
    }
}

fn check(check: &Check) -> types::Check {
    let outcome = match check.outcome {
        Outcome::Passed => "passed",
        Outcome::Failed => "failed",
        Outcome::NotConfigured => "not_configured",
        Outcome::NotReached => "not_reached",
    };
    types::Check {
        part: check.part.to_owned(),
        name: check.name.to_owned(),
        expected: check.expected.clone(),
        found: check.found.clone(),
        outcome: outcome.to_owned(),
    }
}
