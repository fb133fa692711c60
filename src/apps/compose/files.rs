//! The files and variables that lie beside a Docker Compose file. They travel among dstack's encrypted variables, and
//! the measured file has only their hashes, under `files` in `x-synod`.
//!
//! An item's name says where it goes:
//!
//! | name | content | use |
//! |---|---|---|
//! | `dotenv=NAME` | a variable of `.env` | Docker Compose substitutes it in the file. |
//! | `env-SERVICE=NAME` | a variable, as text of a compose file | It joins the service's `environment`. |
//! | `file-…` | a file or a folder | Services mount it read-only from [`path`]. |
//! | `volume-VOLUME` | a folder | Guard copies it into that volume. |
//!
//! Release 0.6.0 wrote `dotenv` and `env-SERVICE` without a name. Such an item has any number of literal values.

use crate::syntax::{self, Mount, Source};
use crate::yaml::{self, Yaml};
use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The variables that carry the items. dstack and Linux limit one variable to 128 KiB.
pub const VARIABLES: [&str; 2] = ["SYNOD_FILES_1", "SYNOD_FILES_2"];
/// dstack limits all encrypted variables to 256 KiB, so this leaves 16 KiB for the others.
const VARIABLE_BYTES_MAX: usize = 120 << 10;
/// The limit of all items after compression. Base64 adds a third.
const PACKED_BYTES_MAX: usize = VARIABLES.len() * VARIABLE_BYTES_MAX / 4 * 3;
/// The limit of all items before compression.
pub const BYTES_MAX: usize = 4 << 20;
const COMPRESSION_LEVEL: u8 = 9;

/// Where guard's container has the read-only items.
pub const FOLDER: &str = "/synod/files";
pub const DOTENV: &str = "dotenv";
pub const ENVIRONMENT: &str = "env-";
pub const READ_ONLY: &str = "file-";
pub const VOLUME: &str = "volume-";
/// What to do about files that are too large.
pub const SIZE_ADVICE: &str = "Copy large files into an image, and keep data in a named volume";

/// The hash of each item, by its name.
pub type Hashes = BTreeMap<String, String>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Item {
    /// Keeps others from guessing the content by its hash.
    pub salt: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// Whether the value has no quotes in the compose file. Docker Compose then reads `True` as `true`, and `1.10` as `1.1`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unquoted: bool,
    /// A folder comes before its content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the item. It is empty for the item itself.
    pub path: String,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub content: Content,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Content {
    Folder,
    Text(String),
    Base64(String),
    /// The target of a symbolic link.
    Link(String),
}

impl Content {
    pub fn of_file(bytes: Vec<u8>) -> Self {
        String::from_utf8(bytes).map_or_else(
            |it| Self::Base64(BASE64_STANDARD.encode(it.as_bytes())),
            Self::Text,
        )
    }

    /// The bytes of a regular file.
    pub fn bytes(&self) -> Result<Vec<u8>> {
        match self {
            Self::Text(text) => Ok(text.clone().into_bytes()),
            Self::Base64(text) => BASE64_STANDARD
                .decode(text)
                .context("a file is not in Base64"),
            Self::Folder | Self::Link(_) => bail!("it is not a regular file"),
        }
    }
}

impl Item {
    /// The line that is hashed and sent, and that the owner can disclose.
    pub fn line(&self) -> Result<String> {
        Ok(serde_json::to_string(self)? + "\n")
    }

    /// Reads a line. No path can leave the item, also not through a link.
    pub fn parse(line: &[u8]) -> Result<Self> {
        // The parser's error could quote the content.
        let item: Self =
            serde_json::from_slice(line).map_err(|_| anyhow!("it has an unknown format"))?;
        let mut seen = BTreeMap::new();
        for Entry { path, content, .. } in &item.entries {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            let is_inside = match path.as_str() {
                "" => !matches!(content, Content::Link(_)),
                _ => {
                    !path.starts_with('/')
                        && !["", ".", ".."].contains(&name)
                        && seen.get(parent) == Some(&&Content::Folder)
                }
            };
            ensure!(
                is_inside && seen.insert(path.as_str(), content).is_none(),
                "it has an invalid path"
            );
        }
        Ok(item)
    }
}

pub fn hash(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Splits an item's name into its use, and the name of its variable if it has one.
pub fn split_name(item: &str) -> (&str, Option<&str>) {
    item.split_once('=')
        .map_or((item, None), |it| (it.0, Some(it.1)))
}

/// Describes an item that holds variables.
pub fn describe_variable(item: &str) -> Option<String> {
    let (usage, name) = split_name(item);
    let place = match usage.strip_prefix(ENVIRONMENT) {
        Some(service) => format!("the service {service}"),
        None => (usage == DOTENV).then(|| ".env".to_owned())?,
    };
    Some(format!("{} of {place}", name.unwrap_or("any variable")))
}

/// Where guard's container has a read-only item.
pub fn path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

/// The name of the read-only item at this path.
pub fn name_at(path: &str) -> Option<&str> {
    let name = path.strip_prefix(FOLDER)?.strip_prefix('/')?;
    name.starts_with(READ_ONLY).then_some(name)
}

/// The target and the item's name of each read-only item that a service gets as a mount, a config or a secret.
pub fn mounted<'a>(file: &'a Yaml, service: &'a Yaml) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for mount in service.get("volumes").items().iter().map(Mount::of) {
        if let Source::Bind(path) = &mount.source {
            found.extend(name_at(path).map(|it| (mount.target.clone(), it.to_owned())));
        }
    }
    for (section, name, target) in syntax::configs(service) {
        let path = file.get(section).get(name).get("file").text();
        found.extend(path.and_then(name_at).map(|it| (target, it.to_owned())));
    }
    found
}

