//! The key `x-synod`, which Docker Compose ignores.

use crate::files::Hashes;
use crate::owner_access::{self, OwnerAccess};
use crate::presets::{self, Preset};
use crate::risks::Risk;
use crate::yaml::Yaml;
use anyhow::{Context, Result, bail, ensure};
use std::collections::{BTreeMap, BTreeSet};

pub const KEY: &str = "x-synod";
const KEYS: [&str; 20] = [
    "adopt",
    "caches",
    "commit-on",
    "engine",
    "files",
    "gateway-domain",
    "import",
    "jobs",
    "migrations",
    "needs",
    "own-tls",
    "owner-access",
    "owner-key",
    "platforms",
    "presets",
    "public",
    "tls",
    "unsafe",
    "variables",
    "volumes",
];
const BACKWARD_COMPATIBLE: &str = "backward-compatible";
const FIXED: &str = "fixed";
const GATEWAY_DOMAIN: &str = "gateway-domain";
/// Each platform's name here, and in dstack's `requirements`.
const PLATFORMS: [(&str, &str); 3] = [
    ("tdx", "dstack-tdx"),
    ("gcp-tdx", "dstack-gcp-tdx"),
    ("sev-snp", "dstack-amd-sev-snp"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Protected. Each change waits for the cluster, or the output after it does.
    Write,
    /// Protected. Of the calls, only a sync waits for the cluster.
    Fsync,
    /// On this machine's disk, where the host can roll it back.
    Local,
}

impl Storage {
    pub const ALL: [Self; 3] = [Self::Write, Self::Fsync, Self::Local];

    pub fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Fsync => "fsync",
            Self::Local => "local",
        }
    }
}

/// Guard's `--commit-on`, which `commit-on` in `x-synod` sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitMode {
    /// Every call that changes a file waits.
    Write,
    /// A sync waits, and output waits for all other calls.
    Fsync,
    /// Only output waits.
    Reply,
}

impl CommitMode {
    const ALL: [Self; 3] = [Self::Write, Self::Fsync, Self::Reply];

    pub fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Fsync => "fsync",
            Self::Reply => "reply",
        }
    }

    pub fn parse(typed: &str) -> Result<Self> {
        let found = Self::ALL
            .into_iter()
            .find(|it| it.name() == synod_input::word(typed));
        found.with_context(|| unknown(typed, "mode", &Self::ALL.map(Self::name)))
    }

    /// The mode of a guard with this value of `--commit-on`.
    pub fn of_option(value: Option<&str>) -> Result<Self> {
        value.map_or(Ok(Self::Write), Self::parse)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// The volume that gets the files of a directory that `--dir` has protected.
    pub adopt: Option<String>,
    /// The services whose data may be lost.
    pub caches: BTreeSet<String>,
    /// `synod compose protect` moves it to guard's options.
    pub commit_on: Option<CommitMode>,
    /// The image of the private engine.
    pub engine: Option<String>,
    /// The files that travel with the variables.
    pub files: Hashes,
    pub gateway_domain: Option<String>,
    /// The volumes whose first files come from the owner.
    pub import: BTreeSet<String>,
    /// The services that must end successfully after an upgrade, although no other waits for them.
    pub jobs: BTreeSet<String>,
    /// Whether the previous version can run on whatever this one leaves in the volumes.
    pub is_backward_compatible: bool,
    /// Whether a private value refers to the domain of the gateway, so that the CVM must pass it to guard.
    pub needs_gateway_domain: bool,
    /// The published ports of databases that end TLS themselves.
    pub own_tls: BTreeSet<u16>,
    pub owner_access: OwnerAccess,
    /// The address that may use that access. Guard's `--owner` may only read logs.
    pub owner_key: Option<[u8; 20]>,
    /// As dstack names them. It is never empty.
    pub platforms: BTreeSet<&'static str>,
    /// By service. `None` turns a preset off.
    pub presets: BTreeMap<String, Option<&'static Preset>>,
    /// The variables of each service whose values stay in the measured file.
    pub public: BTreeMap<String, BTreeSet<String>>,
    /// The unsafe choices that the owner has accepted.
    pub risks: BTreeSet<Risk>,
    /// The published ports on which guard ends TLS.
    pub tls: BTreeSet<u16>,
    /// Whether guard ignores the application's variables that dstack passes to it. It matters only in a file of release
    /// 0.6.0, because later ones pass none.
    pub has_fixed_variables: bool,
    pub volumes: BTreeMap<String, Storage>,
}

