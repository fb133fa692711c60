//! The credential of each dstack host. A host's operator sees the one that it is sent, so no other host may accept it.

use crate::file::{Node, Spec};
use crate::journal::{Folder, Journal};
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use synod_command::owner;

/// A host that has left the deployment file still needs its credential, for the deletion of its CVM.
const FILE: &str = "credentials.json";
const SECRET_BYTES_MAX: u64 = 4_096;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Credential {
    /// Up to release 0.6.0, `of_cli` left the credential to dstack's own client.
    #[serde(alias = "of_cli")]
    None,
    /// A bearer token, or with a user the password for HTTP Basic authentication.
    Own {
        user: Option<String>,
        secret: String,
    },
}

/// By the URL of the host.
#[derive(Default)]
pub(crate) struct Credentials(BTreeMap<String, Credential>);

impl Credentials {
    pub(crate) fn load(spec: &Spec, folder: &Folder, journal: &Journal) -> Result<Self> {
        let mut hosts: BTreeMap<String, Credential> = match folder.read(FILE)? {
            Some(text) => serde_json::from_str(&text).ok().with_context(|| {
                let path = folder.path.join(FILE);
                format!("{} is damaged. Restore it from a copy", path.display())
            })?,
            None => BTreeMap::new(),
        };
        hosts.retain(|host, _| {
            journal
                .cvms
                .iter()
                .any(|it| it.host == *host && !it.is_deleted)
        });
        for (number, node) in &spec.nodes {
            let own = read(node, &folder.base)
                .with_context(|| format!("{}: cannot read `credential`", spec.table_of(*number)))?;
            hosts.insert(node.host.clone(), own.unwrap_or(Credential::None));
        }
        let mut secrets = BTreeMap::new();
        for (host, credential) in &hosts {
            if let Credential::Own { secret, .. } = credential
                && let Some(other) = secrets.insert(secret, host)
            {
                bail!(
                    "{other} and {host} have the same `credential`, so each one's operator could control the other. \
                     Give each host its own"
                );
            }
        }
        Ok(Self(hosts))
    }

    pub(crate) fn save(&self, folder: &Folder) -> Result<()> {
        folder.write(FILE, &serde_json::to_string_pretty(&self.0)?)
    }

    /// The user and the secret for this host, and for no other.
    pub(crate) fn login(&self, host: &str) -> Option<(Option<String>, String)> {
        match self.0.get(host)? {
            Credential::Own { user, secret } => Some((user.clone(), secret.clone())),
            Credential::None => None,
        }
    }
}

/// `base` is the folder of the deployment file. No error quotes the secret.
fn read(node: &Node, base: &Path) -> Result<Option<Credential>> {
    let Some(source) = &node.credential else {
        return Ok(None);
    };
    let path = |text| {
        anyhow::Ok(base.join(synod_input::path(
            text,
            synod_command::variable("HOME").as_deref(),
        )?))
    };
    let secret = if let Some(file) = source.strip_prefix("file:") {
        let file = path(file)?;
        let bytes =
            owner::read(&file, SECRET_BYTES_MAX).with_context(|| file.display().to_string())?;
        synod_input::secret(&bytes)?
    } else if let Some(name) = source.strip_prefix("env:") {
        synod_command::variable(name.trim())
            .with_context(|| format!("the variable {name} is not set"))?
    } else {
        ensure!(
            !path(source).is_ok_and(|it| it.is_file()),
            "it is the path of a file. Write file:PATH to read the secret from it"
        );
        source.clone()
    };
    // A password may have spaces at its ends, and a token cannot.
    let secret = match node.user {
        Some(_) => secret,
        None => secret.trim().to_owned(),
    };
    ensure!(
        !secret.is_empty() && !secret.contains(char::is_control),
        "the secret must be one line of text"
    );
    let user = node.user.clone();
    Ok(Some(Credential::Own { user, secret }))
}

#[test]
fn the_credentials_of_earlier_releases_open() {
    let text = r#"{"a": "of_cli", "b": "none", "c": {"own": {"user": null, "secret": "s"}}}"#;
    let credentials = Credentials(serde_json::from_str(text).unwrap());
    let logins = ["a", "b", "c", "d"].map(|it| credentials.login(it));
    assert_eq!(logins, [None, None, Some((None, "s".to_owned())), None]);
}
