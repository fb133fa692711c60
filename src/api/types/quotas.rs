//! The bodies of `/quotas`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use synod_wire::ballot::Domain;

/// The cluster's quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Quotas {
    /// The quota of the shared keyspace.
    pub kv_quota_bytes: u64,
    /// The quota of an application without one of its own.
    pub kv_app_quota_bytes: u64,
    /// The quota of all applications together.
    pub kv_all_apps_quota_bytes: u64,
    /// Counts the contract owner's decisions. At 0, the leader's configured quotas apply.
    pub number: u64,
    /// The log's id, in hex with 0x.
    pub log_id: String,
    /// The term of the last recovery or restore, or 0.
    pub recovery_term: u64,
}

impl Quotas {
    /// The node's options, in the order of [`Self::bytes`].
    pub const OPTIONS: [&str; 3] = ["kv-quota", "kv-app-quota", "kv-all-apps-quota"];

    /// The three quotas.
    pub fn bytes(&self) -> [u64; 3] {
        [
            self.kv_quota_bytes,
            self.kv_app_quota_bytes,
            self.kv_all_apps_quota_bytes,
        ]
    }

    /// The next decision, with these quotas.
    pub fn next(&self, [shared, app, all_apps]: [u64; 3]) -> Self {
        Self {
            kv_quota_bytes: shared,
            kv_app_quota_bytes: app,
            kv_all_apps_quota_bytes: all_apps,
            number: self.number.saturating_add(1),
            ..self.clone()
        }
    }

    /// The line that the owner signs. A restore takes the number back, so the line also names the log and its last
    /// recovery, which voids all earlier signatures.
    pub fn message(&self, Domain { chain_id, contract }: Domain) -> String {
        let [shared, app, all_apps] = self.bytes();
        format!(
            "Synod: set the quotas. chain={chain_id} contract={contract} kv_quota_bytes={shared} kv_app_quota_bytes={app} \
             kv_all_apps_quota_bytes={all_apps} log_id={} recovery_term={} number={}",
            self.log_id.escape_default(),
            self.recovery_term,
            self.number
        )
    }

    /// The body of `POST /quotas`.
    pub fn request(&self, signature_hex: &str) -> Value {
        json!({
            "kv_quota_bytes": self.kv_quota_bytes,
            "kv_app_quota_bytes": self.kv_app_quota_bytes,
            "kv_all_apps_quota_bytes": self.kv_all_apps_quota_bytes,
            "number": self.number,
            "signature": signature_hex,
        })
    }
}