/// The path below guard's volumes that this item of a service's `volumes` mounts, if that is a part of a volume with the
/// owner's files.
///
/// Guard mounts such a part itself, because some builds of Docker Compose ignore `subpath`, and mount the whole volume.
pub fn part(hashes: &Hashes, item: &Yaml) -> Option<String> {
    let (volume, subpath) = (
        item.get("source").text()?,
        item.get("volume").get("subpath").text()?,
    );
    let path = syntax::clean_path(&syntax::literal(subpath)?);
    hashes
        .contains_key(&format!("{VOLUME}{volume}"))
        .then(|| format!("{volume}{path}"))
}

/// Where guard's container has a [`part`].
pub fn path_of_part(part: &str) -> String {
    format!("/synod/parts/{}", hash(part))
}

fn is_configuration(path: &str) -> bool {
    [".conf", ".cnf"]
        .iter()
        .any(|it| path.trim_end_matches('/').ends_with(it))
}

/// The items of an application, by name.
#[derive(Clone, Default)]
pub struct Files(pub BTreeMap<String, Item>);

impl Files {
    pub fn hashes(&self) -> Result<Hashes> {
        self.0
            .iter()
            .map(|(name, it)| Ok((name.clone(), hash(it.line()?))))
            .collect()
    }

    /// Returns each of [`VARIABLES`] with its value, or nothing if there are no items.
    pub fn pack(&self) -> Result<Vec<(String, String)>> {
        let lines = self
            .0
            .iter()
            .map(|(name, it)| Ok((name, it.line()?)))
            .collect::<Result<Vec<_>>>()?;
        let Some((largest, _)) = lines.iter().max_by_key(|it| it.1.len()) else {
            return Ok(Vec::new());
        };
        let text = String::from_iter(lines.iter().map(|it| it.1.as_str()));
        let packed = miniz_oxide::deflate::compress_to_vec(text.as_bytes(), COMPRESSION_LEVEL);
        ensure!(
            packed.len() <= PACKED_BYTES_MAX && text.len() <= BYTES_MAX,
            "the files that come along have {} KiB, and {} KiB when compressed. The limits are {} KiB and {} KiB. The \
             largest is {largest}. {SIZE_ADVICE}",
            text.len().div_ceil(1 << 10),
            packed.len().div_ceil(1 << 10),
            BYTES_MAX >> 10,
            PACKED_BYTES_MAX >> 10,
        );
        let text = BASE64_URL_SAFE_NO_PAD.encode(packed);
        let (first, second) = text.split_at(text.len().min(VARIABLE_BYTES_MAX));
        Ok(Vec::from_iter(
            VARIABLES
                .map(str::to_owned)
                .into_iter()
                .zip([first, second].map(str::to_owned)),
        ))
    }