impl Settings {
    pub fn read(file: &Yaml) -> Result<Self> {
        refuse_misplaced(file)?;
        let (mut settings, mut seen) = (Self::default(), BTreeSet::new());
        for (typed, value) in map(file.get(KEY), "KEY: VALUE").context(KEY)? {
            let key = synod_input::key(typed);
            ensure!(
                seen.insert(key.clone()),
                "{KEY} has {key} twice. Keep only one"
            );
            settings
                .set(&key, value)
                .with_context(|| format!("{KEY}: {typed}"))?;
        }
        let is_full = settings.owner_access == OwnerAccess::Full;
        ensure!(
            !is_full || settings.owner_key.is_some(),
            "{KEY}: `owner-access: full` needs the account that gets it. Add `owner-key: ADDRESS`"
        );
        ensure!(
            is_full || settings.import.is_empty(),
            "{KEY}: `import` lets the owner write the data. Add `owner-access: full` and `owner-key: ADDRESS`"
        );
        if settings.platforms.is_empty() {
            settings.platforms.insert(PLATFORMS[0].1);
        }
        Ok(settings)
    }

    fn set(&mut self, key: &str, value: &Yaml) -> Result<()> {
        match key {
            "adopt" => self.adopt = Some(text(value)?.to_owned()),
            "caches" => self.caches = list(value, "[cache]", |it| Ok(it.to_owned()))?,
            "commit-on" => self.commit_on = Some(CommitMode::parse(text(value)?)?),
            "engine" => self.engine = Some(text(value)?.to_owned()),
            "files" => {
                for (name, hash) in map(value, "NAME: HASH")? {
                    self.files.insert(name.clone(), text(hash)?.to_owned());
                }
            }
            "gateway-domain" => self.gateway_domain = Some(domain(text(value)?)?),
            "import" => self.import = list(value, "[uploads]", |it| Ok(it.to_owned()))?,
            "jobs" => self.jobs = list(value, "[migrate]", |it| Ok(it.to_owned()))?,
            "migrations" => self.is_backward_compatible = only(value, BACKWARD_COMPATIBLE)?,
            "needs" => self.needs_gateway_domain = only(value, GATEWAY_DOMAIN)?,
            "variables" => self.has_fixed_variables = only(value, FIXED)?,
            "owner-access" => self.owner_access = access(text(value)?)?,
            "owner-key" => self.owner_key = Some(address(text(value)?)?),
            "own-tls" => self.own_tls = list(value, "[5432]", port)?,
            "platforms" => self.platforms = list(value, "[tdx, sev-snp]", platform)?,
            "presets" => {
                for (service, name) in map(value, "SERVICE: PRESET")? {
                    let preset = text(name)
                        .and_then(preset)
                        .with_context(|| service.clone())?;
                    self.presets.insert(service.clone(), preset);
                }
            }
            "public" => {
                for (service, names) in map(value, "SERVICE: [VARIABLE]")? {
                    let names = list(names, "[LOG_LEVEL]", |it| Ok(it.to_owned()));
                    self.public
                        .insert(service.clone(), names.with_context(|| service.clone())?);
                }
            }
            "tls" => self.tls = list(value, "[5432]", port)?,
            "unsafe" => self.risks = list(value, "[no-volumes]", risk)?,
            "volumes" => {
                for (volume, name) in map(value, "VOLUME: write, fsync or local")? {
                    let storage = text(name)
                        .and_then(storage)
                        .with_context(|| volume.clone())?;
                    self.volumes.insert(volume.clone(), storage);
                }
            }
            _ => bail!(unknown(key, "setting", &KEYS)),
        }
        Ok(())
    }

