//! What the contract can and cannot excuse, on whole simulated guests.

use dstack_simulator::hardware::Fault;
use dstack_simulator::{
    DEVELOPMENT_COMPOSE, Guest, GuestEvidence, HostVersion, Traits, World, WorldSpec,
};
use std::sync::Arc;
use synod_attest::contract::{Appraisal, Candidate, ContractRule, HashHistory, ListedHash, Ruling};
use synod_attest::{
    Class, Endorsements, Evidence, Expected, Outcome, Own, Policy, Reason, Verdict,
};

const NOW: u64 = 1_771_500_000;
const ASKED: [u8; 64] = [0x5a; 64];
const APP: [u8; 20] = [0xaa; 20];

struct Peer {
    world: Arc<World>,
    evidence: GuestEvidence,
}

fn boot(host: HostVersion, change: impl FnOnce(&mut WorldSpec)) -> Peer {
    let mut spec = WorldSpec::new([7; 32]);
    spec.app_id = Some(APP);
    change(&mut spec);
    let world = Arc::new(World::build_on(host, spec).unwrap());
    let evidence = Guest::boot(world.clone(), &[9; 32], Traits::default()).evidence(&ASKED);
    Peer { world, evidence }
}

fn upgrade(spec: &mut WorldSpec) {
    spec.compose = DEVELOPMENT_COMPOSE.replacen('{', "{\"features\":[],", 1);
}

impl Peer {
    fn evidence(&self) -> Evidence<'_> {
        Evidence {
            quote: &self.evidence.quote,
            event_log: &self.evidence.event_log,
            compose: Some(&self.evidence.compose),
            vm_config: Some(&self.evidence.vm_config),
            statement: None,
            key_chain: None,
        }
    }

    /// By the policy of a dstack 0.5 node that runs the development compose file.
    fn appraised(&self, change: impl FnOnce(&mut Policy)) -> Appraisal {
        let own = boot(HostVersion::V0_5, |_| ());
        let policy = Policy {
            insecure_simulator_root: Some(own.world.root_certificate_sha256()),
            same_as_own: true,
            ..Policy::default()
        };
        let mut policy = policy.with_own(&Own::of(&own.evidence()).unwrap());
        change(&mut policy);
        let expected = Expected {
            report_data: Some(ASKED),
            nonce_time: Some(NOW),
            ..Expected::default()
        };
        let collateral = Endorsements::parse(&self.world.collateral(NOW)).unwrap();
        let (evidence, roots) = (self.evidence(), policy.trust_roots());
        Appraisal::new(
            &evidence,
            Some(&collateral),
            &expected,
            &policy,
            &roots,
            NOW,
        )
    }
}

/// At block time 1,000 with a delay of 100 s.
fn ruled(candidate: &Candidate, listed: bool, events: impl FnOnce(&mut HashHistory)) -> Verdict {
    let mut history = HashHistory::new(ContractRule::new(100).unwrap(), 1_000, Some(0));
    events(&mut history);
    let allowed = listed
        .then_some(())
        .ok_or_else(|| "Device not allowed".to_owned());
    candidate.verdict(&Ruling::new(
        candidate.boot_info().software,
        allowed,
        &history,
    ))
}

fn refused(check: &'static str) -> Class {
    Class::Refused(Reason::Check(check))
}

#[test]
fn new_compose_hash_needs_the_contracts_approval_and_the_delay() {
    let peer = boot(HostVersion::V0_5, upgrade);
    let appraisal = peer.appraised(|_| ());
    assert_eq!(*appraisal.verdict.class(), refused("compose hash"));
    let candidate = appraisal.candidate.unwrap();
    let info = candidate.boot_info();
    assert_eq!((info.app_id, info.tcb_status.as_str()), (APP, "UpToDate"));
    assert_eq!(info.software.compose_hash, peer.world.compose_hash());
    assert_eq!(info.software.image_hash, Some(peer.world.os_image_hash()));
    let hash = ListedHash::Compose(peer.world.compose_hash());

    let admitted = ruled(&candidate, true, |it| it.added(hash, 900, 0));
    assert_eq!(*admitted.class(), Class::Simulated, "{admitted}");
    assert!(admitted.valid_until() > NOW);
    let checks = admitted.checks().iter().filter(|it| it.part == "contract");
    let checks: Vec<_> = checks.map(|it| (it.name, it.outcome)).collect();
    assert_eq!(
        checks,
        ["compose hash delay", "isAppAllowed"].map(|it| (it, Outcome::Passed))
    );
    assert!(ruled(&candidate, true, |_| ()).is_admissible());

    let unread = Ruling::unread(info.software, "timeout");
    for (verdict, check) in [
        (
            ruled(&candidate, true, |it| it.added(hash, 901, 0)),
            "compose hash delay",
        ),
        (
            ruled(&candidate, true, |it| it.removed(hash)),
            "compose hash delay",
        ),
        (candidate.verdict(&unread), "compose hash delay"),
        (ruled(&candidate, false, |_| ()), "isAppAllowed"),
    ] {
        assert_eq!(
            (verdict.class(), verdict.valid_until()),
            (&refused(check), 0)
        );
        assert!(verdict.decided_by().is_some());
    }
}

