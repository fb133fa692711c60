//! Checks that the report data binds the quote to the expected member and to a fresh nonce.
//!
//! A statement counts only if the report data proves it. A field that the verifier expects and the evidence lacks
//! fails. A field that it does not expect is shown as not configured. Only the age must be known or waived.

use crate::checks::{Checklist, Line, Trust};
use crate::date::utc;
use crate::parse::Statement;
use crate::parse::report_data::{self, Binding, Nonce};
use crate::policy::{Expected, Policy};

const PART: &str = "binding";
const INSTANCE: &str = "instance id of the statement";
/// How far the clock of the chain or of the nonce's sender may be ahead.
const AHEAD_MAX_S: u64 = 60;

/// Returns whether the statement is proven.
pub(crate) fn verify(
    checks: &mut Checklist,
    trust: Trust,
    found: &[u8; 64],
    statement: Option<&Statement>,
    expected: &Expected,
    policy: &Policy,
    now: u64,
) -> Trust {
    let bound = check_report_data(checks, trust, found, statement, expected);
    fields(checks, bound, statement, expected);
    freshness(checks, bound, expected, policy, now);
    bound
}

/// Compares all 64 bytes. An unbound quote has zeros, so zeros never pass, even if they are expected.
fn check_report_data(
    checks: &mut Checklist,
    trust: Trust,
    found: &[u8; 64],
    statement: Option<&Statement>,
    expected: &Expected,
) -> Trust {
    let shown = hex::encode(found);
    let stated = statement.map(|s| report_data::bind(&s.binding, &s.nonce));
    let Some(first) = stated.or(expected.report_data) else {
        let wanted = "report data supplied by the verifier, or a node's statement";
        let line = Line::new(
            PART,
            "report data",
            wanted,
            format!("neither; the quote has {shown}"),
        );
        checks.record(trust, line, false);
        return Trust::Unproven;
    };
    let wanted = if first == [0; 64] {
        "report data that is not all zeros".to_owned()
    } else {
        hex::encode(first)
    };
    let line = Line::new(PART, "report data", wanted, &shown);
    let holds = constant_time_eq(&first, found) && *found != [0; 64];
    checks.record(trust, line, holds);
    let mut bound = trust.and(holds);
    if let Some(asked) = stated.and(expected.report_data) {
        let name = "report data that were asked for";
        let line = Line::new(PART, name, hex::encode(asked), &shown);
        let holds = constant_time_eq(&asked, found);
        checks.record(trust, line, holds);
        bound = bound.and(holds);
    }
    bound
}

