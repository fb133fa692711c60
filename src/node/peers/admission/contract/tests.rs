//! How rulings, renewals and outages change the admission of a candidate.

use super::*;
use crate::peers::admission::Standing;
use crate::peers::admission::monitor::is_new;
use crate::sample::{member, view};
use dstack_simulator::{Guest, Traits, World, WorldSpec};
use std::sync::Arc;
use synod_attest::contract::{ContractRule, HashHistory, ListedHash};
use synod_attest::{Endorsements, Evidence, Expected, Own, Policy};

const NOW: u64 = 1_771_500_000;
const PEER: Token = Token(2);

/// Valid evidence under a policy that lists everything but its compose hash.
fn unlisted() -> Appraisal {
    let world = Arc::new(World::build(WorldSpec::new([7; 32])).unwrap());
    let shown = Guest::boot(world.clone(), &[9; 32], Traits::default()).evidence(&[1; 64]);
    let evidence = Evidence {
        quote: &shown.quote,
        event_log: &shown.event_log,
        compose: Some(&shown.compose),
        vm_config: None,
        statement: None,
        key_chain: None,
    };
    let policy = Policy {
        insecure_simulator_root: Some(world.root_certificate_sha256()),
        same_as_own: true,
        ..Policy::default()
    };
    let mut policy = policy.with_own(&Own::of(&evidence).unwrap());
    policy.compose_hashes.clear();
    let expected = Expected {
        report_data: Some([1; 64]),
        nonce_time: Some(NOW),
        ..Expected::default()
    };
    let collateral = Endorsements::parse(&world.collateral(NOW)).unwrap();
    Appraisal::new(
        &evidence,
        Some(&collateral),
        &expected,
        &policy,
        &policy.trust_roots(),
        NOW,
    )
}

fn appraise(admissions: &Admissions, incarnation: u64) -> Option<Verdict> {
    let member = member(PEER, incarnation);
    admissions.follow(&view(vec![member.clone()]), &[]);
    let challenge = false;
    admissions.appraised(&Due { member, challenge }, unlisted(), 0)
}

fn answer(admissions: &Admissions, allowed: &Result<(), String>) {
    let history = HashHistory::new(ContractRule::new(10).unwrap(), 100, Some(0));
    for boot in admissions.questions() {
        admissions.answer(
            &boot,
            &Ruling::new(boot.software, allowed.clone(), &history),
        );
    }
}

fn standing(admissions: &Admissions) -> Standing {
    admissions.apply_rulings(0, NOW);
    admissions.shown(PEER, NOW).unwrap().standing
}

#[test]
fn an_outage_refuses_a_new_candidate_and_ends_no_admission() {
    let admissions = Admissions::new(Token(1), false).following_contract();
    assert_eq!(appraise(&admissions, 1), None);
    assert_eq!(standing(&admissions), Standing::Pending);
    admissions.refuse_unanswered("timeout");
    assert_eq!(standing(&admissions), Standing::Refused);
    assert!(admissions.has_unanswered());
    answer(&admissions, &Ok(()));
    assert_eq!(standing(&admissions), Standing::Admitted);

    // A renewed verdict needs no new answer.
    appraise(&admissions, 1);
    admissions.refuse_unanswered("timeout");
    assert_eq!(standing(&admissions), Standing::Admitted);
    assert!(!admissions.has_unanswered());

    answer(&admissions, &Err("Compose hash not allowed".to_owned()));
    assert_eq!(standing(&admissions), Standing::Refused);
}

#[test]
fn a_restarted_member_needs_a_new_answer() {
    let admissions = Admissions::new(Token(1), false).following_contract();
    appraise(&admissions, 1);
    answer(&admissions, &Ok(()));
    assert_eq!(standing(&admissions), Standing::Admitted);
    appraise(&admissions, 2);
    assert_eq!(standing(&admissions), Standing::Pending);
}

#[test]
fn without_the_option_the_contract_is_not_asked() {
    let admissions = Admissions::new(Token(1), false);
    assert!(!appraise(&admissions, 1).unwrap().is_admissible());
    assert!(admissions.questions().is_empty() && admissions.software(PEER).is_some());
}

#[test]
fn a_hash_is_new_unless_this_node_and_all_verified_peers_run_it() {
    let admissions = Admissions::new(Token(1), false).following_contract();
    appraise(&admissions, 1);
    let peers = admissions.all_software();
    let (same, mut other) = (peers[0], peers[0]);
    other.compose_hash = [1; 32];
    let hash = ListedHash::Compose(same.compose_hash);
    assert!(!is_new(hash, Some(same), &peers));
    assert!(!is_new(hash, Some(same), &[]));
    assert!(is_new(hash, Some(other), &peers), "only the peers run it");
    assert!(is_new(hash, Some(same), &[same, other]), "a peer does not");
    assert!(is_new(hash, None, &peers), "this node's code is unknown");
    let on_other_list = ListedHash::Image(same.compose_hash);
    assert!(is_new(on_other_list, Some(same), &peers));
}
