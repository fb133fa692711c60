//! Reads the files beside a Docker Compose file that come along, and stores the items for the owner.

use super::notes::Notes;
use anyhow::{Context, Result, bail, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use synod_command::draft::Draft;
use synod_command::files::{read_file, typed_path};
use synod_compose::files::{self, BYTES_MAX, Content, Entry, Files, Item, READ_ONLY, SIZE_ADVICE};
use synod_compose::{Yaml, syntax};

/// These only keep an empty folder in Git.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];
/// About what an entry takes without its path and content.
const ENTRY_BYTES: usize = 64;

/// The owner's files.
pub(super) struct Local<'a> {
    /// The folder of the Docker Compose file.
    pub folder: &'a Path,
    /// Synod's own secrets are in the folder of this path. They must not come along.
    pub secret: &'a Path,
    pub files: Files,
    /// The folders under `import` in x-synod, by their volumes. Their files do not come along, but are sent later.
    pub imports: BTreeMap<String, PathBuf>,
    /// The path of each read-only item, and its name.
    names: Vec<(PathBuf, String)>,
}

impl<'a> Local<'a> {
    pub(super) fn new(folder: &'a Path, secret: &'a Path) -> Self {
        Self {
            folder,
            secret,
            files: Files::default(),
            imports: BTreeMap::new(),
            names: Vec::new(),
        }
    }

    /// Adds a file or a folder as a read-only item, and returns its path in guard's container.
    pub(super) fn add_read_only(&mut self, source: &str) -> Result<String> {
        let path = PathBuf::from_iter(locate(self.folder, source).components());
        if let Some((_, name)) = self.names.iter().find(|it| it.0 == path) {
            return Ok(files::path(name));
        }
        let mut name = slug(READ_ONLY.trim_end_matches('-'), source);
        while name.len() < READ_ONLY.len() || self.files.0.contains_key(&name) {
            name += &format!("-{}", self.names.len());
        }
        let entries = self.read(source)?;
        self.files.0.insert(
            name.clone(),
            Item {
                entries,
                ..Item::default()
            },
        );
        self.names.push((path, name.clone()));
        Ok(files::path(&name))
    }

    /// Replaces the `file` of each config and secret with an item, and removes those that no service gets.
    pub(super) fn add_configs(&mut self, file: &mut Yaml, notes: &mut Notes) {
        let original = file.clone();
        let used = Vec::from_iter(
            original
                .get("services")
                .entries()
                .iter()
                .flat_map(|it| syntax::configs(&it.1)),
        );
        for section in ["configs", "secrets"] {
            for (name, item) in original.get(section).entries() {
                if !used.iter().any(|it| it.0 == section && it.1 == name) {
                    file.entry(section).remove(name);
                } else if let Some(source) = item.get("file").text().and_then(syntax::literal) {
                    let item = file.entry(section).entry(name);
                    match notes.check(name, self.add_read_only(&source)) {
                        Some(path) => item.set("file", path),
                        None => item.remove("file"),
                    }
                }
            }
        }
    }

