//! Counts signers by processor, and derives how many compromised nodes their answer tolerates.
//!
//! A processor whose attestation key was extracted can make evidence for any number of instances. Two sets of q among n
//! processors share an honest one if 2q > n + 1, and with `strict-signing` an honest voter signs only one history.

use crate::signer::Signer;
use std::collections::BTreeSet;
use std::fmt;
use synod_attest::Policy;

/// What the signers of one checkpoint amount to. Its `Display` states the tolerance, and why there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SignerCount {
    /// The different processors among the admissible signers.
    pub processors: usize,
    /// Whether they reach the policy's `signer_quorum`, if it has one. `Some(false)` must refuse the answer.
    pub has_quorum: Option<bool>,
    /// How many compromised nodes cannot have forged or forked the checkpoint between cold starts: 0 or 1.
    pub tolerated: usize,
    obstacle: Option<&'static str>,
}

/// The signers must have been appraised under `policy`. `voters` is the number of voters that the checkpoint names.
pub fn count_signers(
    signers: &[Signer],
    voters: usize,
    policy: &Policy,
    signer_quorum: Option<usize>,
) -> SignerCount {
    let admitted = signers.iter().filter(|it| it.verdict.is_admissible());
    let processors = admitted.filter_map(|it| Some(&it.verdict.platform()?.ppid_hash));
    let processors = BTreeSet::from_iter(processors).len();
    let pinned = BTreeSet::from_iter(&policy.ppid_hashes).len();
    let obstacle = match signer_quorum.filter(|_| pinned > 0) {
        None => Some("the policy does not set both ppid_hashes and signer_quorum"),
        Some(quorum) if processors < quorum => Some("too few processors have signed"),
        Some(_) if pinned != voters => {
            Some("ppid_hashes does not list one processor for each voter")
        }
        Some(_) if voters < 4 => Some("the cluster has fewer than four voters"),
        Some(quorum) if 2 * quorum <= pinned + 1 => {
            Some("two quorums need not share two processors")
        }
        Some(_) if !signers.iter().all(|it| it.signs_strictly) => {
            Some("a signer's measured configuration lacks strict-signing")
        }
        Some(_) => None,
    };
    SignerCount {
        processors,
        has_quorum: signer_quorum.map(|quorum| processors >= quorum),
        tolerated: usize::from(obstacle.is_none()),
        obstacle,
    }
}

impl fmt::Display for SignerCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.obstacle {
            None => f.write_str("tolerates 1 compromised node"),
            Some(why) => write!(f, "tolerates no compromised node, because {why}"),
        }
    }
}
