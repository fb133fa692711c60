//! A whole application, as its Docker Compose file describes it. `synod compose protect`, the audit and guard all read
//! the file through this module, so they agree on what is protected.

use crate::databases::{self, Database, Findings};
use crate::logins::{self, View};
use crate::paths::{DIR, LOCAL, ROOT, VOLUMES};
use crate::ports::{self, Port};
use crate::settings::{self, KEY, Settings, Storage};
use crate::syntax::{Mount, Source};
use crate::yaml::Yaml;
use crate::{files, paths, variables};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;

/// Linux limits one argument to 128 KiB, and guard gets the file as one.
const FILE_BYTES_MAX: usize = 120 << 10;

const REGENERATE: &str = "Write the file again with `synod compose protect`";

pub struct Application {
    pub file: Yaml,
    pub settings: Settings,
    /// The volumes that a service mounts.
    pub volumes: Vec<Volume>,
    pub guest_paths: Vec<GuestPath>,
    pub ports: Vec<Port>,
    pub databases: Vec<Database>,
    /// The variables that Docker Compose needs for the file. Only the gateway's domain comes from dstack.
    pub variables: BTreeSet<String>,
    pub findings: Findings,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    pub storage: Storage,
}

impl Volume {
    /// Where its files are in guard's container.
    pub fn folder(&self) -> String {
        match self.storage {
            Storage::Write | Storage::Fsync => format!("{DIR}/{ROOT}/{VOLUMES}/{}", self.name),
            Storage::Local => format!("{LOCAL}/{}", self.name),
        }
    }
}

/// A file or folder of the guest that guard's container passes on to a service.
pub struct GuestPath {
    pub path: String,
    pub is_read_only: bool,
}

impl Application {
    /// Reads a file in which every data folder is a named volume.
    pub fn parse(text: &str) -> Result<Self> {
        ensure!(
            text.len() <= FILE_BYTES_MAX,
            "the file has more than {FILE_BYTES_MAX} bytes. Move the `content` of large `configs` into files"
        );
        let file = Yaml::parse(text)?;
        let (settings, mut findings) = (Settings::read(&file)?, Findings::default());
        ensure!(
            settings.commit_on.is_none(),
            "{KEY}: commit-on must become guard's --commit-on. {REGENERATE}"
        );
        let services = Vec::from_iter(
            file.get("services")
                .entries()
                .iter()
                .map(|it| it.0.as_str()),
        );
        ensure!(
            !services.is_empty(),
            "the file has no services. Pass the application's Docker Compose file"
        );
        services.iter().try_for_each(|it| check_name(it))?;
        let (names, guest_paths) = mounts(&file, &settings)?;
        check_files(&file, &settings, &names)?;
        let known = Vec::from_iter(names.iter().map(String::as_str));
        require_known("presets", settings.presets.keys(), "service", &services)?;
        require_known("public", settings.public.keys(), "service", &services)?;
        require_known("jobs", settings.jobs.iter(), "service", &services)?;
        require_known("caches", settings.caches.iter(), "service", &services)?;
        require_known("volumes", settings.volumes.keys(), "mounted volume", &known)?;
        check_first_files(&settings, &known)?;
        let databases = databases::find(&file, &settings, &mut findings);
        findings
            .faults
            .extend(logins::check(&file, &settings, &[], View::Measured));
        let ports = ports::read(&file, &mut findings.warnings)?;
        ports::check_tls(&ports, &settings)?;
        for (service, port) in ports::without_tls(&file, &settings) {
            findings.faults.push(format!(
                "{service}: the gateway and the host could read port {port}. Add `tls: [{port}]` to {KEY}, or \
                 `own-tls: [{port}]` if the service ends TLS itself"
            ));
        }
        let volumes = names.into_iter().map(|name| {
            let is_synced = databases
                .iter()
                .any(|it| it.volume == name && it.can_commit_on_fsync);
            let default = if is_synced {
                Storage::Fsync
            } else {
                Storage::Write
            };
            Volume {
                storage: settings.volumes.get(&name).copied().unwrap_or(default),
                name,
            }
        });
        Ok(Self {
            volumes: volumes.collect(),
            ports,
            variables: variables::needed(&file, &settings),
            file,
            settings,
            guest_paths,
            databases,
            findings,
        })
    }

    /// The file without the mounts and configs whose content is measured through `files`.
    pub fn without_files(&self) -> Yaml {
        let mut file = self.file.clone();
        let is_item = |path: &str| {
            files::name_at(path).is_some_and(|it| self.settings.files.contains_key(it))
        };
        for (_, service) in file.entry("services").entries_mut() {
            if let Yaml::List(items) = service.entry("volumes") {
                items.retain(
                    |it| !matches!(Mount::of(it).source, Source::Bind(path) if is_item(&path)),
                );
            }
        }
        for section in ["configs", "secrets"] {
            for (_, item) in file.entry(section).entries_mut() {
                if item.get("file").text().is_some_and(is_item) {
                    item.remove("file");
                }
            }
        }
        file
    }