    /// Reads a file, or a folder with all that is in it.
    pub(super) fn read(&self, source: &str) -> Result<Vec<Entry>> {
        let root = match locate(self.folder, source).canonicalize() {
            Err(why) if why.kind() == ErrorKind::NotFound => {
                bail!("{source} does not exist. Create it, or correct the path")
            }
            root => root.with_context(|| format!("cannot read {source}"))?,
        };
        for own in [self.folder.join("."), self.secret.with_file_name(".")] {
            ensure!(
                !own.canonicalize().is_ok_and(|it| it.starts_with(&root)),
                "{source} holds the whole project, with its secrets. Mount only the folders that the service needs, or copy \
                 them into its image"
            );
        }
        let (mut entries, mut open, mut bytes) = (Vec::new(), vec![String::new()], 0);
        while let Some(path) = open.pop() {
            let place = PathBuf::from_iter(root.join(&path).components());
            let entry = entry(&place, path, &mut open)
                .with_context(|| format!("cannot read {}", place.display()))?;
            bytes +=
                ENTRY_BYTES + entry.path.len() + entry.content.bytes().map_or(0, |it| it.len());
            ensure!(
                bytes <= BYTES_MAX,
                "{source} has more than {} MiB, so it cannot come along. {SIZE_ADVICE}",
                BYTES_MAX >> 20
            );
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// Reads one path, and adds the content of a folder to `open`. It follows no link, as a mount does not.
fn entry(place: &Path, path: String, open: &mut Vec<String>) -> Result<Entry> {
    let text = |it: std::ffi::OsString| {
        it.into_string()
            .ok()
            .context("a name is not UTF-8. Rename the file")
    };
    let about = place.symlink_metadata()?;
    let content = if about.is_dir() {
        let mut names = place
            .read_dir()?
            .map(|it| text(it?.file_name()))
            .collect::<Result<Vec<_>>>()?;
        names.sort();
        open.extend(
            names
                .iter()
                .rev()
                .map(|it| format!("{path}/{it}").trim_start_matches('/').to_owned()),
        );
        Content::Folder
    } else if about.is_symlink() {
        Content::Link(text(place.read_link()?.into())?)
    } else {
        ensure!(
            about.is_file(),
            "it is a socket, a pipe or a device. Move it away"
        );
        Content::of_file(read_file(place, BYTES_MAX as u64)?)
    };
    Ok(Entry {
        path,
        mode: about.mode() & 0o777,
        uid: about.uid(),
        gid: about.gid(),
        content,
    })
}

/// Replaces each folder in `import` by the name of its volume, and returns where those folders are.
pub(super) fn name_imports(
    import: &mut BTreeSet<String>,
    folder: &Path,
) -> BTreeMap<String, PathBuf> {
    let paths = Vec::from_iter(import.extract_if(.., |it| it.contains('/')));
    let named = BTreeMap::from_iter(
        paths
            .iter()
            .map(|it| (slug("bind", it), locate(folder, it))),
    );
    import.extend(named.keys().cloned());
    named
}

/// Where the source of a mount is on this machine.
pub(super) fn locate(folder: &Path, source: &str) -> PathBuf {
    folder.join(typed_path(source).unwrap_or_else(|_| source.into()))
}

/// Whether the source of a mount has any content on this machine. A database's folder is often closed to the user, so
/// one that cannot be read counts too.
pub(super) fn has_files(folder: &Path, source: &str) -> bool {
    match locate(folder, source).read_dir() {
        Ok(mut entries) => entries
            .any(|it| !it.is_ok_and(|it| PLACEHOLDERS.iter().any(|name| it.file_name() == *name))),
        Err(why) => why.kind() != ErrorKind::NotFound,
    }
}

pub(super) fn slug(prefix: &str, path: &str) -> String {
    let parts = path.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    Vec::from_iter(
        [prefix]
            .into_iter()
            .chain(parts.filter(|it| !it.is_empty())),
    )
    .join("-")
}

/// Gives each item its salt. The salts come from one random key, so the same files keep their compose hash, and one
/// disclosed salt tells nothing about another item or another version.
pub(super) fn salt(files: &mut Files, key: &Path) -> Result<()> {
    if files.0.is_empty() {
        return Ok(());
    }
    let key = crate::secrets::read_or_create(key)?;
    for (name, item) in &mut files.0 {
        item.salt = files::hash(format!(
            "synod-file-salt-v1:{key}:{name}:{}",
            files::hash(item.line()?)
        ));
    }
    Ok(())
}

/// Writes each item to a private folder as `NAME.json`, which the owner can give to an auditor.
pub(super) fn store(files: &Files, folder: &Path) -> Result<()> {
    if files.0.is_empty() {
        return Ok(());
    }
    create_private_folder(folder)?;
    files.0.iter().try_for_each(|(name, item)| {
        write_private(&folder.join(format!("{name}.json")), &item.line()?)
    })
}

/// Creates a folder that only its owner can read, and that Git ignores.
pub(super) fn create_private_folder(folder: &Path) -> Result<()> {
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder);
    let written = created.and_then(|()| fs::write(folder.join(".gitignore"), "*\n"));
    written.with_context(|| format!("cannot write {}", folder.display()))
}

pub(super) fn write_private(path: &Path, text: &str) -> Result<()> {
    let write = || {
        let mut draft = Draft::create(path)?;
        draft.file.write_all(text.as_bytes())?;
        draft.commit(path).map(drop)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
