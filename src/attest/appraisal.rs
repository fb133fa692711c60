//! The one way from evidence to a verdict.
//!
//! | part | names of its checks |
//! |---|---|
//! | `quote` | framing, published quote, root certificate |
//! | `platform` | collateral (only if it is missing or too long), signatures, root key, TCB status, advisories, evaluation number, PPID, flags of the PCK certificate, XFAM, TD attributes, signer of the TDX module |
//! | `binding` | report data, report data that were asked for, chain id, contract, token, instance id of the statement, wallet, session key, TLS key, nonce, freshness, registration |
//! | `image` | firmware and image |
//! | `guest` | RTMR3, RTMR0, RTMR1, RTMR2, event log, compose text, compose hash, MRCONFIGID, app id, instance id, key provider |
//! | `keys` | key purpose, wallet's key, key chain |
//!
//! Rule: sizes first, then the parts in this order; the first failure is the reason, and what can be compared after it is
//! compared all the same. Evidence whose age nobody knows is refused, unless the policy waives its age, and of its verdict
//! nobody can say how long it counts. Only the class of the anchor tells `Verified` from `Simulated`, here and nowhere else.

use crate::anchor::{AnchorClass, Anchors};
use crate::bench::{Bench, Ground, Line};
use crate::endorsements::Endorsements;
use crate::event_log::{self, LOG_MAX};
use crate::guest::COMPOSE_MAX;
use crate::image::VM_CONFIG_MAX;
use crate::platform::Standing;
use crate::policy::{Measured, Own, Policy};
use crate::quote::{self, QUOTE_MAX};
use crate::verdict::{Age, Class, Evidence, Expected, Reason, Verdict};
use crate::{binding, guest, image, keys, platform, tcb};
use sha2::{Digest, Sha256};

/// Judges evidence at `now` (unix seconds). `endorsements` = `None` is a refusal that names the FMSPC.
pub fn appraise(
    evidence: &Evidence<'_>,
    endorsements: Option<&Endorsements>,
    expected: &Expected,
    policy: &Policy,
    anchors: &Anchors,
    now: u64,
) -> Verdict {
    let mut bench = Bench::default();
    let quote = if sizes(&mut bench, evidence) {
        platform::framing(&mut bench, evidence.quote)
    } else {
        None
    };
    let Some(quote) = quote else {
        return conclude(bench, None, expected, policy, now);
    };
    platform::published(&mut bench, &quote);
    let standing = platform::judge(
        &mut bench,
        evidence.quote,
        &quote,
        endorsements,
        policy,
        anchors,
        now,
    );
    let (ground, td) = (standing.ground, &standing.td);
    let bound = binding::judge(
        &mut bench,
        ground,
        &td.report_data,
        evidence.statement,
        expected,
        policy,
        now,
    );
    let pinned = image::judge(&mut bench, ground, td, evidence, policy);
    let guest = guest::judge(&mut bench, ground, td, pinned, evidence, expected, policy);
    keys::judge(&mut bench, bound, guest.as_ref(), evidence, policy);
    conclude(bench, Some(standing), expected, policy, now)
}

/// Nothing that is larger than anything real is looked into.
fn sizes(bench: &mut Bench, evidence: &Evidence<'_>) -> bool {
    let length = |text: Option<&str>| text.map_or(0, str::len);
    let parts = [
        ("size of the quote", evidence.quote.len(), QUOTE_MAX),
        ("size of the event log", evidence.event_log.len(), LOG_MAX),
        (
            "size of the compose text",
            length(evidence.compose),
            COMPOSE_MAX,
        ),
        (
            "size of vm_config",
            length(evidence.vm_config),
            VM_CONFIG_MAX,
        ),
    ];
    let mut fit = true;
    for (name, found, max) in parts {
        if found > max {
            let (expected, found) = (format!("at most {max} bytes"), format!("{found} bytes"));
            let line = Line::new("quote", name, expected, found);
            fit = bench.judge(Ground::Proven, line, false);
        }
    }
    fit
}

fn conclude(
    bench: Bench,
    standing: Option<Standing>,
    expected: &Expected,
    policy: &Policy,
    now: u64,
) -> Verdict {
    let Bench { checks, reason } = bench;
    let (class, platform, tcb) =
        standing.map_or((None, None, None), |it| (it.class, it.platform, it.tcb));
    let grace_end = tcb.and_then(|it| tcb::grace_end(&it.outdated, policy.out_of_date_grace_s));
    let class = match (reason, class) {
        (Some(reason), _) => Class::Refused(reason),
        (None, None) => Class::Refused(Reason::UnknownRoot),
        (None, Some(AnchorClass::Hardware)) => Class::Verified,
        (None, Some(AnchorClass::Simulator)) => Class::Simulated,
    };
    let valid_until = match (&class, &platform, expected.nonce_time) {
        (Class::Refused(_), _, _) | (_, None, _) | (_, _, None) => 0,
        (Class::Verified | Class::Simulated, Some(platform), Some(time)) => platform
            .collateral_until
            .min(grace_end.unwrap_or(u64::MAX))
            .min(expected.registered_until.unwrap_or(u64::MAX))
            .min(now.saturating_add(policy.verdict_lifetime_s))
            .min(time.saturating_add(policy.max_age_s)),
    };
    let age = match expected.nonce_time {
        Some(_) => Age::Known,
        None => Age::Unknown,
    };
    Verdict::new(class, checks, platform, valid_until, age)
}

