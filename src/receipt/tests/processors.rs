//! Counting signers by processor.

use super::Receipts as _;
use crate::{Class, DEVELOPMENT_CHAIN, count_signers};
use dstack_simulator::World;
use std::sync::Arc;
use synod_testing::signers::{Cluster, document};

#[test]
fn one_processor_with_three_instances_is_no_quorum() {
    let cluster = Cluster::default();
    let mut verifier = cluster.verifier();
    verifier.policy.ppid_hashes = vec![cluster.world.ppid_hash(&[1; 32]), [2; 32], [3; 32]];
    // Listing the processors does not help, because the broken one is among them.
    let verdict = verifier.verify(&cluster.receipt());
    assert_eq!(verdict.class(), Class::Simulated);
    let count = count_signers(&verdict.signers, 3, &verifier.policy, Some(2));
    assert_eq!((count.processors, count.has_quorum), (1, Some(false)));
}

#[test]
fn tolerance_needs_strict_signers_pinned_processors_and_overlapping_quorums() {
    let strict = r#"{"docker_compose_file":"SYNOD_CONFIG: |\n  strict-signing = true\n"}"#;
    let world = World::new(&[1; 32], strict.to_owned(), None).unwrap();
    let world = Arc::new(world.with_separate_processors());
    let mut cluster = Cluster::default();
    let lax = cluster.verifier().verify(&cluster.receipt()).signers;
    cluster.documents = Vec::from([1, 2, 3].map(|it| document(&world, DEVELOPMENT_CHAIN, it, it)));
    let processors = [1, 2, 3, 4, 5].map(|instance| world.ppid_hash(&[instance; 32]));
    let mut verifier = cluster.verifier();
    verifier.policy.ppid_hashes = processors.to_vec();
    let strict = verifier.verify(&cluster.receipt()).signers;
    let mixed = [&lax[..1], &strict[1..]].concat();
    for (signers, voters, pinned, quorum, tolerated) in [
        (&strict[..], 4, 4, Some(3), 1),
        (&mixed[..], 4, 4, Some(3), 0),
        (&strict[..2], 4, 4, Some(3), 0),
        (&strict[..], 4, 4, Some(2), 0),
        (&strict[..], 4, 4, None, 0),
        (&strict[..], 4, 0, Some(3), 0),
        (&strict[..], 5, 4, Some(3), 0),
        (&strict[..], 5, 5, Some(3), 0),
        (&strict[..], 3, 3, Some(3), 0),
    ] {
        verifier.policy.ppid_hashes = processors[..pinned].to_vec();
        let count = count_signers(signers, voters, &verifier.policy, quorum);
        let found = (count.processors, count.tolerated);
        assert_eq!(
            found,
            (signers.len(), tolerated),
            "{voters} {pinned} {quorum:?}"
        );
    }
}
