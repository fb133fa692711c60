//! What a verifier must state before a receipt passes: the namespace, the members and a read's nonce.

use super::*;
use synod_proof::{
    CounterAction, CounterOperation, CounterOutcome, CounterState, KvOperation, Operation,
};
use synod_wire::Hash;

const APP: Address = Address([7; 20]);
const NONCE: Hash = Hash([5; 32]);

fn proving(operation: Operation) -> Cluster {
    Cluster {
        operation,
        ..Cluster::default()
    }
}

/// The failed check, if the simulator's root counts as Intel's.
fn refusal_on_hardware(cluster: &Cluster, change: fn(&mut Verifier)) -> Option<&'static str> {
    let mut verifier = cluster.verifier();
    change(&mut verifier);
    let mut rules = Rules::new(cluster.chain_id, CONTRACT, &verifier.policy);
    rules.trust_roots = TrustRoots::for_tests(vec![TrustRoot {
        certificate_sha256: cluster.world.root_certificate_sha256(),
        class: RootClass::Hardware,
    }]);
    let verdict = verifier.verify_by(&rules, &cluster.receipt());
    let failed = refusal(&verdict);
    assert_eq!(verdict.class() == Class::Verified, failed.is_none());
    failed
}

#[test]
fn an_operation_must_be_in_the_shared_keyspace_unless_its_application_is_named() {
    for written in [None, Some(APP)] {
        let cluster = proving(Operation::Kv(KvOperation {
            app: written,
            revision: 2,
            changes: Vec::new(),
        }));
        for named in [None, Some(APP), Some(Address::ZERO)] {
            let expected = (named != written).then_some("application");
            assert_eq!(cluster.refusal(|it| it.app = named), expected);
        }
    }
}

#[test]
fn a_verified_receipt_needs_the_members_or_a_waiver() {
    let refusal = |change| refusal_on_hardware(&Cluster::default(), change);
    assert_eq!(refusal(|_| ()), Some("list of members"));
    assert_eq!(refusal(|it| it.any_members = true), None);
    assert_eq!(
        refusal(|it| it.members = Some([1, 2, 3].map(voter).into())),
        None
    );
}

#[test]
fn a_verified_read_needs_its_nonce_or_a_waiver() {
    let counter = |action| {
        proving(Operation::Counter(CounterOperation {
            app: None,
            action,
            nonce: NONCE,
            outcome: CounterOutcome::Ok,
            state: CounterState::default(),
            request_hash: Hash::ZERO,
            name: String::new(),
        }))
    };
    let (read, write) = (counter(CounterAction::Read), counter(CounterAction::Create));
    type Change = fn(&mut Verifier);
    let cases: [(&Cluster, Change, Option<&str>); 5] = [
        (&read, |it| it.any_members = true, Some("read's nonce")),
        (&write, |it| it.any_members = true, None),
        (
            &read,
            |it| (it.any_members, it.any_age) = (true, true),
            None,
        ),
        (
            &read,
            |it| (it.any_members, it.nonce) = (true, Some(NONCE)),
            None,
        ),
        (
            &read,
            |it| it.nonce = Some(Hash::ZERO),
            Some("request's nonce"),
        ),
    ];
    for (cluster, change, expected) in cases {
        assert_eq!(refusal_on_hardware(cluster, change), expected);
    }
}
