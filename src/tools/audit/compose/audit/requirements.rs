//! Audits `requirements`, which the guest enforces before it asks the KMS for keys.

use super::{Audit, Object};
use serde_json::Value;

const KEY: &str = "requirements";
const TDX: [&str; 2] = ["dstack-tdx", "dstack-gcp-tdx"];
const SEV_SNP: &str = "dstack-amd-sev-snp";

impl Audit {
    pub(super) fn requirements(&mut self, is_application: bool) {
        let Some(requirements) = self.take::<Option<Object>>(KEY).flatten() else {
            return;
        };
        if self
            .unchecked
            .get("manifest_version")
            .is_none_or(|it| it != "3")
        {
            self.error(KEY, "the guest does not boot with this key unless manifest_version is the string \"3\". Set that");
        }
        for (name, value) in &requirements {
            match (name.as_str(), value) {
                ("ephemeral_data_disk", Value::Bool(false))
                | ("health_check", Value::Bool(_))
                | ("platforms", Value::Array(_) | Value::Null)
                | ("gpu_policy" | "launch_token_hash" | "tdx_measure_acpi_tables", _) => {}
                ("health_status_file", Value::String(_)) if is_application => {}
                ("ephemeral_data_disk", _) => self.error(
                    KEY,
                    "ephemeral_data_disk erases the node's log and wallet salt at every boot. Remove it",
                ),
                ("health_check", _) => self.error(KEY, "health_check must be true or false"),
                ("platforms", _) => self.error(KEY, "platforms must be a list, such as [\"dstack-tdx\"]"),
                ("os_version", Value::String(version)) if !is_application && self.is_from_0_3_0(version) => self.warn(
                    KEY,
                    "dstack has removed os_version, and a guest that does not know the key does not boot. Remove it. \
                     The allowed image hash fixes the version",
                ),
                ("os_version", _) => self.error(
                    KEY,
                    "dstack has removed os_version, and newer guests do not boot with it. Remove it. The allowed image \
                     hash fixes the version",
                ),
                _ => self.error(KEY, format!("unknown key {name:?}, so its effect cannot be audited. Remove it")),
            }
        }
        let listed = requirements.get("platforms").and_then(Value::as_array);
        match is_application {
            true => self.application_platforms(listed),
            false => self.platforms(listed),
        }
    }

    /// Whether `synod deploy` of release 0.3.0 wrote this `os_version`. Only that release wrote `restart: on-failure`.
    /// Phala Cloud, which adds `features`, keeps a CVM's `os_version` through every upgrade.
    fn is_from_0_3_0(&self, version: &str) -> bool {
        let text = self
            .unchecked
            .get("docker_compose_file")
            .and_then(Value::as_str);
        text.is_some_and(|it| it.contains("\n    restart: on-failure\n"))
            || version == ">=0.6.5" && self.unchecked.contains_key("features")
    }

    /// Guard asks its agent for keys and a certificate, but for no quote, so it also runs on SEV-SNP.
    fn application_platforms(&mut self, listed: Option<&Vec<Value>>) {
        let is_known =
            |platform: &Value| platform == SEV_SNP || TDX.iter().any(|it| platform == it);
        let advice = format!("Set platforms to [\"{}\"], [\"{SEV_SNP}\"] or both", TDX[0]);
        match listed {
            Some(list) if !list.iter().any(is_known) => self.error(
                KEY,
                format!("platforms has neither Intel TDX nor AMD SEV-SNP. {advice}"),
            ),
            Some(list) if list.iter().all(is_known) => {}
            _ => self.warn(
                KEY,
                format!("a guest on another platform could get the application's keys. {advice}"),
            ),
        }
    }

    fn platforms(&mut self, listed: Option<&Vec<Value>>) {
        let is_tdx = |platform: &Value| TDX.iter().any(|it| platform == it);
        match listed {
            Some(list) if !list.iter().any(is_tdx) => {
                self.error(KEY, "platforms lacks Intel TDX, which a node needs. Write [\"dstack-tdx\"]");
            }
            Some(list) if list.iter().all(is_tdx) => {}
            _ => self.warn(
                KEY,
                "a guest without Intel TDX could get the cluster's keys, because the contract is not told the \
                 platform. Set platforms to [\"dstack-tdx\"]",
            ),
        }
    }
}
