//! Audits every key of an `app-compose.json`, against dstack 0.6's `AppCompose` and the boot scripts that read the file with `jq`.
//!
//! An error is a setting that lets unaudited code into the guest, or that Synod cannot run with. A warning is a weaker protection
//! than `synod compose` would write. Each check removes the keys that it knows. Any key that is left is an error, because a later
//! dstack may act on it.

mod application;
mod gateway;
mod requirements;

use super::unique::UniqueKeys;
use super::variables::Variables;
use super::{INIT, docker};
use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::fmt;
use synod_attest::variables::HASHES_OPTION;
use synod_node::Faults;

const BOM: char = '\u{feff}';
const WHOLE_FILE: &str = "file";

type Object = Map<String, Value>;

pub(super) struct Finding {
    pub(super) key: String,
    reason: String,
}

impl Finding {
    pub(super) fn new(key: &str, reason: impl Into<String>) -> Self {
        let (key, reason) = (key.to_owned(), reason.into());
        Self { key, reason }
    }
}

impl fmt::Display for Finding {
    /// Escapes control characters: both parts may quote a file that someone else wrote.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = format!("{}: {}", self.key, self.reason);
        line.chars().try_for_each(|c| match c.is_control() {
            true => write!(f, "{}", c.escape_default()),
            false => write!(f, "{c}"),
        })
    }
}

#[derive(Default)]
pub(super) struct Report {
    pub(super) errors: Vec<Finding>,
    pub(super) warnings: Vec<Finding>,
    /// What an application's file protects.
    pub(super) summary: Vec<String>,
    pub(super) variables: Variables,
    /// The hashes of the files that travel with its variables.
    pub(super) files: synod_compose::files::Hashes,
}

pub(super) fn parse(text: &str) -> anyhow::Result<Object> {
    ensure!(
        !text.starts_with(BOM),
        "the file starts with a byte order mark, which dstack cannot parse and which changes the hash. Save it without one"
    );
    serde_json::from_str(text).context("the file is not valid JSON")
}

/// `kms_id`, in lower-case hex, is the `key_provider_id` that the file must have.
pub(super) fn audit(text: &str, kms_id: Option<&str>) -> anyhow::Result<Report> {
    let mut audit = Audit {
        unchecked: parse(text)?,
        report: Report::default(),
    };
    audit.encoding(text);
    // These three read keys that later checks remove.
    let is_application = audit.is_application();
    match is_application {
        true => audit.application(),
        false => audit.gateway(),
    }
    audit.requirements(is_application);
    audit.format();
    audit.runner();
    audit.scripts();
    audit.init_script(is_application);
    if !is_application {
        audit.containers();
    }
    audit.registry();
    audit.keys(kms_id);
    audit.storage();
    audit.visibility_and_time();
    for key in std::mem::take(&mut audit.unchecked).keys() {
        audit.error(
            key,
            "unknown key, so its effect cannot be audited. Remove it",
        );
    }
    let mut report = audit.report;
    let keeps_old_containers = report.warnings.iter().any(|it| it.key == "init_script");
    let pins_kms = parse(text)?
        .get("key_provider_id")
        .is_some_and(|it| it != "");
    if keeps_old_containers || !pins_kms || !report.errors.is_empty() {
        report.variables.doubt();
    }
    Ok(report)
}

struct Audit {
    unchecked: Object,
    report: Report,
}

impl Audit {
    fn error(&mut self, key: &str, reason: impl Into<String>) {
        self.report.errors.push(Finding::new(key, reason));
    }

    fn warn(&mut self, key: &str, reason: impl Into<String>) {
        self.report.warnings.push(Finding::new(key, reason));
    }

    /// `None` if the key is absent, or has the wrong type, which is reported.
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Option<T> {
        serde_json::from_value(self.unchecked.remove(key)?)
            .map_err(|why| self.error(key, why.to_string()))
            .ok()
    }

    fn require<T: DeserializeOwned>(&mut self, key: &str) -> Option<T> {
        if !self.unchecked.contains_key(key) {
            self.error(key, "this required key is missing. Add it");
        }
        self.take(key)
    }

    fn one_of(&mut self, key: &str, found: Option<Value>, supported: &[Value]) {
        if let Some(found) = found.filter(|found| !supported.contains(found)) {
            let supported = Value::from(supported);
            self.error(key, format!("expected one of {supported}, found {found}"));
        }
    }

