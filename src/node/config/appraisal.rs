//! Options that decide how attestation evidence is verified: the policy and the source of collateral.

use super::measured;
use super::resolver::{Resolver, Value};
use synod_attest::{NodePolicy, Policy};
use synod_collateral::Place;

/// The policy without a file: it admits nodes that run the same code on up-to-date hardware.
fn same_as_own() -> NodePolicy {
    NodePolicy::from(Policy {
        same_as_own: true,
        ..Policy::default()
    })
}

impl Resolver<'_> {
    pub(super) fn appraisal(&mut self, chain_id: Option<u64>) -> NodePolicy {
        let file = self.optional("policy");
        let inside = self.measured.policy.clone();
        let mut rules = match (&file, inside) {
            (None, inside) => inside.unwrap_or_else(same_as_own),
            (Some(value), None) => self.policy_file(value).unwrap_or_default(),
            (Some(value), Some(inside)) => {
                let (origin, path) = (&value.origin, &self.measured.path);
                let problem =
                    format!("{origin} names a policy file, but {path} has a [policy] table");
                self.overridden(origin, problem);
                inside
            }
        };
        let policy = &mut rules.policy;
        if let Some(value) = self.optional("insecure-simulator-root") {
            let mut root = [0; 32];
            let digits = value.text.strip_prefix("0x").unwrap_or(&value.text);
            if hex::decode_to_slice(digits, &mut root).is_err() {
                let expected = "the SHA-256 of the simulator's root certificate (64 hex digits)";
                let remedy = "copy the \"quote root\" that synod up or the simulator prints, not the KMS root";
                self.fault(&value, expected, remedy);
            }
            policy.insecure_simulator_root = Some(root);
            self.development_only(&value, chain_id);
        } else if policy.insecure_simulator_root.is_some() {
            let inside = Value {
                text: "insecure_simulator_root".to_owned(),
                origin: format!("policy in {}", self.measured.path),
            };
            self.development_only(file.as_ref().unwrap_or(&inside), chain_id);
        }
        rules
    }

    /// A simulator has the collateral of its own root.
    pub(super) fn collateral(&mut self, policy: &Policy) -> Option<String> {
        let raw = self.optional("collateral");
        if let Some(value) = &raw
            && value.text != "agent"
            && let Err(why) = value.text.parse::<Place>()
        {
            let remedy = "pass the URL of a PCCS or Intel's PCS, a file, unix:PATH or agent";
            self.fault(value, why.expected, remedy);
        }
        let raw = raw.map(|value| value.text);
        raw.or_else(|| policy.insecure_simulator_root.map(|_| "agent".to_owned()))
    }

    /// What an operator should know who let in what proves nothing, and where it was said.
    pub(super) fn insecure_notices(&self, unattested_peers: bool, policy: &Policy) -> Vec<String> {
        let raw = |name: &str| {
            let mut origins = self.origins.iter();
            origins.find(|(known, text, _)| known == name && !text.is_empty())
        };
        let mut notices = Vec::new();
        if unattested_peers && let Some((_, _, origin)) = raw("insecure-unattested-peers") {
            notices.push(format!(
                "{origin}: this cluster is UNATTESTED. It admits nodes without verifying their attestation."
            ));
        }
        if policy.insecure_simulator_root.is_some() {
            let origin = match (raw("insecure-simulator-root"), raw("policy")) {
                (Some((_, _, option)), _) => option.clone(),
                (None, file) => {
                    let file = file.map_or(self.measured.path.as_str(), |(_, file, _)| file);
                    format!("insecure_simulator_root in {file}")
                }
            };
            notices.push(format!(
                "{origin}: this cluster is SIMULATED. It accepts quotes from a simulator, not only from hardware."
            ));
        }
        notices
    }

    fn policy_file(&mut self, value: &Value) -> Option<NodePolicy> {
        if !self.has_files() {
            return None;
        }
        let read = measured::file(&value.text, synod_input::text)
            .inspect(|text| self.check_addresses(&value.text, text))
            .and_then(|text| NodePolicy::from_toml(&text).map_err(|why| why.to_string()));
        if let Err(why) = &read {
            let problem = format!("cannot use the policy file {}: {why}", value.text);
            let remedy = "see docs/policy.toml for every field";
            self.reject(&value.origin, &problem, remedy);
        }
        read.ok()
    }
}
