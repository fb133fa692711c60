//! Checks the simulator's evidence with a verifier that shares no code with it.

use dstack_simulator::{
    Guest, GuestEvidence, Traits, World, WorldSpec, hardware::Fault, instance_seed,
};
use std::sync::Arc;
use synod_attest::{
    Class, Endorsements, Evidence, Expected, Own, Policy, Reason, Verdict, appraise,
};

const SEED: [u8; 32] = [7; 32];
const NOW: u64 = 1_771_500_000;

/// The verdict under a policy that allows a fault-free guest's measurements. It trusts the world's root if `root`.
fn verdict(evidence: &GuestEvidence, world: &World, root: bool) -> Verdict {
    let shown = Evidence {
        quote: &evidence.quote,
        event_log: &evidence.event_log,
        compose: Some(&evidence.compose),
        vm_config: Some(&evidence.vm_config),
        statement: None,
        key_chain: None,
    };
    let (_, own) = world_with(None);
    let own = Own::of(&Evidence {
        quote: &own.quote,
        event_log: &own.event_log,
        compose: Some(&own.compose),
        vm_config: Some(&own.vm_config),
        ..shown
    });
    let policy = Policy {
        insecure_simulator_root: root.then(|| world.root_certificate_sha256()),
        same_as_own: true,
        ..Policy::default()
    }
    .with_own(&own.unwrap());
    let expected = Expected {
        report_data: Some([0x42; 64]),
        nonce_time: Some(NOW),
        instance_id: world.instance_id(&instance_seed(&SEED, 1)),
        ..Expected::default()
    };
    let endorsements = Endorsements::parse(&world.collateral(NOW)).unwrap();
    appraise(
        &shown,
        Some(&endorsements),
        &expected,
        &policy,
        &policy.trust_roots(),
        NOW,
    )
}

/// A world and the evidence of its first guest.
fn world_with(fault: Option<Fault>) -> (Arc<World>, GuestEvidence) {
    let spec = WorldSpec {
        fault,
        ..WorldSpec::new(SEED)
    };
    let world = Arc::new(World::build(spec).unwrap());
    let guest = Guest::boot(world.clone(), &instance_seed(&SEED, 1), Traits::default());
    let evidence = guest.evidence(&[0x42; 64]);
    (world, evidence)
}

#[test]
fn evidence_is_accepted_as_simulated_only_if_its_root_is_trusted() {
    let (world, evidence) = world_with(None);
    let simulated = verdict(&evidence, &world, true);
    assert!(
        matches!(simulated.class(), Class::Simulated),
        "{simulated}: {:#?}",
        simulated.checks()
    );
    let refused = verdict(&evidence, &world, false);
    assert!(
        matches!(refused.class(), Class::Refused(Reason::SimulatorNotAllowed)),
        "{refused}"
    );
}

#[test]
fn verifier_rejects_exactly_the_harmful_faults() {
    for fault in Fault::ALL {
        let (world, evidence) = world_with(Some(fault));
        let found = verdict(&evidence, &world, true);
        assert_eq!(
            found.is_admissible(),
            !fault.must_be_refused(),
            "{fault}: {found}"
        );
    }
}
