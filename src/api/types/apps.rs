//! The bodies of `/apps`.

use serde::{Deserialize, Serialize};
use synod_wire::ballot::Domain;

/// The applications that the contract's owner has decided about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Apps {
    /// The quota of an application without one of its own.
    pub default_quota_bytes: u64,
    /// The quota of all applications together.
    pub total_quota_bytes: u64,
    /// The latest decision about each application.
    pub apps: Vec<AppDecision>,
    /// How many of this node's KMS roots belong to the KMS `default`.
    #[serde(default)]
    pub default_kms_roots: u64,
}

/// The contract owner's decision about one application.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AppDecision {
    /// The dstack app id, in lower-case hex with 0x.
    pub app: String,
    /// Counts the decisions about this application from 1.
    pub number: u64,
    /// False if the application is removed.
    pub admitted: bool,
    /// Null for the default quota.
    pub quota_bytes: Option<u64>,
    /// Certificates from before this key epoch (`ROOT.APP`) are refused. Null accepts all.
    pub min_key_epoch: Option<String>,
    /// The name of the only KMS that may certify the application. If it is absent, that is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kms: Option<String>,
    /// The owner's signature (EIP-191), in hex.
    pub signature: String,
}

impl AppDecision {
    /// The line that the owner signs.
    pub fn message(&self, Domain { chain_id, contract }: Domain) -> String {
        let (app, number) = (&self.app, self.number);
        let verb = if self.admitted { "admit" } else { "remove" };
        let quota = self
            .quota_bytes
            .map_or("default".to_owned(), |it| it.to_string());
        let epoch = self
            .min_key_epoch
            .as_ref()
            .map_or_else(String::new, |it| format!(" min_key_epoch={it}"));
        // A removal keeps the KMS of the previous decision.
        let kms = self.kms.as_ref().filter(|_| self.admitted);
        let kms = kms.map_or_else(String::new, |it| format!(" kms={it}"));
        format!(
            "Synod: {verb} this application. chain={chain_id} contract={contract} app={app} quota_bytes={quota}{epoch}{kms} number={number}"
        )
    }
}
