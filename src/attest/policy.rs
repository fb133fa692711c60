//! The appraisal policy (RFC 9334): the rules that evidence must meet.
//!
//! An empty allow list allows nothing, and a missing field has its default. An unknown field is an error.

pub(crate) mod binding;
mod config_id;
pub(crate) mod delay;
pub mod follow;
pub(crate) mod guest;
pub(crate) mod image;
pub(crate) mod keys;
mod own;
mod read;
pub(crate) mod tcb;

pub use crate::parse::image::Measured;
pub use own::Own;

use crate::parse::report_data::Nonce;
use crate::platform::TrustRoots;
use crate::policy::config_id::Provider;
use crate::policy::delay::ContractRule;
use serde::{Deserialize, Deserializer, de::Error};

/// The rules. `Policy::default()` is the strictest: it allows nobody, because its lists are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// SHA-256 of a simulator's root certificate (hex). Evidence under it becomes SIMULATED instead of refused.
    pub insecure_simulator_root: Option<[u8; 32]>,
    /// Accepts an OS image that is known to be a development image, although its host can log in.
    pub insecure_development_image: bool,
    /// Only in a node: allow what this node itself is (compose text, app, key provider, firmware and image), besides the
    /// lists. A policy cannot name the hash of the compose text that it is part of.
    pub same_as_own: bool,
    /// SHA-256 hashes of the compose texts that may run.
    pub compose_hashes: Vec<[u8; 32]>,
    /// Firmware and image, by measurement.
    pub measurements: Vec<Measured>,
    /// Images by their hash (SHA-256 of the image's `sha256sum.txt`); needs the proof in `vm_config` that ties the hash to
    /// MRTD, RTMR1 and RTMR2. An entry may also be a [`Measured::hash`], which needs no proof.
    pub os_image_hashes: Vec<[u8; 32]>,
    /// Apps; empty allows none.
    pub app_ids: Vec<[u8; 20]>,
    /// Who may keep the keys: the `key-provider` event's JSON, or a KMS's id in hex; empty allows none.
    pub key_providers: Vec<String>,
    /// Address of the KMS root at which the key chain has to end; none = shown as not configured.
    pub kms_root: Option<[u8; 20]>,
    /// Platform states that count, in Intel's words; Revoked never does.
    pub tcb_statuses: Vec<String>,
    /// How long a platform that is OutOfDate or OutOfDateConfigurationNeeded is still admitted, in seconds. The status must
    /// also be in `tcb_statuses`. A period under a year counts from Intel's demotion of the platform; a longer one counts
    /// from the date of its TCB level.
    pub out_of_date_grace_s: u64,
    /// Advisories that refuse whatever the status says.
    pub refused_advisories: Vec<String>,
    /// Least `tcbEvaluationDataNumber` of the collateral.
    pub min_evaluation_number: u32,
    /// SHA-256 hashes of the PPIDs (processors) that may run it; empty = not configured, and shown so.
    pub ppid_hashes: Vec<[u8; 32]>,
    /// MRCONFIGID must say the compose hash; `false` accepts all zeros (older images).
    pub require_mr_config_id: bool,
    /// How old a quote may be, in seconds.
    pub max_age_s: u64,
    /// How long a verdict counts before the evidence has to be judged again, in seconds.
    pub verdict_lifetime_s: u64,
    /// Evidence counts although nobody knows how old it is; its verdict ends at once. For people who say so themselves, never
    /// in a file.
    pub any_age: bool,
}

/// A [`Policy`], and the rules that only a node can apply because they need the chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodePolicy {
    /// The rules that need only the evidence.
    pub policy: Policy,
    /// Also admits the compose and image hashes that the membership contract allows.
    pub contract: Option<ContractRule>,
}

impl From<Policy> for NodePolicy {
    fn from(policy: Policy) -> Self {
        let contract = None;
        Self { policy, contract }
    }
}

impl NodePolicy {
    /// Reads a policy file. Its keys may be at the top level or under a `[policy]` header.
    pub fn from_toml(text: &str) -> Result<Self, PolicyRefused> {
        read::node_file(text)
    }

    /// Reads the `[policy]` table of another file.
    pub fn read(part: &toml::Table) -> Result<Self, PolicyRefused> {
        read::policy(part.iter())?.for_node()
    }

    /// Fails rather than dropping a rule.
    fn without_chain(self) -> Result<Policy, PolicyRefused> {
        match self.contract {
            None => Ok(self.policy),
            Some(_) => Err(PolicyRefused::Toml(
                "contract_delay_s works only inside a node, guard or the sidecar. Remove it and list the hashes \
                 that you have audited; `synod contract history` shows those that the contract allows"
                    .to_owned(),
            )),
        }
    }
}

/// A [`Policy`], and the rule for the signers of an answer or a receipt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientPolicy {
    /// The rules for each signer's evidence.
    pub policy: Policy,
    /// The fewest different processors that must sign.
    pub signer_quorum: Option<usize>,
    /// Whether an answer needs so many strict signers that one of them may lie. Only guard and the sidecar read it.
    pub survive_compromised_node: bool,
}

