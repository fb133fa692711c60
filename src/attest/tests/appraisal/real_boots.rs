//! Boot measurements of real guests, signed again under the simulator's root. Their event logs, identities and image
//! proofs are appraised in full, and each broken link is refused.

use crate::own;
use crate::real;
use crate::vectors;

use crate::own::{NOW, SEED};
use crate::real::{F, G, H, I};
use dstack_simulator::hardware::{CollateralSpec, Hardware, QuoteForm, TdReport};
use serde_json::Value;
use synod_attest::{
    Check, Class, Endorsements, Evidence, Expected, Measured, Outcome, Policy, Reason, TrustRoots,
    Verdict, appraise, event_log,
};

const ASKED: [u8; 64] = [0x5a; 64];

/// What a test does to one thing.
type Change<T> = dyn Fn(&mut T);

/// A recorded boot on simulated hardware, and a policy that names what it measured.
#[derive(Clone)]
pub(crate) struct Boot {
    pub(crate) report: TdReport,
    pub(crate) log: String,
    compose: Option<String>,
    pub(crate) vm_config: Option<String>,
    pub(crate) policy: Policy,
}

pub(crate) fn boot(test: &str, file: &str) -> Option<Boot> {
    let guest = real::guest(test, file)?;
    let register = |at: usize| -> [u8; 48] { guest.quote[at..at + 48].try_into().unwrap() };
    let report = TdReport {
        mr_td: register(184),
        mr_config_id: register(232),
        rtmr: [376, 424, 472, 520].map(register),
        report_data: ASKED,
        ..TdReport::default()
    };
    let rtmr3 = event_log::replay_rtmr3(&guest.event_log).unwrap();
    let identity = rtmr3.identity().unwrap();
    let policy = Policy {
        compose_hashes: vec![identity.compose_hash],
        measurements: vec![Measured {
            mrtd: report.mr_td,
            rtmr0: None,
            rtmr1: report.rtmr[1],
            rtmr2: report.rtmr[2],
        }],
        app_ids: vec![identity.app_id],
        key_providers: vec![identity.key_provider],
        require_mr_config_id: report.mr_config_id != [0; 48],
        ..Policy::default()
    };
    Some(Boot {
        report,
        log: guest.event_log,
        compose: None,
        vm_config: guest.vm_config,
        policy,
    })
}

impl Boot {
    pub(crate) fn verdict(&self) -> Verdict {
        let hardware = Hardware::new(&SEED).unwrap();
        let spec = CollateralSpec::of_week(hardware.platform(), NOW);
        let collateral: Endorsements = own::endorsements(&hardware.collateral(&spec).unwrap());
        let quote = hardware.quote(QuoteForm::V4, &self.report);
        let evidence = Evidence {
            quote: &quote,
            event_log: &self.log,
            compose: self.compose.as_deref(),
            vm_config: self.vm_config.as_deref(),
            statement: None,
            key_chain: None,
        };
        let expected = Expected {
            report_data: Some(ASKED),
            nonce_time: Some(NOW),
            ..Expected::default()
        };
        let roots = TrustRoots::with_simulator(hardware.root_sha256());
        let policy = &self.policy;
        appraise(&evidence, Some(&collateral), &expected, policy, &roots, NOW)
    }

    pub(crate) fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut changed = self.clone();
        change(&mut changed);
        changed
    }

    pub(crate) fn passes(&self, what: &str) -> Vec<Check> {
        let verdict = self.verdict();
        assert_eq!(*verdict.class(), Class::Simulated, "{what}: {verdict}");
        verdict.checks().to_vec()
    }

    /// The comparison that refuses it.
    pub(crate) fn failed(&self, what: &str) -> Check {
        let verdict = self.verdict();
        let Class::Refused(Reason::Check(name)) = verdict.class() else {
            panic!("{what}: expected a failed comparison, found {verdict}");
        };
        let failed = |check: &&Check| check.name == *name && check.outcome == Outcome::Failed;
        verdict.checks().iter().find(failed).unwrap().clone()
    }

    pub(crate) fn lines(&self) -> Vec<Value> {
        serde_json::from_str(&self.log).unwrap()
    }
}

