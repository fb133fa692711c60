//! A position in the log, and the secp256k1 signatures of a majority of the voters at that position.

use crate::json;
use serde::{Deserialize, Serialize};
use sha3::{Digest, Keccak256};
use synod_wire::{ClusterId, Hash, Incarnation, SessionKey, SessionPublic, Term, Token};

/// The most voters that a checkpoint may list.
pub const VOTERS_MAX: usize = 256;

/// What a member signs after it has applied `size` entries. Every member computes the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checkpoint {
    /// The chain and the membership contract.
    #[serde(with = "json::one")]
    pub cluster: ClusterId,
    /// The hash of the log's Genesis entry.
    #[serde(with = "json::one")]
    pub log_id: Hash,
    /// The number of entries, which is also the index of the last one.
    pub size: u64,
    /// Their Merkle root.
    #[serde(with = "json::one")]
    pub root: Hash,
    /// [`Voter::hash`] of the seated members in the last `Members` entry.
    #[serde(with = "json::one")]
    pub voters_hash: Hash,
    /// The number of terms whose leader was elected by recovering voters.
    pub cold_starts: u64,
    /// The number of terms that began after owners accepted a loss.
    pub recoveries: u64,
    /// The term of the last recovery, or 0. Unlike the count, it also differs between two restores of one backup.
    pub recovery_term: Term,
    /// Log time in Unix milliseconds. It follows the leaders' clocks.
    pub time_ms: u64,
}

impl Checkpoint {
    /// `keccak256(abi.encode(keccak256("synod/checkpoint/v1"), checkpoint))`, with the fields in their order.
    pub fn digest(&self) -> [u8; 32] {
        let word = |number: u64| {
            let mut word = [0; 32];
            word[24..].copy_from_slice(&number.to_be_bytes());
            word
        };
        let words = [
            Keccak256::digest("synod/checkpoint/v1").into(),
            self.cluster.0.0,
            self.log_id.0,
            word(self.size),
            self.root.0,
            self.voters_hash.0,
            word(self.cold_starts),
            word(self.recoveries),
            word(self.recovery_term.0),
            word(self.time_ms),
        ];
        Keccak256::digest(words.as_flattened()).into()
    }
}

/// One boot of a seated member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Voter {
    /// Its token.
    pub token: Token,
    /// Its registration.
    pub incarnation: Incarnation,
    /// The key that its quote and its registration name.
    #[serde(with = "json::one")]
    pub session: SessionPublic,
}

impl Voter {
    /// Keccak-256 of `"synod/voters/v1"`, and then each token, incarnation (both big-endian u64) and session key.
    pub fn hash(voters: &[Self]) -> Hash {
        let mut digest = Keccak256::new().chain_update("synod/voters/v1");
        for voter in voters {
            digest.update(voter.token.0.to_be_bytes());
            digest.update(voter.incarnation.0.to_be_bytes());
            digest.update(voter.session.0);
        }
        Hash(digest.finalize().into())
    }
}

/// One voter's signature over [`Checkpoint::digest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signature {
    /// The signer.
    pub token: Token,
    /// In the compact form of EIP-2098.
    #[serde(with = "json::one")]
    pub signature: [u8; 64],
}

impl Signature {
    /// Signs with a member's session key.
    pub fn new(checkpoint: &Checkpoint, token: Token, key: &SessionKey) -> Self {
        let signature = key.sign_compact(&checkpoint.digest());
        Self { token, signature }
    }
}

/// A checkpoint with its voters and the signatures of a majority of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedCheckpoint {
    /// What was signed.
    pub checkpoint: Checkpoint,
    /// In ascending order of their tokens.
    pub voters: Vec<Voter>,
    /// In ascending order of their tokens.
    pub signatures: Vec<Signature>,
}

/// Why a checkpoint or a proof is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofError {
    /// The list does not match its hash, is too long, or repeats a token or a key.
    #[error("the voters are not those that the checkpoint names")]
    Voters,
    /// A signer is repeated or out of order.
    #[error("the signatures are not in ascending order of their tokens")]
    SignatureOrder,
    /// The signature is wrong, or its signer is not a voter.
    #[error("the signature of node {0} is invalid")]
    Signature(Token),
    /// Too few voters have signed.
    #[error("only {signed} of {voters} voters have signed, which is not a majority")]
    NoMajority {
        /// The number of signatures.
        signed: usize,
        /// The number of voters.
        voters: usize,
    },
    /// The Merkle paths do not lead from the operation to the root.
    #[error("the checkpoint does not contain the operation")]
    NotIncluded,
    /// A signed read has another namespace, nonce, range or option.
    #[error("it answers another request or namespace, so it may be a replay")]
    OtherRequest,
    /// A signed read's keys and values do not match its hash.
    #[error("the keys and values are not those that were signed")]
    OtherResult,
}

impl SignedCheckpoint {
    /// Checks every signature, and returns the signers. Anybody can make a checkpoint that passes, with keys of their
    /// own, so the caller must also have a reason to trust each signer.
    pub fn verify(&self) -> Result<Vec<Voter>, ProofError> {
        let voters = &self.voters;
        let repeats_key = |at: usize| {
            voters[..at]
                .iter()
                .any(|it| it.session == voters[at].session)
        };
        if voters.len() > VOTERS_MAX
            || !voters.is_sorted_by(|a, b| a.token < b.token)
            || (0..voters.len()).any(repeats_key)
            || Voter::hash(voters) != self.checkpoint.voters_hash
        {
            return Err(ProofError::Voters);
        }
        if !self.signatures.is_sorted_by(|a, b| a.token < b.token) {
            return Err(ProofError::SignatureOrder);
        }
        let (signed, digest) = (self.signatures.len(), self.checkpoint.digest());
        if 2 * signed <= voters.len() {
            let voters = voters.len();
            return Err(ProofError::NoMajority { signed, voters });
        }
        let signer = |&Signature { token, signature }: &Signature| {
            let voter = voters.iter().find(|voter| voter.token == token).copied();
            let voter = voter.filter(|voter| voter.session.verify_compact(&digest, &signature));
            voter.ok_or(ProofError::Signature(token))
        };
        self.signatures.iter().map(signer).collect()
    }
}
