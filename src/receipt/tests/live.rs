//! One node can neither invent a checkpoint nor replay an old one.

use super::*;
use crate::live::{LiveNodes, Unconfirmed};
use synod_attest::ClientPolicy;
use synod_attest::report_data::Nonce;
use synod_proof::SignedCheckpoint;

fn refusal(
    cluster: &Cluster,
    change: fn(&mut LiveNodes, &mut SignedCheckpoint),
) -> Option<Unconfirmed> {
    let mut rules = ClientPolicy::from_toml("").unwrap();
    rules.policy = cluster.policy();
    let mut nodes = LiveNodes {
        chain_id: cluster.chain_id,
        contract: CONTRACT,
        rules,
        min_signers: 2,
        challenge: [0xcd; 32],
        documents: cluster.documents[..2].to_vec(),
    };
    let mut signed = cluster.proof().signed;
    change(&mut nodes, &mut signed);
    nodes.confirm(&signed, NOW).err()
}

#[test]
fn a_checkpoint_needs_a_majority_with_fresh_evidence() {
    use Unconfirmed::{Evidence, Signatures, TooFewMachines, TooFewSigners};
    let mut cluster = Cluster::default();
    assert!(refusal(&cluster, |_, _| ()).is_none());
    let overstated = refusal(&cluster, |_, it| it.checkpoint.cold_starts += 1);
    assert!(matches!(overstated, Some(Signatures(_))));
    let foreign = refusal(&cluster, |it, _| it.contract = Address::ZERO);
    assert!(matches!(foreign, Some(Unconfirmed::Cluster)));
    let replayed = refusal(&cluster, |it, _| it.challenge = [1; 32]);
    assert!(matches!(replayed, Some(TooFewSigners { found: 0, .. })));
    let relabelled = refusal(&cluster, |it, _| {
        it.challenge = [1; 32];
        for document in &mut it.documents {
            document.statement.nonce = Nonce::Challenge(it.challenge);
        }
    });
    assert!(matches!(relabelled, Some(Evidence(..))));
    let repeated = refusal(&cluster, |it, _| it.documents[1] = it.documents[0].clone());
    assert!(matches!(repeated, Some(TooFewSigners { found: 1, .. })));
    let below_quorum = refusal(&cluster, |it, _| it.rules.signer_quorum = Some(3));
    assert!(matches!(below_quorum, Some(TooFewMachines)));
    cluster.voters = vec![1];
    let alone = refusal(&cluster, |_, _| ());
    assert!(matches!(alone, Some(TooFewSigners { found: 1, .. })));
}