    fn encoding(&mut self, text: &str) {
        if let Err(why) = serde_json::from_str::<UniqueKeys>(text) {
            self.error(
                WHOLE_FILE,
                format!("{why}. Parsers disagree on which value counts. Keep only one"),
            );
        }
        if text.trim() != text {
            self.warn(
                WHOLE_FILE,
                "the hash includes the white space around the JSON, such as a final newline. Remove it if the deployed file has none",
            );
        }
    }

    fn format(&mut self) {
        let version = self.require("manifest_version");
        let supported = [json!(1), json!(2), json!("1"), json!("2"), json!("3")];
        self.one_of("manifest_version", version, &supported);
        let version = self.take("event_log_version");
        self.one_of("event_log_version", version, &[json!(1), json!(2)]);
        self.require::<String>("name");
        // Phala Cloud writes these two; the guest does not read them
        self.take::<Option<String>>("salt");
        self.take::<Option<String>>("default_gateway_domain");
        let features: Vec<String> = self.take("features").unwrap_or_default();
        for feature in features {
            self.one_of(
                "features",
                Some(feature.into()),
                &[json!("kms"), json!("tproxy-net")],
            );
        }
    }

    fn runner(&mut self) {
        let runner = self.require::<String>("runner");
        if let Some(runner) = runner.filter(|runner| runner != "docker-compose") {
            self.error(
                "runner",
                format!("{runner:?} does not start the audited compose file with Docker. Use \"docker-compose\""),
            );
        }
        if self.unchecked.remove("snapshotter").is_some() {
            self.error(
                "snapshotter",
                "dstack does not boot with this key and the docker-compose runner. Remove it",
            );
        }
    }

    fn scripts(&mut self) {
        for (key, reason) in [
            (
                "bash_script",
                "the bash runner runs this script as root in the guest. Remove it",
            ),
            (
                "pre_launch_script",
                "this script runs as root in the guest. Phala Cloud's default script installs SSH keys that are not measured. \
                 Leave it empty (phala deploy --no-pre-launch-script)",
            ),
        ] {
            if self.take::<String>(key).is_some_and(|it| !is_blank(&it)) {
                self.error(key, reason);
            }
        }
    }

    fn init_script(&mut self, is_required: bool) {
        let key = "init_script";
        if let Some(single @ Value::String(_)) = self.unchecked.get_mut(key) {
            *single = Value::Array(vec![single.take()]);
        }
        let mut scripts: Vec<String> = self.take::<Option<_>>(key).flatten().unwrap_or_default();
        scripts.retain(|script| !is_blank(script));
        let is_ours = |script: &String| script.trim_end_matches('\n') == INIT;
        if !scripts.iter().all(is_ours) {
            self.error(
                key,
                format!("an unknown script runs as root in the guest. Keep only {INIT:?}"),
            );
        }
        if is_required && !scripts.iter().any(is_ours) {
            self.error(
                key,
                format!("the host could start an old container, with its old options and binary, under this hash. Set it to {INIT:?}"),
            );
        } else if !scripts.iter().any(is_ours) {
            self.warn(
                key,
                "nothing removes old containers at boot. If this app id ever ran another compose file, the host can restart that \
                 file's container under this hash. Use a new app id for each compose file (docs/cluster/deploy.md)",
            );
        }
    }

    fn containers(&mut self) {
        let key = "docker_compose_file";
        let text = self.require::<String>(key);
        let passed_on = match text.as_deref().map(|text| (text, docker::check(text))) {
            Some((text, Ok(passed_on))) => {
                self.startup(key, text);
                self.report.variables = match docker::options(text) {
                    Ok(options) if options.contains_key(HASHES_OPTION) => Variables::Authenticated,
                    Ok(_) => Variables::with_unchecked(passed_on.clone()),
                    Err(_) => Variables::Unknown,
                };
                passed_on
            }
            Some((_, Err(why))) => {
                self.error(key, format!("{why:#}"));
                BTreeSet::new()
            }
            None => BTreeSet::new(),
        };
        // dstack gives these to the root shell that runs Docker Compose, where BASH_ENV or COMPOSE_FILE would select other code
        let key = "allowed_envs";
        let allowed: BTreeSet<String> = self.take(key).unwrap_or_default();
        let per_node = docker::per_node();
        for name in allowed.iter().filter(|it| !per_node.contains(it)) {
            self.error(
                key,
                format!("{name:?} is not a per-node setting of Synod, and the host could set it for the guest's boot script. Remove it"),
            );
        }
        for name in passed_on.difference(&allowed) {
            self.warn(
                key,
                format!(
                    "the compose file uses {name}, but dstack drops it. Add it if the node needs it"
                ),
            );
        }
    }

