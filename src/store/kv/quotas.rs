//! The contract owner's decision about the cluster's quotas.

use serde::{Deserialize, Serialize};

/// It replaces the quotas that the leader has configured. The node that proposes it has checked the signature, because
/// only the chain knows the owner, and the voters' memory and disks, because they must not affect apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaDecision {
    /// Counts the decisions from 1, so that a signature works once.
    pub number: u64,
    /// The quota of the shared keyspace. The leader copies it there with `SetQuota`.
    pub shared_bytes: u64,
    /// The quota of each namespace that has none of its own.
    pub app_bytes: u64,
    /// The quota of all namespaces together.
    pub all_apps_bytes: u64,
    /// The owner's signature.
    pub signature: Vec<u8>,
}

impl QuotaDecision {
    /// Whether this is the decision that comes after `last`.
    pub fn follows(&self, last: Option<&Self>) -> bool {
        self.number.checked_sub(1) == Some(last.map_or(0, |it| it.number))
    }
}
