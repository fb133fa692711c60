//! Evidence of a simulated dstack 0.6 host, checked by our verifier and compared with a real host's.

use crate::vectors;
use dstack_simulator::{
    DEVELOPMENT_COMPOSE, Guest, GuestEvidence, HostVersion, KeyProvider, Mrtd, Traits, World,
    WorldError, WorldSpec, hardware::Fault,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use synod_attest::{Endorsements, Evidence, Expected, Policy, Verdict, appraise, quote};

const SEED: [u8; 32] = [7; 32];
const NOW: u64 = 1_771_500_000;
const REPORT_DATA: [u8; 64] = [0x42; 64];

fn world(spec: WorldSpec) -> Arc<World> {
    Arc::new(World::build_on(HostVersion::V0_6, spec).unwrap())
}

fn with_compose(compose: Value) -> WorldSpec {
    WorldSpec::of_compose(SEED, compose.to_string()).unwrap()
}

fn evidence(world: &Arc<World>, mrtd: Mrtd) -> GuestEvidence {
    Guest::boot_with_mrtd(world.clone(), &[1; 32], Traits::default(), mrtd).evidence(&REPORT_DATA)
}

/// The verdict under a policy that names the image by its hash only.
fn verdict(world: &World, evidence: &GuestEvidence, collateral: &str) -> Verdict {
    let events = runtime_events(&evidence.event_log);
    let (_, provider) = events
        .iter()
        .find(|(name, _)| name == "key-provider")
        .unwrap();
    let policy = Policy {
        key_providers: vec![String::from_utf8(hex::decode(provider).unwrap()).unwrap()],
        insecure_simulator_root: Some(world.root_certificate_sha256()),
        compose_hashes: vec![world.compose_hash()],
        os_image_hashes: vec![world.os_image_hash()],
        app_ids: vec![world.app_id()],
        require_mr_config_id: true,
        ..Policy::default()
    };
    let shown = Evidence {
        quote: &evidence.quote,
        event_log: &evidence.event_log,
        compose: Some(&evidence.compose),
        vm_config: Some(&evidence.vm_config),
        statement: None,
        key_chain: None,
    };
    let expected = Expected {
        report_data: Some(REPORT_DATA),
        nonce_time: Some(NOW),
        ..Expected::default()
    };
    let collateral = Endorsements::parse(collateral).unwrap();
    let trust_roots = policy.trust_roots();
    appraise(
        &shown,
        Some(&collateral),
        &expected,
        &policy,
        &trust_roots,
        NOW,
    )
}

fn runtime_events(event_log: &str) -> Vec<(String, String)> {
    let log: Vec<Value> = serde_json::from_str(event_log).unwrap();
    let text = |event: &Value, field| vectors::text(event, field).to_owned();
    let runtime = log.iter().filter(|event| event["imr"] == 3);
    runtime
        .map(|event| (text(event, "event"), text(event, "event_payload")))
        .collect()
}

#[test]
fn one_image_hash_admits_guests_with_either_mrtd() {
    let world = world(WorldSpec::new(SEED));
    let [single, two] = [Mrtd::SinglePass, Mrtd::TwoPass].map(|mrtd| {
        let evidence = evidence(&world, mrtd);
        let verdict = verdict(&world, &evidence, &world.collateral(NOW));
        assert!(verdict.is_admissible(), "{mrtd}: {:#?}", verdict.checks());
        assert_eq!(evidence.quote[..2], [5, 0]);
        quote::parse(&evidence.quote).unwrap()
    });
    assert_ne!(single.mr_td, two.mr_td);
    assert_ne!(single.rtmr[0], two.rtmr[0]);
    assert_eq!(single.rtmr[1..], two.rtmr[1..]);
    assert_eq!(single.mr_config_id[0], 3);
}

#[test]
fn mrconfigid_verifies_with_and_without_each_optional_key() {
    for compose in [
        json!({"key_provider": "kms", "manifest_version": 2, "init_script": "true"}),
        json!({"key_provider": "kms", "manifest_version": "3"}),
        json!({"key_provider": "kms", "manifest_version": 3, "init_script": ["a", "b"]}),
        json!({"key_provider": "kms", "no_instance_id": true}),
        json!({"key_provider": "local"}),
        json!({"key_provider": "tpm"}),
        json!({"key_provider": "none"}),
    ] {
        let world = world(with_compose(compose.clone()));
        let evidence = evidence(&world, Mrtd::default());
        let verdict = verdict(&world, &evidence, &world.collateral(NOW));
        let mut checks = verdict.checks().iter();
        let check = checks.find(|check| check.name == "MRCONFIGID").unwrap();
        assert_eq!(check.outcome, synod_attest::Outcome::Passed, "{compose}");
    }
}

#[test]
fn init_scripts_are_measured_in_order_after_the_compose_hash() {
    let world = world(with_compose(json!({"init_script": ["a", "b"]})));
    let events = runtime_events(&evidence(&world, Mrtd::default()).event_log);
    let script = |text| ("init-script-hash".into(), hex::encode(Sha256::digest(text)));
    assert_eq!(events[3..5], [script("a"), script("b")]);
    assert_eq!(
        (&*events[2].0, &*events[5].0),
        ("compose-hash", "gpu-policy-hash")
    );

    for invalid in [
        json!({"init_script": ["1", "2", "3", "4", "5", "6"]}),
        json!({"init_script": 1}),
        json!({"manifest_version": "three"}),
    ] {
        let built = World::build_on(HostVersion::V0_6, with_compose(invalid.clone()));
        assert!(matches!(built, Err(WorldError::Compose(_))), "{invalid}");
    }
}

#[test]
fn events_and_vm_config_have_the_form_of_a_real_host() {
    let test = "events_and_vm_config_have_the_form_of_a_real_host";
    let Some(real) = vectors::json(test, "dstack-0.6/phala-0.6.1-mrconfig3-getquote.json") else {
        return;
    };
    let world = world(WorldSpec::new(SEED));
    let ours = evidence(&world, Mrtd::TwoPass);
    let (events, real_events) = (
        runtime_events(&ours.event_log),
        runtime_events(vectors::text(&real, "event_log")),
    );
    assert_eq!(events.len(), real_events.len());
    for ((name, payload), (real_name, real_payload)) in events.iter().zip(&real_events) {
        assert_eq!((name, payload.len()), (real_name, real_payload.len()));
        match name.as_str() {
            "os-image-hash" => assert_eq!(*payload, hex::encode(world.os_image_hash())),
            "app-id" | "compose-hash" | "instance-id" | "key-provider" => {}
            _ => assert_eq!(payload, real_payload, "{name}"),
        }
    }
    let keys = |config: &str| -> Vec<String> {
        let config: serde_json::Map<String, Value> = serde_json::from_str(config).unwrap();
        config.keys().cloned().collect()
    };
    assert_eq!(
        keys(&ours.vm_config),
        keys(vectors::text(&real, "vm_config"))
    );
}

#[test]
fn faults_are_refused_as_on_a_0_5_host() {
    for fault in Fault::ALL {
        let world = world(WorldSpec {
            fault: Some(fault),
            ..WorldSpec::new(SEED)
        });
        let evidence = evidence(&world, Mrtd::default());
        let verdict = verdict(&world, &evidence, &world.collateral(NOW));
        assert_eq!(
            verdict.is_admissible(),
            !fault.must_be_refused(),
            "{fault}: {verdict}"
        );
    }
}

#[test]
fn keys_and_ids_do_not_depend_on_the_host_version() {
    let old = Arc::new(World::new(&SEED, DEVELOPMENT_COMPOSE.to_owned(), None).unwrap());
    assert_eq!(
        (old.host_version(), old.key_provider()),
        (HostVersion::V0_5, KeyProvider::Kms)
    );
    let [old, new] = [old, world(WorldSpec::new(SEED))].map(|world| {
        let root = world.root_certificate_sha256();
        let guest = Guest::boot(world, &[1; 32], Traits::default());
        (
            root,
            guest.instance_id(),
            guest.key_chain("path", "purpose"),
        )
    });
    assert_eq!(old, new);
}

#[test]
fn a_tcb_update_demotes_the_platform_in_early_collateral_first() {
    let world = world(WorldSpec::new(SEED));
    let evidence = evidence(&world, Mrtd::default());
    let status = |collateral: String| {
        let verdict = verdict(&world, &evidence, &collateral);
        let platform = verdict.platform().unwrap();
        format!("{} {}", platform.tcb_status, platform.evaluation_number)
    };
    let statuses = || [world.collateral(NOW), world.early_collateral(NOW).to_json()].map(status);
    assert_eq!(world.early_collateral(NOW), world.signed_collateral(NOW));

    world.announce_tcb_update(1_770_000_000);
    assert_eq!(statuses(), ["UpToDate 20", "OutOfDate 21"]);
    let early: Value = serde_json::from_str(&world.early_collateral(NOW).tcb_info).unwrap();
    assert_eq!(early["tcbLevels"][0]["tcbDate"], "2026-02-02T02:40:00Z");
    assert_eq!(early["tcbLevels"][0]["tcbStatus"], "UpToDate");

    world.roll_out_tcb_update(NOW + 1);
    assert_eq!(statuses(), ["UpToDate 20", "OutOfDate 21"]);
    world.roll_out_tcb_update(NOW);
    assert_eq!(statuses(), ["OutOfDate 21", "OutOfDate 21"]);
    world.announce_tcb_update(u64::MAX);
    assert_eq!(statuses(), ["OutOfDate 21", "OutOfDate 22"]);
}