    fn registry(&mut self) {
        let login = self.take::<Option<Object>>("docker_config").flatten();
        let is_set = |value: &Value| !value.is_null() && value != "";
        if login.unwrap_or_default().values().any(is_set) {
            self.error(
                "docker_config",
                "registry settings are not audited, and dstack 0.5.5 and later ignore them. Remove them",
            );
        }
    }

    fn startup(&mut self, key: &str, text: &str) {
        match docker::check_startup(text).map_err(anyhow::Error::downcast::<Faults>) {
            Ok(warnings) => warnings.into_iter().for_each(|it| self.warn(key, it)),
            Err(Ok(Faults(faults))) => faults.iter().for_each(|it| self.error(key, it.to_string())),
            Err(Err(why)) => self.error(key, format!("{why:#}")),
        }
    }

    fn keys(&mut self, kms_id: Option<&str>) {
        let kms = self.take("kms_enabled").unwrap_or(false);
        let local = self.take("local_key_provider_enabled").unwrap_or(false);
        let named = self.take::<Option<String>>("key_provider").flatten();
        let provider = match (named.as_deref(), kms, local) {
            (Some(named), ..) => named,
            (None, true, _) => "kms",
            (None, false, true) => "local",
            (None, false, false) => "none",
        };
        if provider != "kms" {
            self.error(
                "key_provider",
                format!("the guest would use {provider:?}, but the contract registers only keys that a KMS signed. Use \"kms\""),
            );
        }
        let key = "key_provider_id";
        let pinned: String = self.take(key).unwrap_or_default();
        match (
            synod_command::parse::typed_hex(&pinned)
                .ok()
                .map(hex::encode),
            kms_id,
        ) {
            (None, _) => self.error(key, "the value is not hex. Use the KMS's caPubkey"),
            (Some(found), Some(expected)) if found != expected => {
                self.error(
                    key,
                    format!("expected {expected:?} (--kms-id), found {found:?}"),
                );
            }
            (Some(_), _) => {}
        }
        if self.take("no_instance_id") == Some(true) {
            self.error(
                "no_instance_id",
                "all nodes would share one disk key, and a node cannot register without an instance id. Set it to false",
            );
        }
    }

    fn storage(&mut self) {
        let file_system = self.take::<Option<Value>>("storage_fs").flatten();
        if file_system.as_ref().is_some_and(|it| it == "ext4") {
            self.warn(
                "storage_fs",
                "ext4 does not detect changes that the host makes to the encrypted disk. Prefer zfs",
            );
        }
        self.one_of("storage_fs", file_system, &[json!("zfs"), json!("ext4")]);
        self.take::<bool>("storage_discard");
        let swap = self.take::<Value>("swap_size");
        if swap.is_some_and(|size| size != 0 && size != "0") {
            self.warn(
                "swap_size",
                "swap writes the node's memory, including its keys, to the encrypted disk. Prefer 0",
            );
        }
        let volumes: Vec<Value> = self.take("verity_volumes").unwrap_or_default();
        if !volumes.is_empty() {
            self.error(
                "verity_volumes",
                "a volume can be mounted over the guest's programs, and its content is not in this file. Remove it",
            );
        }
    }

    fn visibility_and_time(&mut self) {
        // The node's log and its measurements hold no secret.
        for key in ["public_logs", "public_sysinfo", "public_tcbinfo"] {
            self.take::<Option<bool>>(key);
        }
        if self.take("secure_time") == Some(false) {
            self.warn(
                "secure_time",
                "the guest boots without waiting for authenticated time, so the host sets its first clock. Prefer true",
            );
        }
    }
}

fn is_blank(script: &str) -> bool {
    script.trim_matches([' ', '\t', '\n']).is_empty()
}
