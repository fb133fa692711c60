//! The contract owner's decision about one application.

use serde::{Deserialize, Serialize};

/// Whether an application may use the cluster, and its quota. The node that proposes it has checked the signature,
/// because only the chain knows the owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Admission {
    /// Counts the decisions about this application from 1, so that a signature works once.
    pub number: u64,
    /// A removed application keeps its data. An empty namespace would look like a first start to it.
    pub is_admitted: bool,
    /// `None` is the quota that the leader has configured.
    pub quota_bytes: Option<u64>,
    /// The lowest root epoch and app epoch that its certificates may have.
    pub min_key_epoch: Option<(u32, u32)>,
    /// The owner's signature, for auditors.
    pub signature: Vec<u8>,
    /// The name of the KMS that may certify the application. `None` is the default KMS. Entries and snapshots store it
    /// beside this struct, whose encoding is fixed.
    #[serde(skip)]
    pub kms: Option<String>,
}

impl Admission {
    /// It leaves room for the signature of a wallet that is a contract (EIP-1271).
    pub const SIGNATURE_LEN_MAX: usize = 4_096;

    /// The longest identifier of a KMS, in bytes.
    pub const KMS_LEN_MAX: usize = 64;

    /// Whether it admits a certificate of this root epoch and app epoch.
    pub fn admits(&self, (root, app): (u32, u32)) -> bool {
        let (root_min, app_min) = self.min_key_epoch.unwrap_or_default();
        self.is_admitted && root >= root_min && app >= app_min
    }

    /// Whether this is the decision that comes after `last`. A minimum epoch or a KMS cannot be dropped by omission.
    pub fn follows(&self, last: Option<&Self>) -> bool {
        self.number.checked_sub(1) == Some(last.map_or(0, |it| it.number))
            && (self.min_key_epoch.is_some() || last.is_none_or(|it| it.min_key_epoch.is_none()))
            && (self.kms.is_some() || last.is_none_or(|it| it.kms.is_none()))
    }
}
