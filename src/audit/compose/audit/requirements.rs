//! Audits `requirements`, which the guest enforces before it asks the KMS for keys.

use super::{Audit, Object};
use serde_json::Value;

const KEY: &str = "requirements";
const TDX: [&str; 2] = ["dstack-tdx", "dstack-gcp-tdx"];

impl Audit {
    pub(super) fn requirements(&mut self) {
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
                ("ephemeral_data_disk", _) => self.error(
                    KEY,
                    "ephemeral_data_disk erases the node's log and wallet salt at every boot. Remove it",
                ),
                ("health_check", _) => self.error(KEY, "health_check must be true or false"),
                ("platforms", _) => self.error(KEY, "platforms must be a list, such as [\"dstack-tdx\"]"),
                ("os_version", Value::String(_) | Value::Null) => self.warn(
                    KEY,
                    "dstack has removed os_version, and a guest that does not know the key does not boot. Remove it. \
                     The allowed image hash fixes the version",
                ),
                ("os_version", _) => self.error(KEY, "dstack has removed os_version. Remove it"),
                _ => self.error(KEY, format!("unknown key {name:?}, so its effect cannot be audited. Remove it")),
            }
        }
        self.platforms(requirements.get("platforms").and_then(Value::as_array));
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
