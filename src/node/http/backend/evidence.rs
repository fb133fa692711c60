//! What members' evidence is worth to this node, as the API shows it.

use super::NodeBackend;
use crate::clock::wall_seconds;
use crate::http::TradeRefused;
use crate::observe::status::StatusSnapshot;
use synod_api::types;
use synod_attest::{Check, Outcome};
use synod_wire::{Member, Token};

impl NodeBackend {
    pub(super) fn evidence_of(
        &self,
        member: &Member,
        facts: &StatusSnapshot,
    ) -> types::MemberEvidence {
        let contract = types::MemberEvidence {
            hash: member.evidence_hash.to_string(),
            registered_until: member.expires_at,
            ..types::MemberEvidence::default()
        };
        if member.token == self.config.token {
            return types::MemberEvidence {
                standing: "self".to_owned(),
                verdict: facts.attestation.clone(),
                ..contract
            };
        }
        let late = self.late.get();
        let shown = late
            .and_then(|late| late.admissions.shown(member.token, wall_seconds() as u64))
            .unwrap_or_default();
        types::MemberEvidence {
            standing: shown.standing.name().to_owned(),
            verdict: shown.verdict,
            until: shown.until,
            ..contract
        }
    }

    /// The same with everything that it stands on.
    pub(super) fn opened(&self, token: Token) -> Option<types::MemberVerdict> {
        let facts = self.board.read();
        let member = facts.view.as_ref()?.member(token)?;
        let checks = if token == self.config.token {
            let held = self.attester.get().and_then(|attester| attester.current());
            held.map(|held| held.verdict.checks().to_vec())
        } else {
            self.late.get().map(|late| late.admissions.checks(token))
        };
        Some(types::MemberVerdict {
            token_id: token.0,
            evidence: self.evidence_of(member, &facts),
            checks: checks.iter().flatten().map(check).collect(),
        })
    }

    /// Nobody trades with a member whose evidence does not hold: its answer would not be read.
    pub(super) fn kept_out(
        &self,
        wish: &types::TradeWish,
        facts: &StatusSnapshot,
    ) -> Option<TradeRefused> {
        let with = Token(wish.with);
        let member = facts.view.as_ref()?.member(with)?;
        let admissions = &self.late.get()?.admissions;
        let now = wall_seconds() as u64;
        if admissions.admits(with, member.incarnation, now) {
            return None;
        }
        let verdict = admissions.shown(with, now).unwrap_or_default().verdict;
        let why = format!("node {with} is not admitted by this node: {verdict}");
        Some(TradeRefused::Barred { why })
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
