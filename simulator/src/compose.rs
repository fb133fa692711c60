//! Parses `app-compose.json`, and provides a default one for development.
//!
//! Unknown fields are ignored, as in a real guest. An unsupported value in a known field is an error.

use crate::{error::WorldError, keys::KeyProvider};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The default compose file.
pub const DEVELOPMENT_COMPOSE: &str = concat!(
    r#"{"manifest_version":2,"name":"synod-development","runner":"docker-compose","#,
    r#""docker_compose_file":"services: {}\n","key_provider":"kms","kms_enabled":true,"#,
    r#""no_instance_id":false,"public_tcbinfo":true}"#
);

/// Maximum size of a compose file, in bytes. dstack's own limit is of the same order.
const COMPOSE_MAX: usize = 256 * 1024;
/// dstack 0.6 runs at most this many init scripts.
const INIT_SCRIPTS_MAX: usize = 5;

/// File system of the guest's disk, which is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StorageFs {
    /// `ext4`, the simulator's default.
    #[default]
    Ext4,
    /// `zfs`.
    Zfs,
}

impl StorageFs {
    /// The name in the `storage-fs` event.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Zfs => "zfs",
        }
    }
}

/// The compose file fields that the simulator uses.
#[derive(Debug, Deserialize)]
pub(crate) struct Compose {
    /// Name of the app.
    #[serde(default)]
    pub name: String,
    /// Whether every instance has an empty instance id.
    #[serde(default)]
    pub no_instance_id: bool,
    /// File system of the disk.
    #[serde(default)]
    pub storage_fs: Option<StorageFs>,
    #[serde(default)]
    key_provider: Option<KeyProvider>,
    #[serde(default)]
    kms_enabled: bool,
    #[serde(default)]
    local_key_provider_enabled: bool,
}

impl Compose {
    /// Parses a compose file.
    pub(crate) fn parse(text: &str) -> Result<Self, WorldError> {
        if text.len() > COMPOSE_MAX {
            return Err(WorldError::Compose(format!(
                "{} bytes exceed the limit of {COMPOSE_MAX}",
                text.len()
            )));
        }
        if text.starts_with('\u{feff}') {
            return Err(WorldError::Compose(
                "it starts with a byte order mark, and removing that would change its hash"
                    .to_owned(),
            ));
        }
        if !text.trim_start().starts_with('{') {
            return Err(WorldError::Compose("it is not a JSON object".to_owned()));
        }
        serde_json::from_str(text).map_err(|error| WorldError::Compose(error.to_string()))
    }

    /// The key provider that the file selects, if any.
    pub(crate) fn key_provider(&self) -> Option<KeyProvider> {
        match (self.kms_enabled, self.local_key_provider_enabled) {
            _ if self.key_provider.is_some() => self.key_provider,
            (true, _) => Some(KeyProvider::Kms),
            (false, true) => Some(KeyProvider::Local),
            (false, false) => None,
        }
    }
}

/// The settings that only a 0.6 host measures.
#[derive(Debug)]
pub(crate) struct Measured {
    /// `manifest_version`, or 0 if there is none.
    pub manifest_version: u64,
    /// SHA-256 of each init script, in order.
    pub init_script_hashes: Vec<[u8; 32]>,
}

impl Measured {
    /// Reads them from `app-compose.json`.
    pub(crate) fn parse(text: &str) -> Result<Self, WorldError> {
        let invalid = |what: &str| WorldError::Compose(what.to_owned());
        let compose: Value =
            serde_json::from_str(text).map_err(|error| invalid(&error.to_string()))?;
        let manifest_version = match compose.get("manifest_version") {
            None => Some(0),
            Some(Value::String(version)) => version.parse().ok(),
            Some(version) => version.as_u64(),
        };
        let scripts = match compose.get("init_script") {
            None | Some(Value::Null) => &[],
            Some(Value::Array(scripts)) => scripts.as_slice(),
            Some(script) => std::slice::from_ref(script),
        };
        if scripts.len() > INIT_SCRIPTS_MAX {
            return Err(invalid(&format!(
                "init_script has {} scripts, and the limit is {INIT_SCRIPTS_MAX}",
                scripts.len()
            )));
        }
        Ok(Self {
            manifest_version: manifest_version
                .ok_or_else(|| invalid("manifest_version is not a whole number"))?,
            init_script_hashes: scripts
                .iter()
                .map(|script| Some(Sha256::digest(script.as_str()?).into()))
                .collect::<Option<_>>()
                .ok_or_else(|| invalid("init_script is not a string or a list of strings"))?,
        })
    }
}

/// The default compose file for this key provider.
pub(crate) fn development(provider: KeyProvider) -> String {
    let name = match provider {
        KeyProvider::Kms => return DEVELOPMENT_COMPOSE.to_owned(),
        KeyProvider::Local => "local",
        KeyProvider::Tpm => "tpm",
        KeyProvider::None => "none",
    };
    DEVELOPMENT_COMPOSE.replace(
        r#""key_provider":"kms","kms_enabled":true"#,
        &format!(r#""key_provider":"{name}","kms_enabled":false"#),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_compose_file_selects_the_key_provider() {
        for provider in [
            KeyProvider::Kms,
            KeyProvider::Local,
            KeyProvider::Tpm,
            KeyProvider::None,
        ] {
            let compose = Compose::parse(&development(provider)).unwrap();
            assert_eq!(compose.key_provider(), Some(provider));
        }
    }

    #[test]
    fn key_provider_falls_back_to_the_enabled_flags() {
        for (text, provider) in [
            ("{}", None),
            (r#"{"kms_enabled":true}"#, Some(KeyProvider::Kms)),
            (
                r#"{"local_key_provider_enabled":true}"#,
                Some(KeyProvider::Local),
            ),
            (
                r#"{"key_provider":"tpm","kms_enabled":true}"#,
                Some(KeyProvider::Tpm),
            ),
        ] {
            assert_eq!(Compose::parse(text).unwrap().key_provider(), provider);
        }
    }

    #[test]
    fn invalid_compose_files_are_rejected() {
        for text in [
            "",
            "[]",
            "services: {}",
            "{",
            r#"{"name":1}"#,
            r#"{"storage_fs":"ntfs"}"#,
            r#"{"key_provider":"sgx"}"#,
        ] {
            let refused = Compose::parse(text);
            assert!(matches!(refused, Err(WorldError::Compose(_))), "{text}");
        }
        let long = format!("{{\"name\":\"{}\"}}", "x".repeat(COMPOSE_MAX));
        assert!(Compose::parse(&long).is_err());
    }
}
