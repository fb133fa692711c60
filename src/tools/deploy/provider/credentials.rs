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
    None,
    /// Whatever `vmm-cli.py` finds in its variables or its configuration.
    OfCli,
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
            None if journal.records_credentials => BTreeMap::new(),
            // These hosts have seen the CLI's credential already.
            None => BTreeMap::from_iter(
                journal
                    .cvms
                    .iter()
                    .map(|it| (it.host.clone(), Credential::OfCli)),
            ),
        };
        hosts.retain(|host, _| {
            journal
                .cvms
                .iter()
                .any(|it| it.host == *host && !it.is_deleted)
        });
        let is_only_host =
            spec.nodes.len() == 1 && journal.cvms.is_empty() && spec.application.is_none();
        for (number, node) in &spec.nodes {
            let own = read(node, &folder.base)
                .with_context(|| format!("{}: cannot read `credential`", spec.table_of(*number)))?;
            let credential = match (own, hosts.get(&node.host)) {
                (Some(own), _) => own,
                (None, Some(Credential::OfCli)) => Credential::OfCli,
                (None, None) if is_only_host => Credential::OfCli,
                (None, _) => Credential::None,
            };
            hosts.insert(node.host.clone(), credential);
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

    pub(crate) fn has_shared_one(&self) -> bool {
        self.0
            .values()
            .filter(|it| matches!(it, Credential::OfCli))
            .count()
            > 1
    }

    /// The variables for a call to this host. An empty one hides the value in the CLI's configuration.
    pub(crate) fn variables<'a>(&'a self, host: &'a str) -> Vec<(&'static str, &'a str)> {
        // The CLI ignores a `--url` that equals its default.
        let url = ("DSTACK_VMM_URL", host);
        let (token, user, password) = match self.0.get(host) {
            Some(Credential::OfCli) => return vec![url],
            Some(Credential::Own { user: None, secret }) => (secret.as_str(), "", ""),
            Some(Credential::Own {
                user: Some(user),
                secret,
            }) => ("", user.as_str(), secret.as_str()),
            Some(Credential::None) | None => ("", "", ""),
        };
        vec![
            url,
            ("DSTACK_VMM_TOKEN", token),
            ("DSTACK_VMM_AUTH_USER", user),
            ("DSTACK_VMM_AUTH_PASSWORD", password),
        ]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_of_release_030_keep_the_clis_credential() {
        let recorded =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/compat/deploy-0.3.0/dstack");
        let read = |name| std::fs::read(recorded.join(name)).unwrap();
        let mut spec = crate::file::parse(&read("deploy.toml")).unwrap();
        let mut journal: Journal = serde_json::from_slice(&read("state.json")).unwrap();
        let (old, new) = (spec.nodes[&1].host.clone(), "https://new.example");
        spec.nodes.get_mut(&3).unwrap().host = new.to_owned();
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open(dir.path().join("deploy")).unwrap();
        let hides_it = |journal: &Journal, host| {
            let credentials = Credentials::load(&spec, &folder, journal).unwrap();
            credentials
                .variables(host)
                .contains(&("DSTACK_VMM_TOKEN", ""))
        };
        assert!(!hides_it(&journal, &old) && hides_it(&journal, new));

        Credentials::load(&spec, &folder, &journal)
            .unwrap()
            .save(&folder)
            .unwrap();
        journal.records_credentials = true;
        journal.assign("synod", 3, new);
        assert!(!hides_it(&journal, &old) && hides_it(&journal, new));

        std::fs::remove_file(folder.path.join(FILE)).unwrap();
        assert!(hides_it(&journal, &old) && hides_it(&journal, new));
    }
}