    /// The value of [`KEY`] in one spelling, so that the compose hash does not depend on how it was typed.
    pub fn to_yaml(&self) -> Yaml {
        let mut all = Yaml::map([("platforms", Yaml::list(self.platforms.iter().copied()))]);
        let access = Some(self.owner_access).filter(|it| *it != OwnerAccess::None);
        let texts = [
            ("adopt", &self.adopt),
            ("engine", &self.engine),
            ("gateway-domain", &self.gateway_domain),
            (
                "migrations",
                &self
                    .is_backward_compatible
                    .then(|| BACKWARD_COMPATIBLE.to_owned()),
            ),
            (
                "needs",
                &self.needs_gateway_domain.then(|| GATEWAY_DOMAIN.to_owned()),
            ),
            ("owner-access", &access.map(|it| it.name().to_owned())),
            ("owner-key", &self.owner_key.map(owner_access::address)),
        ];
        for (key, value) in texts {
            if let Some(value) = value {
                all.set(key, value.as_str());
            }
        }
        for (name, hash) in &self.files {
            all.entry("files").set(name, hash.as_str());
        }
        for (service, preset) in &self.presets {
            all.entry("presets")
                .set(service, preset.map_or("none", |it| it.name));
        }
        for (service, names) in &self.public {
            all.entry("public")
                .set(service, Yaml::list(names.iter().cloned()));
        }
        let lists = [
            ("tls", Yaml::list(self.tls.iter().map(u16::to_string))),
            (
                "own-tls",
                Yaml::list(self.own_tls.iter().map(u16::to_string)),
            ),
            ("caches", Yaml::list(self.caches.iter().cloned())),
            ("import", Yaml::list(self.import.iter().cloned())),
            ("jobs", Yaml::list(self.jobs.iter().cloned())),
            ("unsafe", Yaml::list(self.risks.iter().map(|it| it.name()))),
        ];
        for (key, list) in lists.into_iter().filter(|it| !it.1.items().is_empty()) {
            all.set(key, list);
        }
        for (volume, storage) in &self.volumes {
            all.entry("volumes").set(volume, storage.name());
        }
        all
    }
}

/// Docker Compose accepts an extension anywhere, so a setting in the wrong place would have no effect.
fn refuse_misplaced(file: &Yaml) -> Result<()> {
    let is_ours = |key: &str| synod_input::key(key).starts_with(KEY);
    for (section, items) in file.entries() {
        ensure!(
            section == KEY || !is_ours(section) && synod_input::suggest(section, [KEY]).is_none(),
            "the key {section} would be ignored. Write {KEY}"
        );
        for (name, item) in items.entries() {
            ensure!(
                !is_ours(name) && !item.entries().iter().any(|it| is_ours(&it.0)),
                "{section}: {name}: {KEY} has no effect here. Move it to the top level of the file"
            );
        }
    }
    Ok(())
}

fn map<'a>(value: &'a Yaml, form: &str) -> Result<&'a [(String, Yaml)]> {
    ensure!(
        matches!(value, Yaml::Map(_) | Yaml::Null),
        "it is not a map. Write indented lines of the form {form}"
    );
    Ok(value.entries())
}

fn text(value: &Yaml) -> Result<&str> {
    let text = value
        .text()
        .map(synod_input::value)
        .filter(|it| !it.is_empty());
    let text = text.context("it needs one value. Write one, or remove the key")?;
    ensure!(
        !text.contains('$'),
        "{text} uses a variable, which the host can set. Write a literal value"
    );
    Ok(text)
}