/// Both values are public, but an early exit would still reveal how many bytes match.
fn constant_time_eq(a: &[u8; 64], b: &[u8; 64]) -> bool {
    a.iter().zip(b).fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

/// Without a statement, every expected field fails except the instance id, which the event log also has.
fn fields(
    checks: &mut Checklist,
    bound: Trust,
    statement: Option<&Statement>,
    expected: &Expected,
) {
    let stated = statement.map(|s| &s.binding);
    let text = |field: fn(&Binding) -> String| stated.map(field);
    let lines = [
        (
            "chain id",
            expected.chain_id.map(|id| id.to_string()),
            text(|b| b.chain_id.to_string()),
        ),
        (
            "contract",
            expected.contract.map(address),
            text(|b| address(b.contract)),
        ),
        (
            "token",
            expected.token.map(|token| token.to_string()),
            text(|b| b.token.to_string()),
        ),
        (
            INSTANCE,
            expected.instance_id.map(hex::encode),
            text(|b| hex::encode(b.instance_id)),
        ),
        (
            "wallet",
            expected.wallet.map(address),
            text(|b| address(b.wallet)),
        ),
        (
            "session key",
            expected.session_public.map(hex::encode),
            text(|b| hex::encode(b.session_public)),
        ),
        (
            "TLS key",
            expected.tls_spki.map(hex::encode),
            text(|b| hex::encode(b.tls_spki)),
        ),
        (
            "nonce",
            expected.nonce.map(describe),
            statement.map(|s| describe(s.nonce)),
        ),
    ];
    for (name, wanted, found) in lines {
        match (wanted, found) {
            (Some(wanted), Some(found)) => {
                checks.equal(bound, Line::new(PART, name, wanted, found));
            }
            (None, Some(found)) => checks.unset(Line::new(PART, name, "nothing", found)),
            (Some(wanted), None) if name != INSTANCE => {
                let line = Line::new(PART, name, wanted, "no statement in the evidence");
                checks.record(Trust::Proven, line, false);
            }
            (_, None) => {}
        }
    }
}

fn freshness(checks: &mut Checklist, bound: Trust, expected: &Expected, policy: &Policy, now: u64) {
    let age = policy.max_age_s;
    let today = utc(now);
    let line = |expected: String, found: String| Line::new(PART, "freshness", expected, found);
    match expected.nonce_time {
        None if policy.any_age => checks.unset(line("nothing".into(), "unknown age".into())),
        None => {
            let wanted = format!("a nonce at most {age} s old at {today}");
            checks.record(bound, line(wanted, "unknown age".into()), false);
        }
        Some(time) => {
            let wanted = format!("at most {age} s before and {AHEAD_MAX_S} s after {today}");
            let young = time.saturating_add(age) >= now;
            let begun = time <= now.saturating_add(AHEAD_MAX_S);
            checks.record(bound, line(wanted, utc(time)), young && begun);
        }
    }
    match expected.registered_until {
        None => checks.unset(Line::new(PART, "registration", "nothing", "unknown expiry")),
        Some(until) => {
            let wanted = format!("expiry after {today}");
            let line = Line::new(PART, "registration", wanted, utc(until));
            checks.record(Trust::Proven, line, until > now);
        }
    }
}

fn address(bytes: [u8; 20]) -> String {
    format!("0x{}", hex::encode(bytes))
}

fn describe(nonce: Nonce) -> String {
    match nonce {
        Nonce::Block { number, hash } => format!("block {number}, hash {}", hex::encode(hash)),
        Nonce::Challenge(value) => format!("challenge {}", hex::encode(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::{Outcome, Reason};

    const NOW: u64 = 1_000_000;
    const STATEMENT: Statement = Statement {
        binding: Binding {
            chain_id: 31337,
            contract: [1; 20],
            token: 7,
            instance_id: [2; 20],
            wallet: [3; 20],
            session_public: [4; 33],
            tls_spki: [5; 32],
        },
        nonce: Nonce::Challenge([6; 32]),
    };

    fn all() -> Expected {
        Expected {
            report_data: None,
            chain_id: Some(31337),
            contract: Some([1; 20]),
            token: Some(7),
            instance_id: Some([2; 20]),
            wallet: Some([3; 20]),
            session_public: Some([4; 33]),
            tls_spki: Some([5; 32]),
            nonce: Some(Nonce::Challenge([6; 32])),
            nonce_time: Some(NOW),
            registered_until: Some(NOW + 1),
        }
    }

    fn bound() -> [u8; 64] {
        report_data::bind(&STATEMENT.binding, &STATEMENT.nonce)
    }

    fn check(found: [u8; 64], statement: Option<&Statement>, expected: &Expected) -> Checklist {
        let mut checks = Checklist::default();
        let policy = Policy {
            max_age_s: 100,
            ..Policy::default()
        };
        let trust = Trust::Proven;
        verify(
            &mut checks,
            trust,
            &found,
            statement,
            expected,
            &policy,
            NOW,
        );
        checks
    }

    fn reason(change: impl FnOnce(&mut Expected)) -> Option<Reason> {
        let mut expected = all();
        change(&mut expected);
        check(bound(), Some(&STATEMENT), &expected).reason
    }

    #[test]
    fn matching_statement_passes_every_check() {
        let checks = check(bound(), Some(&STATEMENT), &all());
        assert_eq!(checks.reason, None);
        assert_eq!(checks.list.len(), 11);
        let passed = |check: &crate::Check| check.outcome == Outcome::Passed;
        assert!(checks.list.iter().all(passed));
    }

    #[test]
    fn each_mismatched_field_fails_its_own_check() {
        let failed = |name| Some(Reason::Check(name));
        assert_eq!(reason(|e| e.chain_id = Some(1)), failed("chain id"));
        assert_eq!(reason(|e| e.contract = Some([9; 20])), failed("contract"));
        assert_eq!(reason(|e| e.token = Some(8)), failed("token"));
        assert_eq!(
            reason(|e| e.instance_id = Some([9; 20])),
            failed("instance id of the statement")
        );
        assert_eq!(reason(|e| e.wallet = Some([9; 20])), failed("wallet"));
        assert_eq!(
            reason(|e| e.session_public = Some([9; 33])),
            failed("session key")
        );
        assert_eq!(reason(|e| e.tls_spki = Some([9; 32])), failed("TLS key"));
        let block = Nonce::Block {
            number: 1,
            hash: [6; 32],
        };
        assert_eq!(reason(|e| e.nonce = Some(block)), failed("nonce"));
        assert_eq!(
            reason(|e| e.report_data = Some([9; 64])),
            failed("report data that were asked for")
        );
    }

    #[test]
    fn quote_age_and_registration_expiry_are_exact_to_the_second() {
        for (time, fresh) in [
            (NOW - 100, true),
            (NOW - 101, false),
            (NOW + 60, true),
            (NOW + 61, false),
        ] {
            let expected = (!fresh).then_some(Reason::Check("freshness"));
            assert_eq!(reason(|e| e.nonce_time = Some(time)), expected, "{time}");
        }
        let unknown = Some(Reason::Check("freshness"));
        assert_eq!(reason(|e| e.nonce_time = None), unknown, "nobody knows");
        let ended = Some(Reason::Check("registration"));
        assert_eq!(reason(|e| e.registered_until = Some(NOW)), ended);
    }

    #[test]
    fn waived_age_check_is_shown_as_not_configured() {
        let mut checks = Checklist::default();
        let policy = Policy {
            any_age: true,
            ..Policy::default()
        };
        let expected = Expected {
            nonce_time: None,
            ..all()
        };
        freshness(&mut checks, Trust::Proven, &expected, &policy, NOW);
        assert_eq!(checks.reason, None);
        let [age, _] = &checks.list[..] else {
            panic!("{:?}", checks.list)
        };
        assert_eq!(age.outcome, Outcome::NotConfigured);
        assert_eq!(age.found, "unknown age");
        // what is known is judged all the same
        let old = Expected {
            nonce_time: Some(0),
            ..all()
        };
        freshness(&mut checks, Trust::Proven, &old, &policy, NOW);
        assert_eq!(checks.reason, Some(Reason::Check("freshness")));
    }

    #[test]
    fn statement_is_not_trusted_if_the_report_data_differs() {
        let mut other = bound();
        other[63] ^= 1;
        let checks = check(other, Some(&STATEMENT), &all());
        assert_eq!(checks.reason, Some(Reason::Check("report data")));
        let wallet = checks.list.iter().find(|check| check.name == "wallet");
        assert_eq!(wallet.unwrap().outcome, Outcome::NotReached);
    }

    #[test]
    fn zero_or_unchecked_report_data_is_rejected() {
        let asked = |report_data| Expected {
            report_data,
            nonce_time: Some(NOW),
            ..Expected::default()
        };
        let refused = Some(Reason::Check("report data"));
        assert_eq!(check([0; 64], None, &asked(Some([0; 64]))).reason, refused);
        assert_eq!(check([7; 64], None, &asked(None)).reason, refused);
        assert_eq!(check([7; 64], None, &asked(Some([7; 64]))).reason, None);
        let contract = Expected {
            contract: Some([1; 20]),
            ..asked(Some([7; 64]))
        };
        assert_eq!(
            check([7; 64], None, &contract).reason,
            Some(Reason::Check("contract"))
        );
    }
}