impl From<Policy> for ClientPolicy {
    fn from(policy: Policy) -> Self {
        Self {
            policy,
            signer_quorum: None,
            survive_compromised_node: false,
        }
    }
}

impl ClientPolicy {
    /// Reads a policy file, which may have `signer_quorum`.
    pub fn from_toml(text: &str) -> Result<Self, PolicyRefused> {
        read::any_file(text)?.for_client()
    }

    /// Also reads `contract_delay_s`, for a client that reads the chain.
    pub fn with_contract_rule(text: &str) -> Result<(Self, Option<ContractRule>), PolicyRefused> {
        let mut parsed = read::any_file(text)?;
        let rule = parsed.node.contract.take();
        Ok((parsed.for_client()?, rule))
    }
}

/// Why a text is no policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyRefused {
    /// Not a policy file.
    #[error("{0}")]
    Toml(String),
    /// A platform state that does not exist, or that never counts.
    #[error("tcb_statuses: {found:?} is not an allowed status; choose from [{}]", STATUSES.join(", "))]
    Status {
        /// What is there.
        found: String,
    },
}

/// Intel's words for the state of a platform, without Revoked.
const STATUSES: [&str; 8] = [
    "UpToDate",
    "SWHardeningNeeded",
    "ConfigurationNeeded",
    "ConfigurationAndSWHardeningNeeded",
    "OutOfDate",
    "OutOfDateConfigurationNeeded",
    "TDRelaunchAdvised",
    "TDRelaunchAdvisedConfigurationNeeded",
];

impl Default for Policy {
    fn default() -> Self {
        Self {
            insecure_simulator_root: None,
            insecure_development_image: false,
            same_as_own: false,
            compose_hashes: Vec::new(),
            measurements: Vec::new(),
            os_image_hashes: Vec::new(),
            app_ids: Vec::new(),
            key_providers: Vec::new(),
            kms_root: None,
            tcb_statuses: vec!["UpToDate".to_owned()],
            out_of_date_grace_s: 0,
            refused_advisories: Vec::new(),
            min_evaluation_number: 0,
            ppid_hashes: Vec::new(),
            require_mr_config_id: true,
            max_age_s: 24 * 3_600,
            verdict_lifetime_s: 24 * 3_600,
            any_age: false,
        }
    }
}

impl Policy {
    /// Whether `key_providers` names the provider in this `key-provider` event, in any spelling.
    pub fn allows_key_provider(&self, event: &str) -> bool {
        let found = Provider::parse(event).ok();
        let mut entries = self.key_providers.iter();
        entries.any(|entry| entry == event || found.is_some() && Provider::listed(entry) == found)
    }

    /// The trust roots of this policy.
    pub fn trust_roots(&self) -> TrustRoots {
        self.insecure_simulator_root
            .map_or_else(TrustRoots::production, TrustRoots::with_simulator)
    }

    /// Reads a policy file. Its keys may be at the top level or under a `[policy]` header. A file with
    /// `contract_delay_s` needs [`NodePolicy`], and one with `signer_quorum` needs [`ClientPolicy`].
    pub fn from_toml(text: &str) -> Result<Self, PolicyRefused> {
        read::file(text)
    }

    /// Reads the `[policy]` table of another file.
    pub fn read(part: toml::Table) -> Result<Self, PolicyRefused> {
        NodePolicy::read(&part)?.without_chain()
    }
}

impl<'de> Deserialize<'de> for Policy {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::read(toml::Table::deserialize(from)?).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for Measured {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        read::measured(&toml::Table::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// What the verifier knows independently. A `None` is shown as "not configured", with two exceptions that refuse:
/// evidence without a statement needs `report_data`, and `nonce_time` is needed unless [`Policy::any_age`] is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expected {
    /// All 64 bytes. If there is also a statement, both must match.
    pub report_data: Option<[u8; 64]>,
    /// Chain of the contract.
    pub chain_id: Option<u64>,
    /// The contract.
    pub contract: Option<[u8; 20]>,
    /// The member.
    pub token: Option<u64>,
    /// The instance that was enrolled; also compared with the event log's.
    pub instance_id: Option<[u8; 20]>,
    /// The wallet.
    pub wallet: Option<[u8; 20]>,
    /// Session key of this boot.
    pub session_public: Option<[u8; 33]>,
    /// SHA-256 of the TLS SubjectPublicKeyInfo of the connection that it came over.
    pub tls_spki: Option<[u8; 32]>,
    /// The challenge that was sent, or the block that the chain confirmed.
    pub nonce: Option<Nonce>,
    /// When the nonce was created, in Unix seconds; the quote is newer. `None` refuses unless [`Policy::any_age`].
    pub nonce_time: Option<u64>,
    /// End of the registration on chain, unix seconds.
    pub registered_until: Option<u64>,
}