impl Own {
    /// What evidence says of itself, believed as it stands: for a node that reads its own. Its log has to replay to its
    /// quote and its compose text to be the measured one, or it is no description of anything.
    pub fn of(evidence: &Evidence<'_>) -> Result<Self, Reason> {
        let quote = quote::parse(evidence.quote)?;
        let [_, rtmr1, rtmr2, rtmr3] = quote.rtmr;
        let replayed = event_log::replay_rtmr3(evidence.event_log)?;
        if replayed.digest != rtmr3 {
            return Err(Reason::Check("RTMR3"));
        }
        let identity = replayed.identity()?;
        let is_shown = |text: &str| {
            text.len() <= COMPOSE_MAX
                && <[u8; 32]>::from(Sha256::digest(text)) == identity.compose_hash
        };
        if !evidence.compose.is_none_or(is_shown) {
            return Err(Reason::Check("compose text"));
        }
        Ok(Self {
            compose_hash: identity.compose_hash,
            app_id: identity.app_id,
            key_provider: identity.key_provider,
            measured: Measured {
                mrtd: quote.mr_td,
                rtmr0: None,
                rtmr1,
                rtmr2,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_log::LogRefused;

    struct Shown {
        quote: Vec<u8>,
        log: String,
        compose: String,
    }

    impl Shown {
        fn evidence(&self) -> Evidence<'_> {
            Evidence {
                quote: &self.quote,
                event_log: &self.log,
                compose: Some(&self.compose),
                vm_config: None,
                statement: None,
                key_chain: None,
            }
        }
    }

    fn shown() -> Shown {
        let file: serde_json::Value =
            serde_json::from_str(include_str!("testdata/simulated.json")).unwrap();
        let text = |name: &str| file[name].as_str().unwrap().to_owned();
        Shown {
            quote: hex::decode(text("quote")).unwrap(),
            log: text("event_log"),
            compose: text("app_compose"),
        }
    }

    #[test]
    fn ones_own_evidence_describes_oneself_if_it_is_of_one_piece() {
        let good = shown();
        let own = Own::of(&good.evidence()).unwrap();
        let hash: [u8; 32] = Sha256::digest(&good.compose).into();
        assert_eq!(own.compose_hash, hash);
        assert_eq!(own.measured.rtmr0, None);

        let mut other = shown();
        other.quote[530] ^= 1;
        let refused = Own::of(&other.evidence());
        assert_eq!(refused, Err(Reason::Check("RTMR3")));
        let mut other = shown();
        other.compose.push(' ');
        let refused = Own::of(&other.evidence());
        assert_eq!(refused, Err(Reason::Check("compose text")));
        let mut other = shown();
        other.log.clear();
        let refused = Own::of(&other.evidence());
        assert!(matches!(
            refused,
            Err(Reason::Log(LogRefused::Shape { .. }))
        ));
    }

    #[test]
    fn what_is_larger_than_anything_real_is_not_looked_into() {
        let long = "x".repeat(10 * 1024 * 1024);
        /// What is made long, and the name under which it is refused.
        type Change = (fn(&mut Evidence<'_>, &'static str), &'static str);
        let changes: [Change; 4] = [
            (|e, text| e.quote = text.as_bytes(), "size of the quote"),
            (|e, text| e.event_log = text, "size of the event log"),
            (|e, text| e.compose = Some(text), "size of the compose text"),
            (|e, text| e.vm_config = Some(text), "size of vm_config"),
        ];
        let long: &'static str = Box::leak(long.into_boxed_str());
        for (change, name) in changes {
            let good = shown();
            let mut evidence = good.evidence();
            change(&mut evidence, long);
            let (expected, policy) = (Expected::default(), Policy::default());
            let verdict = appraise(&evidence, None, &expected, &policy, &policy.anchors(), 1);
            let refused =
                matches!(verdict.class(), Class::Refused(Reason::Check(found)) if *found == name);
            assert!(refused, "{name}: {verdict}");
            assert_eq!(verdict.checks().len(), 1);
        }
    }

    #[test]
    fn without_collateral_the_family_of_the_processor_is_named() {
        let good = shown();
        let root = quote::parse(&good.quote).unwrap().root_hash();
        let policy = Policy {
            insecure_simulator_root: Some(root),
            ..Policy::default()
        };
        let (expected, anchors) = (Expected::default(), policy.anchors());
        let verdict = appraise(&good.evidence(), None, &expected, &policy, &anchors, 1);
        let named = matches!(verdict.class(), Class::Refused(Reason::NoEndorsements { fmspc, .. })
            if fmspc.starts_with("ff5349"));
        assert!(named, "{verdict}");
        let production = Anchors::production();
        let verdict = appraise(&good.evidence(), None, &expected, &policy, &production, 1);
        let refused = &Class::Refused(Reason::SimulatorNotAllowed);
        assert_eq!(verdict.class(), refused);
    }
}