#[test]
fn a_new_image_counts_only_with_a_proof_and_after_its_own_delay() {
    let peer = boot(HostVersion::V0_6, |_| ());
    let candidate = peer.appraised(|_| ()).candidate.unwrap();
    let hash = ListedHash::Image(peer.world.os_image_hash());
    assert!(ruled(&candidate, true, |it| it.added(hash, 900, 0)).is_admissible());
    let early = ruled(&candidate, true, |it| it.added(hash, 901, 0));
    assert_eq!(*early.class(), refused("image hash delay"));

    let false_claim = boot(HostVersion::V0_6, |spec| spec.os_image_hash = Some([3; 32]));
    let other_firmware = boot(HostVersion::V0_6, |spec| {
        spec.fault = Some(Fault::OtherFirmware)
    });
    let no_proof = boot(HostVersion::V0_5, |spec| {
        spec.fault = Some(Fault::OtherFirmware)
    });
    for peer in [false_claim, other_firmware, no_proof] {
        let appraisal = peer.appraised(|_| ());
        assert!(appraisal.candidate.is_none() && appraisal.software.is_none());
        assert_eq!(
            *appraisal.other_fault.unwrap().class(),
            refused("firmware and image")
        );
    }
}

#[test]
fn the_app_and_the_key_provider_stay_pinned() {
    let other_app = boot(HostVersion::V0_5, |spec| {
        upgrade(spec);
        spec.app_id = Some([0xbb; 20]);
    });
    let other_kms = |policy: &mut Policy| policy.key_providers = vec!["{}".to_owned()];
    for (appraisal, check) in [
        (other_app.appraised(|_| ()), "app id"),
        (
            boot(HostVersion::V0_5, upgrade).appraised(other_kms),
            "key provider",
        ),
    ] {
        assert!(appraisal.candidate.is_none());
        assert_eq!(*appraisal.other_fault.unwrap().class(), refused(check));
    }
}

#[test]
fn evidence_with_a_fault_never_passes_as_the_allowed_compose_file() {
    let allowed = boot(HostVersion::V0_5, upgrade).world.compose_hash();
    for fault in Fault::ALL.into_iter().filter(|it| it.must_be_refused()) {
        let peer = boot(HostVersion::V0_5, |spec| {
            upgrade(spec);
            spec.fault = Some(fault);
        });
        // A guest that really booted another compose file is a candidate under that file's hash.
        let candidate = peer.appraised(|_| ()).candidate;
        let asked = candidate.map(|it| it.boot_info().software.compose_hash);
        assert_ne!(asked, Some(allowed), "{fault}");
    }
}

#[test]
fn ruling_applies_only_to_its_own_software() {
    let candidate = |peer: Peer| peer.appraised(|_| ()).candidate.unwrap();
    let [one, other] = [
        boot(HostVersion::V0_5, upgrade),
        boot(HostVersion::V0_6, |_| ()),
    ]
    .map(candidate);
    let history = HashHistory::new(ContractRule::new(0).unwrap(), 1, Some(0));
    let ruling = Ruling::new(one.boot_info().software, Ok(()), &history);
    assert!(one.verdict(&ruling).is_admissible());
    assert!(!other.verdict(&ruling).is_admissible());
}

#[test]
fn new_firmware_on_google_cloud_is_allowed_only_by_the_hash_of_its_measurements() {
    let on_google = |change: fn(&mut WorldSpec)| {
        let mut peer = boot(HostVersion::V0_5, change);
        peer.evidence.vm_config = r#"{"gcp_measurement":{}}"#.to_owned();
        peer
    };
    let hash_of = |peer: &Peer| Own::of(&peer.evidence()).unwrap().measured.hash();
    let (old, new) = (
        on_google(upgrade),
        on_google(|spec| spec.fault = Some(Fault::OtherFirmware)),
    );
    let candidate = new.appraised(|_| ()).candidate.unwrap();
    assert_eq!(
        candidate.boot_info().software.image_hash,
        Some(hash_of(&new))
    );
    for (is_listed, added_at, passes) in
        [(true, 900, true), (true, 901, false), (false, 900, false)]
    {
        let verdict = ruled(&candidate, is_listed, |it| {
            it.added(ListedHash::Image(hash_of(&new)), added_at, 0)
        });
        assert_eq!(verdict.is_admissible(), passes, "{verdict}");
    }
    for (hash, passes) in [
        (hash_of(&new), true),
        (hash_of(&old), false),
        (new.world.os_image_hash(), false),
    ] {
        let verdict = new.appraised(|it| it.os_image_hashes = vec![hash]).verdict;
        assert_eq!(verdict.is_admissible(), passes, "{verdict}");
    }
    // An upgrade on unchanged firmware needs only the image hash that the KMS knows.
    assert_eq!(
        old.appraised(|_| ()).software.unwrap().image_hash,
        Some(old.world.os_image_hash())
    );
}

#[test]
fn a_kms_matches_in_any_spelling() {
    let peer = boot(HostVersion::V0_5, |_| ());
    let id = hex::encode(peer.world.kms_root_public_key_info().unwrap());
    for (entry, passes) in [
        (id.clone(), true),
        (format!(" 0x{id}\n").to_uppercase(), true),
        (format!(r#"{{ "id": "0x{id}", "name": "KMS" }}"#), true),
        (format!(r#"{{"name":"tpm","id":"{id}"}}"#), false),
        (format!("{id}00"), false),
        ("kms".to_owned(), false),
        (String::new(), false),
    ] {
        let verdict = peer
            .appraised(|it| it.key_providers = vec![entry.clone()])
            .verdict;
        assert_eq!(verdict.is_admissible(), passes, "{entry}");
    }
}