#[test]
fn four_real_boot_logs_replay_to_a_verdict() {
    let test = "four_real_boot_logs_replay_to_a_verdict";
    for file in [F, G, H, I] {
        let Some(boot) = boot(test, file) else {
            return;
        };
        let checks = boot.passes(file);
        for name in ["RTMR0", "RTMR1", "RTMR2", "RTMR3", "compose hash"] {
            let passed = |check: &Check| check.name == name && check.outcome == Outcome::Passed;
            assert!(checks.iter().any(passed), "{file}: {name}");
        }
        for register in 0..4 {
            let name = ["RTMR0", "RTMR1", "RTMR2", "RTMR3"][register];
            let other = boot.with(|it| {
                it.report.rtmr[register][0] ^= 1;
                it.policy.measurements[0].rtmr1 = it.report.rtmr[1];
                it.policy.measurements[0].rtmr2 = it.report.rtmr[2];
            });
            assert_eq!(other.failed(file).name, name, "{file}");
        }
    }
}

#[test]
fn removing_or_reordering_events_of_a_real_log_is_refused() {
    let test = "removing_or_reordering_events_of_a_real_log_is_refused";
    let Some(boot) = boot(test, H) else {
        return;
    };
    let lines = boot.lines();
    let judged = |lines: Vec<Value>| {
        let log = serde_json::to_string(&lines).unwrap();
        boot.with(|it| it.log = log).verdict()
    };
    assert!(judged(lines.clone()).is_admissible());
    for at in 0..lines.len() {
        let mut without = lines.clone();
        without.remove(at);
        assert!(!judged(without).is_admissible(), "without event {at}");
        let mut twice = lines.clone();
        twice.insert(at, lines[at].clone());
        assert!(!judged(twice).is_admissible(), "event {at} twice");
        let next = (at + 1..lines.len()).find(|it| lines[*it]["imr"] == lines[at]["imr"]);
        if let Some(next) = next.filter(|it| lines[*it]["digest"] != lines[at]["digest"]) {
            let mut swapped = lines.clone();
            swapped.swap(at, next);
            assert!(
                !judged(swapped).is_admissible(),
                "events {at} and {next} swapped"
            );
        }
    }
}

#[test]
fn reviewed_compose_file_must_match_the_measured_one() {
    let test = "reviewed_compose_file_must_match_the_measured_one";
    let text = |file| real::bytes(test, file).map(|text| String::from_utf8(text).unwrap());
    let (Some(i), Some(compose)) = (boot(test, I), text("dstack-i-rtmr3-app-compose.json")) else {
        return;
    };
    let shown = i.with(|it| it.compose = Some(compose.clone()));
    shown.passes("I with its compose text");
    let longer = shown.with(|it| it.compose.as_mut().unwrap().push('\n'));
    assert_eq!(longer.failed("a line feed more").name, "compose text");

    // dstack's public simulator shows a text that was never measured
    let compose = text("dstack-h-simulator-app-compose.json");
    let h = boot(test, H).unwrap().with(|it| it.compose = compose);
    let check = h.failed("H with the text that its simulator ships");
    assert_eq!(check.name, "compose text");
    assert!(check.expected.starts_with("c143116f") && check.found.starts_with("65b4e574"));
}

#[test]
fn a_stripped_boot_log_needs_pinned_values() {
    let test = "a_stripped_boot_log_needs_pinned_values";
    let Some(boot) = boot(test, G) else {
        return;
    };
    let mut stripped = boot.with(|it| {
        let mut lines = it.lines();
        lines.retain(|line| line["imr"] == 3);
        it.log = serde_json::to_string(&lines).unwrap();
    });
    assert_eq!(stripped.failed("RTMR0 is known to nobody").name, "RTMR0");
    stripped.policy.measurements[0].rtmr0 = Some(stripped.report.rtmr[0]);
    stripped.passes("all pinned");
    stripped.policy.measurements[0].rtmr0.as_mut().unwrap()[0] ^= 1;
    stripped.failed("another RTMR0 is pinned");
    // half a log is none
    let half = boot.with(|it| {
        let mut lines = it.lines();
        let first = lines.iter().position(|line| line["imr"] == 1).unwrap();
        lines.remove(first);
        it.log = serde_json::to_string(&lines).unwrap();
    });
    assert_eq!(half.failed("one event of RTMR1 is missing").name, "RTMR1");
}

