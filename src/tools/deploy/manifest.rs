//! `app-compose.json`: the keys that a deployment writes, and those that no change to them may remove.

use super::file::{Kind, Spec};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use synod_audit::compose;
use synod_wire::Hash;

/// Sorted, unlike `serde_json`'s own map.
pub(super) type Keys = BTreeMap<String, Value>;

/// How the files are written. Any difference changes the compose hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// With `restart: on-failure` and `requirements.os_version`. A running cluster keeps it until its next upgrade.
    Release030,
    Current,
}

pub(super) fn hash(text: &str) -> Hash {
    Hash(Sha256::digest(text).into())
}

pub(super) fn write(spec: &Spec, format: Format, kms_id: &str, yaml: &str) -> Result<String> {
    let mut keys: Keys =
        serde_json::from_str(&compose::app_compose(&spec.name, Some(kms_id), yaml)?)?;
    let mut requirements = json!({ "platforms": ["dstack-tdx"] });
    if format == Format::Release030 {
        requirements = json!({ "os_version": ">=0.6.5", "platforms": ["dstack-tdx"] });
        if spec.provider == Kind::Phala {
            keys.extend(phala_keys(json!(compose::INIT)));
        }
    }
    keys.insert("manifest_version".to_owned(), json!("3"));
    keys.insert("requirements".to_owned(), requirements);
    keys.extend(spec.compose_keys.clone());
    keys.retain(|_, value| !value.is_null());
    Ok(serde_json::to_string(&keys)?)
}

/// The keys that Phala is known to fill in before it takes the hash.
pub(super) fn phala_keys(init_script: Value) -> impl Iterator<Item = (String, Value)> {
    let scripts = match init_script {
        Value::Array(scripts) => scripts,
        script => vec![script],
    };
    let keys = [
        ("features", json!(["kms", "tproxy-net"])),
        ("init_script", scripts.into()),
        ("key_provider", json!("kms")),
        ("local_key_provider_enabled", json!(false)),
        ("no_instance_id", json!(false)),
        ("storage_fs", json!("zfs")),
        ("tproxy_enabled", json!(true)),
    ];
    keys.into_iter()
        .map(|(name, value)| (name.to_owned(), value))
}

pub(super) fn init_scripts(keys: &Keys) -> Vec<&str> {
    match keys.get("init_script") {
        Some(Value::Array(scripts)) => scripts.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(script)) => vec![script],
        _ => Vec::new(),
    }
}

/// Newer guests do not boot with this key.
pub(super) fn has_os_version(keys: &Keys) -> bool {
    keys.get("requirements")
        .is_some_and(|it| it.get("os_version").is_some())
}

/// Runs the audit of `synod compose`, and returns its warnings. It also insists on the protections that this audit
/// only recommends. `fixed` has the platforms, the Docker Compose file and the variables that it must keep.
/// `cleanup` is the hash of the init script that the owner has accepted in place of Synod's.
pub(super) fn audit(
    text: &str,
    kms_id: &str,
    fixed: &Value,
    cleanup: Option<Hash>,
) -> Result<Vec<String>> {
    let mut keys: Keys = serde_json::from_str(text)?;
    let get = |name: &str| keys.get(name).unwrap_or(&Value::Null);
    ensure!(
        get("requirements")["platforms"] == fixed["requirements"]["platforms"],
        "requirements: platforms must be {}, or a guest on another platform could get the keys",
        fixed["requirements"]["platforms"]
    );
    ensure!(
        *get("docker_compose_file") == fixed["docker_compose_file"],
        "docker_compose_file: it must be the one that `synod deploy` writes"
    );
    ensure!(
        *get("allowed_envs") == fixed["allowed_envs"],
        "allowed_envs: it must be the list that `synod deploy` writes"
    );
    ensure!(
        fixed["public_logs"] != false || *get("public_logs") == false,
        "public_logs: it must be false, or anybody could read the containers' output"
    );
    let scripts = Vec::from_iter(init_scripts(&keys).into_iter().map(hash));
    ensure!(
        scripts == [cleanup.unwrap_or(hash(compose::INIT))],
        "init_script: it must be the one script that removes old containers, or a host could run an earlier version. \
         On Phala, `cleanup-script` cannot change once a CVM exists"
    );
    if cleanup.is_none() {
        return compose::audited(text, kms_id);
    }
    keys.insert("init_script".to_owned(), compose::INIT.into());
    compose::audited(&serde_json::to_string(&keys)?, kms_id)
}
