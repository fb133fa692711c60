//! Audits `requirements`, which the guest enforces before it asks the KMS for keys.

use super::{Audit, Object};
use serde_json::Value;

const KEY: &str = "requirements";
const TDX: [&str; 2] = ["dstack-tdx", "dstack-gcp-tdx"];
const OS_VERSION_MIN: [u32; 3] = [0, 6, 5];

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
                | ("os_version", Value::String(_) | Value::Null)
                | ("gpu_policy" | "launch_token_hash" | "tdx_measure_acpi_tables", _) => {}
                ("ephemeral_data_disk", _) => self.error(
                    KEY,
                    "ephemeral_data_disk erases the node's log and wallet salt at every boot. Remove it",
                ),
                ("health_check", _) => self.error(KEY, "health_check must be true or false"),
                ("platforms", _) => self.error(KEY, "platforms must be a list, such as [\"dstack-tdx\"]"),
                ("os_version", _) => self.error(KEY, "os_version must be a string, such as \">=0.6.5\""),
                _ => self.error(KEY, format!("unknown key {name:?}, so its effect cannot be audited. Remove it")),
            }
        }
        self.platforms(requirements.get("platforms").and_then(Value::as_array));
        let versions = requirements.get("os_version").and_then(Value::as_str);
        if !versions.is_some_and(excludes_old_images) {
            self.warn(
                KEY,
                "os_version allows images that have known flaws or lose their keys in a rotation. Write \">=0.6.5\"",
            );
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

/// All comparators of a semantic version requirement must hold, so one lower bound is enough.
fn excludes_old_images(requirement: &str) -> bool {
    requirement.split(',').any(|comparator| {
        let version = comparator
            .trim_start_matches([' ', '>', '=', '^', '~'])
            .trim_end();
        let numbers: Vec<u32> = version.split('.').map_while(|it| it.parse().ok()).collect();
        numbers[..] >= OS_VERSION_MIN[..]
    })
}