/// G's boot judged by its image's hash alone.
fn by_image(test: &str) -> Option<Boot> {
    let mut boot = boot(test, G)?;
    let vm_config = vm_config(&boot);
    let hash = hex::decode(vectors::text(&vm_config, "os_image_hash")).unwrap();
    boot.policy.measurements.clear();
    boot.policy.os_image_hashes = vec![hash.try_into().unwrap()];
    Some(boot)
}

pub(crate) fn vm_config(boot: &Boot) -> Value {
    serde_json::from_str(boot.vm_config.as_ref().unwrap()).unwrap()
}

#[test]
fn an_image_is_proven_by_its_hash_alone() {
    let test = "an_image_is_proven_by_its_hash_alone";
    let Some(boot) = by_image(test) else {
        return;
    };
    boot.passes("the chain of G");
    // the two values that an application or a host can choose are no part of the chain
    let reported = vm_config(&boot);
    let event = boot
        .lines()
        .into_iter()
        .find(|line| line["event"] == "os-image-hash");
    assert_ne!(event.unwrap()["event_payload"], reported["os_image_hash"]);
    for policy in [vec![], vec![[0; 32]]] {
        let other = boot.with(|it| it.policy.os_image_hashes = policy);
        assert_eq!(other.failed("no image of ours").part, "image");
    }
    let neither = boot.with(|it| it.vm_config = None);
    assert_eq!(neither.failed("nothing shown").part, "image");
}

/// A part of the image's proof, in base64.
fn measured(config: &Value, name: &str) -> String {
    vectors::text(&config["tdx_measurement"], name).to_owned()
}

#[test]
fn each_broken_link_between_an_images_hash_and_its_registers_is_refused() {
    let test = "each_broken_link_between_an_images_hash_and_its_registers_is_refused";
    let Some(boot) = by_image(test) else {
        return;
    };
    let reported = |change: &Change<Value>| {
        boot.with(|it| {
            let mut config = vm_config(it);
            change(&mut config);
            it.vm_config = Some(config.to_string());
        })
    };
    reported(&|_| ()).passes("only written again");
    let broken: [(&str, &Change<Value>); 9] = [
        ("another image hash", &|it| {
            it["os_image_hash"] = "00".repeat(32).into()
        }),
        ("no image hash", &|it| {
            drop(it.as_object_mut().unwrap().remove("os_image_hash"))
        }),
        ("no measurement", &|it| {
            drop(it.as_object_mut().unwrap().remove("tdx_measurement"))
        }),
        ("no base64", &|it| {
            it["tdx_measurement"]["measurement"] = "%%%%".into()
        }),
        ("an empty checksum file", &|it| {
            it["tdx_measurement"]["checksum_file"] = "".into()
        }),
        ("an empty measurement", &|it| {
            it["tdx_measurement"]["measurement"] = "".into()
        }),
        ("a list of numbers", &|it| {
            it["tdx_measurement"] = vec![1, 2].into()
        }),
        ("another checksum file", &|it| {
            let changed = measured(it, "checksum_file").replacen("OGM5", "OGM4", 1);
            it["tdx_measurement"]["checksum_file"] = changed.into();
        }),
        ("another measurement", &|it| {
            let changed = measured(it, "measurement").replacen("o2d2", "o2d3", 1);
            it["tdx_measurement"]["measurement"] = changed.into();
        }),
    ];
    for (name, change) in broken {
        let check = reported(change).failed(name);
        assert_eq!(check.part, "image", "{name}: {check:?}");
    }
    // the last link: the registers of this guest are not those of the image, although its log replays to them
    let parts: [(&str, &Change<TdReport>); 3] = [
        ("MRTD", &|it| it.mr_td[0] ^= 1),
        ("RTMR1", &|it| it.rtmr[1][0] ^= 1),
        ("RTMR2", &|it| it.rtmr[2][0] ^= 1),
    ];
    for (name, change) in parts {
        let check = boot.with(|it| change(&mut it.report)).failed(name);
        assert_eq!(check.part, "image", "{name}: {check:?}");
        assert!(check.found.contains(name), "{name}: {check:?}");
    }
}