    /// Returns the items that have these hashes. `packed` is the values of [`VARIABLES`], joined.
    pub fn unpack(hashes: &Hashes, packed: &str) -> Result<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(packed).unwrap_or_default();
        let text = miniz_oxide::inflate::decompress_to_vec_with_limit(&bytes, BYTES_MAX)
            .unwrap_or_default();
        let lines = BTreeMap::from_iter(
            text.split_inclusive(|it| *it == b'\n')
                .map(|it| (hash(it), it)),
        );
        let item = |(name, hash): (&String, &String)| {
            let line = lines.get(hash).with_context(|| {
                format!(
                    "the variables lack the file {name} that the compose file names. Send the {} that were written with it",
                    VARIABLES.join(" and ")
                )
            })?;
            Ok((
                name.clone(),
                Item::parse(line).with_context(|| name.clone())?,
            ))
        };
        hashes.iter().map(item).collect::<Result<_>>().map(Self)
    }

    /// Adds the item for one variable. `usage` is [`DOTENV`], or [`ENVIRONMENT`] and a service.
    pub fn add_variable(&mut self, usage: &str, name: &str, value: &Yaml) {
        let text = value.text().unwrap_or_default();
        let item = Item {
            variables: [(name.to_owned(), text.to_owned())].into(),
            is_unquoted: matches!(value, Yaml::Plain(_)) && yaml::may_be_typed(text),
            ..Item::default()
        };
        self.0.insert(format!("{usage}={name}"), item);
    }

    /// The value with which Docker Compose substitutes a variable.
    pub fn variable(&self, name: &str) -> Option<String> {
        let item = self
            .0
            .get(&format!("{DOTENV}={name}"))
            .or(self.0.get(DOTENV));
        item?.variables.get(name).cloned()
    }

    /// Adds each service's private variables to its `environment`. An item sets only the variable that its name shows.
    pub fn add_environments(&self, file: &mut Yaml) {
        for (key, item) in &self.0 {
            let (usage, shown) = split_name(key);
            let Some(service) = usage.strip_prefix(ENVIRONMENT) else {
                continue;
            };
            for (name, text) in &item.variables {
                let value = match shown {
                    Some(shown) if shown != name => continue,
                    Some(_) if item.is_unquoted => Yaml::Plain(text.clone()),
                    Some(_) => Yaml::Text(text.clone()),
                    None => Yaml::Text(syntax::escape(text)),
                };
                let service = file.entry("services").entry(service);
                syntax::add_variable(service, &syntax::escape(name), value);
            }
        }
    }

    /// The file as it would be with all private variables and configuration files written into it. It is for the checks on the owner's
    /// machine, and must never be stored.
    pub fn reveal(&self, file: &Yaml) -> Yaml {
        let mut revealed = file.clone();
        self.add_environments(&mut revealed);
        for (name, service) in file.get("services").entries() {
            let mut places = Vec::from_iter(
                mounted(file, service)
                    .into_iter()
                    .map(|(target, item)| (target, item, "")),
            );
            for item in service.get("volumes").items() {
                if let Mount {
                    source: Source::Volume(volume),
                    target,
                    ..
                } = Mount::of(item)
                {
                    let subpath = item.get("volume").get("subpath").text().unwrap_or_default();
                    places.push((target, format!("{VOLUME}{volume}"), subpath));
                }
            }
            for (target, item, subpath) in places {
                for entry in self.0.get(&item).iter().flat_map(|it| &it.entries) {
                    let below = std::path::Path::new(&entry.path).strip_prefix(subpath);
                    if let (Ok(below), Content::Text(text)) = (below, &entry.content) {
                        let key = format!("{item}/{}", entry.path);
                        let target = format!("{target}/{}", below.display());
                        // A script or a dump can have lines that look like options.
                        if !is_configuration(&target) {
                            continue;
                        }
                        revealed
                            .entry("configs")
                            .entry(&key)
                            .set("content", syntax::escape(text));
                        let config = Yaml::map([("source", key.into()), ("target", target.into())]);
                        revealed
                            .entry("services")
                            .entry(name)
                            .entry("configs")
                            .add(config);
                    }
                }
            }
        }
        revealed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(entries: &[(&str, Content)]) -> Item {
        let entry = |(path, content): &(&str, Content)| Entry {
            path: (*path).to_owned(),
            mode: 0o644,
            uid: 0,
            gid: 0,
            content: content.clone(),
        };
        Item {
            entries: entries.iter().map(entry).collect(),
            ..Item::default()
        }
    }

    /// Bytes that cannot be compressed.
    fn noise(len: usize) -> Files {
        let bytes = Vec::from_iter((0..len / 32).flat_map(|it| Sha256::digest(it.to_le_bytes())));
        Files([("file-a".to_owned(), item(&[("", Content::of_file(bytes))]))].into())
    }

    fn packed(files: &Files) -> String {
        String::from_iter(files.pack().unwrap().into_iter().map(|it| it.1))
    }

    #[test]
    fn only_the_measured_items_arrive() {
        let files = noise(170 << 10);
        let hashes = files.hashes().unwrap();
        assert!(
            files
                .pack()
                .unwrap()
                .iter()
                .all(|it| (1..=VARIABLE_BYTES_MAX).contains(&it.1.len()))
        );
        assert_eq!(
            Files::unpack(&hashes, &packed(&files))
                .unwrap()
                .hashes()
                .unwrap(),
            hashes
        );
        for other in [
            packed(&noise(64)),
            String::new(),
            "?".to_owned(),
            packed(&files)[..1000].to_owned(),
        ] {
            assert!(Files::unpack(&hashes, &other).is_err());
        }
        assert!(noise(190 << 10).pack().is_err());
    }

    #[test]
    fn no_path_leaves_its_item() {
        let (root, link) = (("", Content::Folder), Content::Link("/".to_owned()));
        let parse =
            |entries: &[(&str, Content)]| Item::parse(item(entries).line().unwrap().as_bytes());
        assert!(parse(&[root.clone(), ("a", Content::Folder), ("a/b", link.clone())]).is_ok());
        assert!(parse(&[("", link.clone())]).is_err());
        for path in ["..", "../b", "/b", "a/b", "a", "c/d"] {
            assert!(
                parse(&[root.clone(), ("a", link.clone()), (path, Content::Folder)]).is_err(),
                "{path}"
            );
        }
    }
}
