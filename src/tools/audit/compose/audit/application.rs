//! Audits the keys in which an application's `app-compose.json` differs from a node's.

use super::Audit;
use crate::compose::UNPINNED_KMS;
use crate::compose::application::{self, Severity};
use serde_json::Value;
use std::collections::BTreeSet;

impl Audit {
    pub(super) fn is_application(&self) -> bool {
        let text = self
            .unchecked
            .get("docker_compose_file")
            .and_then(Value::as_str);
        text.is_some_and(application::is_application)
    }

    /// It reads keys that the shared checks remove later.
    pub(super) fn application(&mut self) {
        let key = "docker_compose_file";
        let review = application::review(&self.require::<String>(key).unwrap_or_default());
        for (severity, finding) in review.findings {
            match severity {
                Severity::Warning => self.warn(key, finding),
                Severity::FirstStart | Severity::Error => self.error(key, finding),
            }
        }
        if let Some(platforms) = &review.platforms {
            self.require_platforms(platforms);
        }
        self.report.summary = review.summary;
        self.report.files = review.files;
        self.report.variables = review.authentication;
        let key = "allowed_envs";
        let allowed: BTreeSet<String> = self.take(key).unwrap_or_default();
        for name in allowed.difference(&review.variables) {
            let why = "is no value of the compose file, and the host could set it for the guest's boot script. Remove it";
            self.error(key, format!("{name:?} {why}"));
        }
        for name in review.variables.difference(&allowed) {
            self.warn(
                key,
                format!("the compose file uses {name}, but dstack drops it"),
            );
        }
        if self
            .unchecked
            .get("key_provider_id")
            .is_none_or(|it| it == "")
        {
            match review.is_development {
                true => self.warn("key_provider_id", UNPINNED_KMS),
                false => self.error("key_provider_id", UNPINNED_KMS),
            }
        }
        if self
            .unchecked
            .get("public_logs")
            .is_some_and(|it| it == true)
        {
            self.warn(
                "public_logs",
                "anybody can read all that the services print",
            );
        }
        let requirements = self
            .unchecked
            .get_mut("requirements")
            .and_then(Value::as_object_mut);
        if requirements.and_then(|it| it.remove("ephemeral_data_disk")) == Some(Value::Bool(true)) {
            self.warn("requirements", "with ephemeral_data_disk, a reboot erases what guard has kept while the cluster is behind");
        }
        // The gateway reaches only the application's own ports.
        for key in ["gateway_enabled", "tproxy_enabled", "port_policy"] {
            self.take::<Value>(key);
        }
    }

    /// The summary shows the platforms in `x-synod`, but the guest enforces those in `requirements`.
    fn require_platforms(&mut self, named: &BTreeSet<&str>) {
        let listed = self
            .unchecked
            .get("requirements")
            .and_then(|it| it["platforms"].as_array());
        let is_named = |it: &Value| it.as_str().is_some_and(|it| named.contains(it));
        if !listed.is_some_and(|it| it.iter().all(is_named)) {
            let why = "a guest on a platform that x-synod does not name could get the keys. Set platforms to";
            self.error(
                "requirements",
                format!("{why} {}", serde_json::json!(named)),
            );
        }
    }
}
