//! Verifies a checkpoint for a caller that has no credentials, and so cannot have a nonce signed into the log.
//!
//! A restore can lower the counts of cold starts and recoveries, so an old checkpoint can overstate them. Each such event
//! replaces the session keys of a majority. A signature therefore counts only if a fresh quote shows that its key is in use.

use crate::signer::{distinct_instances, verify_signer};
use crate::signer_count::count_signers;
use synod_attest::report_data::Nonce;
use synod_attest::{ClientPolicy, Document};
use synod_proof::{Checkpoint, ProofError, SignedCheckpoint};
use synod_wire::{Address, ClusterId, Token};

/// The cluster to trust, and the evidence with which its nodes have answered a challenge.
pub struct LiveNodes {
    pub chain_id: u64,
    pub contract: Address,
    pub rules: ClientPolicy,
    /// A checkpoint names its own voters, so one node could name only itself.
    pub min_signers: usize,
    pub challenge: [u8; 32],
    /// Not verified yet.
    pub documents: Vec<Document>,
}

#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    #[error("the checkpoint is from another cluster")]
    Cluster,
    #[error(transparent)]
    Signatures(#[from] ProofError),
    #[error("the evidence of node {0} fails: {1}")]
    Evidence(Token, String),
    #[error("{found} of the checkpoint's signers sent fresh evidence, and {needed} are needed")]
    TooFewSigners { found: usize, needed: usize },
    #[error("the checkpoint's signers run on too few processors or virtual machines")]
    TooFewMachines,
}

impl LiveNodes {
    /// Returns the checkpoint if a majority of its voters has signed it, meets the policy and still runs.
    pub fn confirm(
        &self,
        signed: &SignedCheckpoint,
        now_s: u64,
    ) -> Result<Checkpoint, Unconfirmed> {
        if signed.checkpoint.cluster != ClusterId::of(self.chain_id, self.contract) {
            return Err(Unconfirmed::Cluster);
        }
        let (policy, mut signers, mut refusal) = (&self.rules.policy, Vec::new(), None);
        for voter in signed.verify()? {
            let fresh = self.documents.iter().filter(|it| {
                it.statement.nonce == Nonce::Challenge(self.challenge)
                    && it.statement.binding.session_public == voter.session.0
            });
            for document in fresh {
                let signer = verify_signer(
                    document,
                    &voter,
                    self.chain_id,
                    self.contract,
                    policy,
                    now_s,
                );
                if signer.verdict.is_admissible() {
                    signers.push(signer);
                    break;
                }
                refusal = Some(Unconfirmed::Evidence(
                    voter.token,
                    signer.verdict.to_string(),
                ));
            }
        }
        let voters = signed.voters.len();
        let (found, needed) = (signers.len(), self.min_signers.max(voters / 2 + 1));
        if found < needed {
            return Err(refusal.unwrap_or(Unconfirmed::TooFewSigners { found, needed }));
        }
        let count = count_signers(&signers, voters, policy, self.rules.signer_quorum);
        if count.has_quorum == Some(false) || !distinct_instances(&signers) {
            return Err(Unconfirmed::TooFewMachines);
        }
        Ok(signed.checkpoint)
    }
}