/// Reads a list, whose items may also be separated by commas.
fn list<T: Ord>(value: &Yaml, example: &str, read: fn(&str) -> Result<T>) -> Result<BTreeSet<T>> {
    let mut all = BTreeSet::new();
    for item in value.items() {
        for word in synod_input::list(text(item)?) {
            all.insert(read(word)?);
        }
    }
    ensure!(
        !all.is_empty(),
        "it names nothing. Write a list, such as {example}, or remove the key"
    );
    Ok(all)
}

fn port(typed: &str) -> Result<u16> {
    let advice = || format!("{typed} is not a port. Write the published ports, such as [5432]");
    typed.parse().with_context(advice)
}

/// Reads a setting that has only one value.
fn only(value: &Yaml, word: &str) -> Result<bool> {
    ensure!(
        synod_input::key(text(value)?) == word,
        "write {word}, or remove the key"
    );
    Ok(true)
}

fn access(typed: &str) -> Result<OwnerAccess> {
    let mut all = OwnerAccess::ALL.into_iter();
    let found = all.find(|it| it.name() == synod_input::word(typed));
    found.with_context(|| unknown(typed, "access", &OwnerAccess::ALL.map(OwnerAccess::name)))
}

fn address(typed: &str) -> Result<[u8; 20]> {
    synod_input::checksum(typed)?;
    let digits = typed.strip_prefix("0x").unwrap_or(typed);
    // The text is not repeated, because it may be a private key.
    let found = hex::FromHex::from_hex(digits).ok();
    found.context(
        "this is not an address. Write the account's 40 hex digits, and never its private key",
    )
}

fn risk(typed: &str) -> Result<Risk> {
    let found = Risk::ALL
        .into_iter()
        .find(|it| it.name() == synod_input::key(typed));
    found.with_context(|| unknown(typed, "unsafe choice", &Risk::ALL.map(Risk::name)))
}

/// The error for a word that is not among `known`.
pub(crate) fn unknown(typed: &str, kind: &str, known: &[&str]) -> String {
    match (synod_input::suggest(typed, known.iter().copied()), known) {
        (Some(name), _) => format!("there is no {kind} {typed}. Did you mean {name}?"),
        (None, []) => format!("there is no {kind} {typed}. Remove it"),
        (None, _) => format!(
            "there is no {kind} {typed}. Write one of these: {}",
            known.join(", ")
        ),
    }
}

fn domain(typed: &str) -> Result<String> {
    let domain = typed.to_ascii_lowercase();
    let domain = domain
        .strip_prefix("https://")
        .unwrap_or(&domain)
        .trim_end_matches(['/', '.']);
    let (host, port) = domain.split_once(':').unwrap_or((domain, "443"));
    let is_label =
        |it: &str| !it.is_empty() && it.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    ensure!(
        host.split('.').all(is_label) && port.parse::<u16>().is_ok(),
        "{typed} is not a domain. Write the part that follows the app id in a URL, such as gateway.example.com"
    );
    Ok(domain.to_owned())
}

fn platform(typed: &str) -> Result<&'static str> {
    let key = synod_input::key(typed);
    let found = PLATFORMS.iter().find(|it| it.0 == key || it.1 == key);
    found
        .map(|it| it.1)
        .with_context(|| unknown(typed, "platform", &PLATFORMS.map(|it| it.0)))
}

fn preset(typed: &str) -> Result<Option<&'static Preset>> {
    let word = synod_input::word(typed);
    let found = presets::named(&word);
    let known = Vec::from_iter(presets::ALL.iter().map(|it| it.name).chain(["none"]));
    ensure!(
        found.is_some() || word == "none",
        unknown(typed, "preset", &known)
    );
    Ok(found)
}

fn storage(typed: &str) -> Result<Storage> {
    let found = Storage::ALL
        .into_iter()
        .find(|it| it.name() == synod_input::word(typed));
    found.with_context(|| unknown(typed, "mode", &Storage::ALL.map(Storage::name)))
}
