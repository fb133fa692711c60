//! The records of an application's versions, from which a revert goes back. They hold the secrets of the variables.

use super::env_file::Variables;
use crate::journal::{self, Folder};
use crate::protect::ingress::Domains;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use synod_audit::compose::application::client::{Client, Kind};
use synod_audit::compose::application::layout::INSTALLER;
use synod_audit::compose::application::outer;
use synod_compose::files::{self, Files};
use synod_compose::variables::REGISTRY_LOGIN;
use synod_compose::{Application, Yaml, syntax};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    /// The version that was last deployed from the owner's files, whether it has come up or not.
    Latest,
    /// The version that last served.
    Served,
    /// The version that served before that one. A revert deletes it, so that repeating the command goes no further back.
    Previous,
}

impl Slot {
    /// Where a revert goes: behind the upgrade that is under way, or else behind the last one.
    pub(super) fn way_back(record: &journal::Application) -> Self {
        match &record.upgrade {
            Some(upgrade) if !upgrade.rejects_served => Self::Served,
            Some(_) | None => Self::Previous,
        }
    }

    fn file(self) -> &'static str {
        match self {
            Self::Latest => "latest.json",
            Self::Served => "served.json",
            Self::Previous => "previous.json",
        }
    }

    pub(super) fn read(self, folder: &Folder) -> Result<Option<Recorded>> {
        let parsed = folder
            .read(self.file())?
            .map(|it| serde_json::from_str(&it));
        let path = folder.path.join(self.file());
        (parsed.transpose()).with_context(|| format!("{} is damaged. Delete it", path.display()))
    }

    pub(super) fn write(self, folder: &Folder, version: &Recorded) -> Result<()> {
        folder.write(self.file(), &serde_json::to_string(version)?)
    }

    pub(super) fn clear(self, folder: &Folder) -> Result<()> {
        let path = folder.path.join(self.file());
        if path.try_exists()? {
            std::fs::remove_file(path)?;
        }
        Ok(())
    }
}

/// What the CVMs run in one version.
#[derive(Serialize, Deserialize)]
pub(super) struct Recorded {
    pub kms_id: String,
    pub yaml: String,
    pub json: String,
    pub summary: Vec<String>,
    pub domains: Domains,
    pub variables: Variables,
}

impl Recorded {
    /// The version that a revert replaces.
    pub(super) fn newest(folder: &Folder) -> Result<Option<Self>> {
        match Slot::Latest.read(folder)? {
            Some(latest) => Ok(Some(latest)),
            None => Slot::Served.read(folder),
        }
    }

    fn service(&self, name: &str) -> Result<Yaml> {
        Ok(Yaml::parse(&self.yaml)?.get("services").get(name).clone())
    }

    pub(super) fn guard(&self) -> Result<Client> {
        Client::read(Kind::Guard, &self.service(outer::SERVICE)?)
    }

    pub(super) fn application(&self) -> Result<Application> {
        Application::parse(
            self.guard()?
                .value("compose")
                .context("it has no services")?,
        )
    }

    /// Whether both have the same image of Synod, which their installers name.
    pub(super) fn has_guard_of(&self, other: &Self) -> bool {
        self.service(INSTALLER).ok() == other.service(INSTALLER).ok()
    }

    /// The private files and values that its CVMs get.
    pub(super) fn files(&self) -> Result<Files> {
        let sent = |name: &str| self.variables.get(name).cloned().unwrap_or_default();
        let packed = files::VARIABLES.map(sent).concat();
        Files::unpack(&self.application()?.settings.files, &packed)
    }

    /// Each variable of the application with its values, by the service that gets it. `.env` has no service.
    fn values(&self) -> Result<BTreeSet<(String, String, String)>> {
        let mut application = self.application()?;
        let sent = |name: &str| self.variables.get(name).cloned().unwrap_or_default();
        let files = self.files()?;
        files.add_environments(&mut application.file);
        let names = application.variables.iter();
        let dotenv = names.filter_map(|it| Some((it.clone(), files.variable(it)?)));
        let login = BTreeMap::from(REGISTRY_LOGIN.map(|it| (it.to_owned(), sent(it))));
        let shared = dotenv.chain(login);
        let mut all = BTreeSet::from_iter(shared.map(|(name, value)| (name, String::new(), value)));
        for (service, definition) in application.file.get("services").entries() {
            for (name, value) in syntax::environment(definition) {
                all.insert((
                    name.to_owned(),
                    service.clone(),
                    value.unwrap_or_default().to_owned(),
                ));
            }
        }
        Ok(all)
    }

    /// The names of the variables that have another value in `other`, or exist in only one of the two.
    pub(super) fn changed_variables(&self, other: &Self) -> Result<BTreeSet<String>> {
        let changed = &self.values()? ^ &other.values()?;
        Ok(changed.into_iter().map(|(name, ..)| name).collect())
    }
}