    /// The names of the volumes that are stored in this way.
    pub fn volumes_with(&self, storage: Storage) -> impl Iterator<Item = &str> {
        self.volumes
            .iter()
            .filter(move |it| it.storage == storage)
            .map(|it| it.name.as_str())
    }
}

fn require_known<'a>(
    key: &str,
    mut typed: impl Iterator<Item = &'a String>,
    kind: &str,
    known: &[&str],
) -> Result<()> {
    match typed.find(|it| !known.contains(&it.as_str())) {
        Some(name) => bail!("{KEY}: {key}: {}", settings::unknown(name, kind, known)),
        None => Ok(()),
    }
}

/// A volume that gets its first files from elsewhere must be mounted and protected.
fn check_first_files(settings: &Settings, known: &[&str]) -> Result<()> {
    for (key, names) in [
        ("adopt", &BTreeSet::from_iter(settings.adopt.clone())),
        ("import", &settings.import),
    ] {
        require_known(key, names.iter(), "mounted volume", known)?;
        let is_local = |it: &&String| settings.volumes.get(*it) == Some(&Storage::Local);
        if let Some(name) = names.iter().find(is_local) {
            bail!("{KEY}: {key}: the volume {name} is local. Remove it from `volumes`");
        }
    }
    Ok(())
}

/// A name becomes a folder, or an argument of Docker Compose.
fn check_name(name: &str) -> Result<()> {
    let is_plain = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    ensure!(
        is_plain
            && name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && name.len() <= 200,
        "{name:?} is not a valid name. Start with a letter, and use at most 200 letters, digits, dots, dashes and underscores"
    );
    Ok(())
}

/// Each item of `files` must have a use, and each config that names one must find it.
fn check_files(file: &Yaml, settings: &Settings, volumes: &BTreeSet<String>) -> Result<()> {
    let mut uses = BTreeSet::from([files::DOTENV.to_owned()]);
    for (name, service) in file.get("services").entries() {
        uses.insert(format!("{}{name}", files::ENVIRONMENT));
        for (target, item) in files::mounted(file, service) {
            ensure!(
                settings.files.contains_key(&item),
                "{name}: {target} is not a file of {KEY}. {REGENERATE}"
            );
            check_name(&item)?;
            uses.insert(item);
        }
    }
    for name in volumes {
        let item = format!("{}{name}", files::VOLUME);
        ensure!(
            !settings.files.contains_key(&item)
                || settings.volumes.get(name) != Some(&Storage::Local),
            "{KEY}: volumes: {name} has files that come along, so it cannot be local. Remove it"
        );
        uses.insert(item);
    }
    match settings
        .files
        .keys()
        .find(|it| !uses.contains(files::split_name(it).0))
    {
        Some(name) => bail!("{KEY}: files: nothing uses {name}. {REGENERATE}"),
        None => Ok(()),
    }
}

/// The names of the mounted volumes, and the paths of the guest.
fn mounts(file: &Yaml, settings: &Settings) -> Result<(BTreeSet<String>, Vec<GuestPath>)> {
    let (mut names, mut guest_paths) = (BTreeSet::new(), Vec::<GuestPath>::new());
    for (name, service) in file.get("services").entries() {
        for item in service.get("volumes").items() {
            let Mount {
                source,
                target,
                is_read_only,
                propagates,
            } = Mount::of(item);
            match source {
                Source::Volume(volume) => {
                    check_name(&volume).with_context(|| format!("{name}: volumes"))?;
                    let declared = file
                        .get("volumes")
                        .entries()
                        .iter()
                        .find(|it| it.0 == volume);
                    let declared = declared.with_context(|| {
                        format!("{name}: the volume {volume} is not declared. Add it to the top-level `volumes`")
                    })?;
                    ensure!(
                        declared.1.entries().is_empty(),
                        "{volume}: guard decides where a volume is stored. Remove its options"
                    );
                    names.insert(volume);
                }
                Source::Bind(path) if paths::is_agent_socket(&path) => {}
                Source::Bind(path) if files::name_at(&path).is_some() => {
                    let is_listed =
                        files::name_at(&path).is_some_and(|it| settings.files.contains_key(it));
                    ensure!(
                        is_listed && is_read_only && !propagates,
                        "{name}: {target} is not a read-only file of {KEY}. {REGENERATE}"
                    );
                }
                Source::Bind(path) if path.starts_with('/') => {
                    match guest_paths.iter_mut().find(|it| it.path == path) {
                        Some(known) => known.is_read_only &= is_read_only,
                        None => guest_paths.push(GuestPath { path, is_read_only }),
                    }
                }
                Source::Other if item.get("type").text() == Some("tmpfs") => {}
                Source::Bind(_) | Source::Other => {
                    bail!("{name}: {target} would not be protected. {REGENERATE}")
                }
            }
        }
    }
    Ok((names, guest_paths))
}
