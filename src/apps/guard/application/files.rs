//! Checks the files that came with the variables against the measured hashes, and writes them where services mount them.
//!
//! No service runs meanwhile. Errors and logs name an item, but never a path inside it, because logs can be public.

use super::cleaning::remove;
use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use synod_compose::Application;
use synod_compose::files::{self, Content, Entry, Files, Item};
use synod_compose::paths::{DELIVERED, ROOT, VOLUMES};

/// The state of each path of a volume, as [`state`] describes it.
type Record = BTreeMap<String, String>;

const FOLDER_STATE: &str = "folder";
const BINARY_STATE: &str = "base64";
/// The state of a path that no item can have, such as a socket or one below a link.
const FOREIGN_STATE: &str = "foreign";

/// Returns the application's items. It fails unless each has its measured hash.
pub(super) fn receive(application: &Application) -> Result<Files> {
    let parts = files::VARIABLES.map(|it| synod_command::variable(it).unwrap_or_default());
    Files::unpack(&application.settings.files, &parts.concat())
}

/// Writes the read-only items into `folder`, in place of those of an earlier run.
pub(super) fn unpack(files: &Files, folder: &Path) -> Result<()> {
    remove(folder)?;
    for (name, item) in files
        .0
        .iter()
        .filter(|it| it.0.starts_with(files::READ_ONLY))
    {
        fs::create_dir_all(folder)?;
        for entry in &item.entries {
            create(&place(&folder.join(name), &entry.path), entry)
                .with_context(|| format!("cannot write {name}"))?;
        }
    }
    Ok(())
}

/// Copies the owner's files into the volumes that have any. `dir` is guard's mount, and `new` names the empty volumes.
/// Returns the volumes that keep their files because of a conflict.
pub(super) fn deliver(files: &Files, dir: &Path, new: &BTreeSet<String>) -> Result<Vec<String>> {
    let mut conflicts = Vec::new();
    for (name, item) in &files.0 {
        let Some(volume) = name.strip_prefix(files::VOLUME) else {
            continue;
        };
        let [folder, notes] = [VOLUMES, DELIVERED].map(|it| dir.join(ROOT).join(it).join(volume));
        if !update(item, &folder, &notes, new.contains(volume))
            .with_context(|| format!("cannot write {name}"))?
        {
            tracing::warn!(
                "the volume {volume} keeps its files, because a service has changed one that the owner has changed too. \
                 To use the owner's, mount them with :ro, or give the volume's copy the same content"
            );
            conflicts.push(volume.to_owned());
        }
    }
    Ok(conflicts)
}

/// The mounts of the files and folders that services get from within a volume. Dropping it unmounts them.
///
/// A mount keeps its inode, so a service that has the whole volume cannot lead another's mount elsewhere with a link.
pub(super) struct Parts(BTreeSet<String>);

impl Parts {
    /// `dir` is guard's mount.
    pub(super) fn mount(application: &Application, dir: &Path) -> Result<Self> {
        let mut parts = Self(BTreeSet::new());
        for (name, service) in application.file.get("services").entries() {
            for item in service.get("volumes").items() {
                let Some(part) = files::part(&application.settings.files, item) else {
                    continue;
                };
                let (source, target) = (
                    place(&dir.join(ROOT).join(VOLUMES), &part),
                    files::path_of_part(&part),
                );
                ensure!(
                    source.canonicalize().is_ok_and(|it| it == source),
                    "{name} mounts {part}, which is gone or is a link. Remove that mount, or restore a volume snapshot"
                );
                if parts.0.insert(target.clone()) {
                    bind(&source, Path::new(&target))
                        .with_context(|| format!("cannot mount {part}"))?;
                }
            }
        }
        Ok(parts)
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        for target in &self.0 {
            // It also ends with guard's container.
            let _ = umount2(target.as_str(), MntFlags::MNT_DETACH);
        }
    }
}

fn bind(source: &Path, target: &Path) -> Result<()> {
    // A killed runner leaves its mount, and any runner leaves the mount point.
    let _ = umount2(target, MntFlags::MNT_DETACH);
    let _ = fs::remove_file(target).or_else(|_| fs::remove_dir(target));
    fs::create_dir_all(target.with_file_name(""))?;
    match source.is_dir() {
        true => fs::create_dir(target)?,
        false => fs::write(target, "")?,
    }
    Ok(mount(
        Some(source),
        target,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?)
}

/// Applies what the owner has changed since the last delivery. Files can depend on each other, as a database and its log
/// do. So if that would overwrite any write of a service, it changes nothing, and returns false.
fn update(item: &Item, folder: &Path, notes: &Path, is_new: bool) -> Result<bool> {
    let (record, draft) = (notes.join("record"), notes.join("draft"));
    let before: Record = match fs::read(&record) {
        Ok(bytes) if !is_new => serde_json::from_slice(&bytes)?,
        Err(why) if why.kind() != ErrorKind::NotFound => return Err(why.into()),
        _ => Record::new(),
    };
    let wanted = Record::from_iter(
        item.entries
            .iter()
            .map(|it| (it.path.clone(), state(&it.content))),
    );
    let Some(changes) = changes(folder, &before, &wanted)? else {
        return Ok(false);
    };
    fs::create_dir_all(notes)?;
    for path in changes.iter().rev() {
        let (place, is_folder) = (place(folder, path), |it: &Record| {
            it.get(*path).is_some_and(|it| it == FOLDER_STATE)
        });
        match (is_folder(&before), before.contains_key(*path)) {
            // A folder stays if a service has files in it.
            (true, _) => drop(fs::remove_dir(place)),
            (false, true) if is_folder(&wanted) || !wanted.contains_key(*path) => {
                fs::remove_file(place)?
            }
            (false, _) => {}
        }
    }
    for entry in item
        .entries
        .iter()
        .filter(|it| changes.contains(&it.path) || is_new)
    {
        let place = place(folder, &entry.path);
        if entry.content == Content::Folder {
            create(&place, entry)?;
        } else {
            // An interruption leaves the old file or the new one, so the next start can go on.
            remove(&draft)?;
            fs::create_dir(&draft)?;
            create(&draft.join("file"), entry)?;
            fs::rename(draft.join("file"), place)?;
        }
    }
    if before != wanted {
        fs::create_dir_all(&draft)?;
        let mut file = fs::File::create(draft.join("record"))?;
        file.write_all(&serde_json::to_vec(&wanted)?)?;
        file.sync_all()?;
        fs::rename(draft.join("record"), record)?;
    }
    Ok(true)
}

/// The paths that must change, or `None` if a service has changed one of them.
fn changes<'a>(
    folder: &Path,
    before: &'a Record,
    wanted: &'a Record,
) -> Result<Option<BTreeSet<&'a String>>> {
    let mut changes = BTreeSet::new();
    for path in before.keys().chain(wanted.keys()) {
        let (old, new) = (before.get(path), wanted.get(path));
        if old == new && new.is_some_and(|it| it != FOLDER_STATE) {
            continue;
        }
        let found = found(folder, path)?;
        if found.as_ref() == new {
            continue;
        }
        // A folder returns if a service has removed it, because another service may mount it.
        let is_untouched = found.as_ref() == old || old == new && found.is_none();
        let replaces_folder = found.is_some_and(|it| it == FOLDER_STATE) && new.is_some();
        if !is_untouched
            || replaces_folder
            || has_written_companion(folder, path, [before, wanted])?
        {
            return Ok(None);
        }
        changes.insert(path);
    }
    Ok(Some(changes))
}

/// Whether a service has written a file on which this one may depend, as `app.db` does on `app.db-wal`. That is a file
/// beside it whose name begins alike, or any file beside one that is not text.
fn has_written_companion(folder: &Path, path: &str, records: [&Record; 2]) -> Result<bool> {
    let stem = |name: &str| {
        name.split(['.', '-'])
            .find(|it| !it.is_empty())
            .map(str::to_owned)
    };
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    let is_binary = records[0]
        .get(path)
        .is_some_and(|it| it.starts_with(BINARY_STATE));
    for entry in fs::read_dir(place(folder, parent)).into_iter().flatten() {
        let entry = entry?;
        let other = entry.file_name().to_string_lossy().into_owned();
        if other != name
            && !entry.file_type()?.is_dir()
            && (is_binary || stem(&other) == stem(name))
        {
            let other = Path::new(parent).join(other).display().to_string();
            let found = found(folder, &other)?;
            if found.is_none() || records.iter().all(|it| it.get(&other) != found.as_ref()) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn place(root: &Path, path: &str) -> PathBuf {
    // Joining an empty path would add a slash.
    root.join(path).components().collect()
}

fn state(content: &Content) -> String {
    match content {
        Content::Folder => FOLDER_STATE.to_owned(),
        Content::Link(target) => format!("link {target}"),
        Content::Text(text) => format!("text {}", files::hash(text)),
        Content::Base64(text) => format!("{BINARY_STATE} {}", files::hash(text)),
    }
}

/// The state of a path in a volume, if it exists. It follows no link, because a service chooses where those lead.
fn found(folder: &Path, path: &str) -> Result<Option<String>> {
    let mut place = folder.to_owned();
    let mut about = place.symlink_metadata()?;
    for name in Path::new(path) {
        if about.is_symlink() {
            return Ok(Some(FOREIGN_STATE.to_owned()));
        }
        place.push(name);
        about = match place.symlink_metadata() {
            Err(why) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&why.kind()) => {
                return Ok(None);
            }
            about => about?,
        };
    }
    let content = if about.is_dir() {
        Content::Folder
    } else if about.is_symlink() {
        Content::Link(fs::read_link(place)?.display().to_string())
    } else if about.is_file() && about.len() <= files::BYTES_MAX as u64 {
        Content::of_file(fs::read(place)?)
    } else {
        return Ok(Some(FOREIGN_STATE.to_owned()));
    };
    Ok(Some(state(&content)))
}

fn create(place: &Path, entry: &Entry) -> Result<()> {
    match &entry.content {
        Content::Folder => fs::create_dir_all(place)?,
        Content::Link(target) => return Ok(symlink(target, place)?),
        Content::Text(_) | Content::Base64(_) => {
            let mut file = fs::File::create_new(place)?;
            file.write_all(&entry.content.bytes()?)?;
            file.sync_all()?;
        }
    }
    lchown(place, Some(entry.uid), Some(entry.gid))?;
    Ok(fs::set_permissions(
        place,
        Permissions::from_mode(entry.mode & 0o777),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    /// A volume, and the folder of its record.
    struct Site(tempfile::TempDir);

    impl Site {
        fn new(entries: &[(&str, &str)]) -> Self {
            let site = Self(tempfile::tempdir().unwrap());
            fs::create_dir(site.path("")).unwrap();
            assert!(
                update(
                    &site.item(entries),
                    &site.path(""),
                    &site.0.path().join("notes"),
                    true
                )
                .unwrap()
            );
            site
        }

        /// The text `/` stands for a folder.
        fn item(&self, entries: &[(&str, &str)]) -> Item {
            let about = self.0.path().metadata().unwrap();
            let entry = |&(path, text): &(&str, &str)| Entry {
                path: path.to_owned(),
                mode: 0o750,
                uid: about.uid(),
                gid: about.gid(),
                content: if text == "/" {
                    Content::Folder
                } else {
                    Content::Text(text.to_owned())
                },
            };
            Item {
                entries: [("", "/")].iter().chain(entries).map(entry).collect(),
                ..Item::default()
            }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join("volume").join(name)
        }

        fn update(&self, entries: &[(&str, &str)]) -> bool {
            update(
                &self.item(entries),
                &self.path(""),
                &self.0.path().join("notes"),
                false,
            )
            .unwrap()
        }

        fn read<const N: usize>(&self, names: [&str; N]) -> [String; N] {
            names.map(|it| fs::read_to_string(self.path(it)).unwrap_or_else(|_| "none".to_owned()))
        }
    }

    #[test]
    fn the_owners_changes_arrive_and_the_services_writes_stay() {
        let site = Site::new(&[
            ("conf", "1"),
            ("db", "1"),
            ("old", "/"),
            ("old/a", "1"),
            ("turns", "1"),
        ]);
        assert_eq!(site.path("conf").metadata().unwrap().mode() & 0o777, 0o750);
        for name in ["db", "old/upload"] {
            fs::write(site.path(name), "service").unwrap();
        }
        for _ in 0..2 {
            assert!(site.update(&[("conf", "2"), ("db", "1"), ("turns", "/"), ("turns/a", "2")]));
            assert_eq!(
                site.read(["conf", "db", "old/a", "old/upload", "turns/a"]),
                ["2", "service", "none", "service", "2"]
            );
        }
    }

    #[test]
    fn nothing_arrives_if_a_write_would_be_lost() {
        for entries in [
            &[("db", "2"), ("log", "2")][..],
            &[("log", "2")],
            &[("db", "1"), ("log", "2"), ("own", "2")],
        ] {
            let site = Site::new(&[("db", "1")]);
            for name in ["db", "own"] {
                fs::write(site.path(name), "service").unwrap();
            }
            assert!(!site.update(entries));
            assert_eq!(
                site.read(["db", "own", "log"]),
                ["service", "service", "none"]
            );
        }
    }

    #[test]
    fn an_interrupted_delivery_goes_on() {
        let site = Site::new(&[("a", "1"), ("b", "1")]);
        fs::write(site.path("a"), "2").unwrap();
        assert!(site.update(&[("a", "2"), ("b", "2")]));
        assert_eq!(site.read(["a", "b"]), ["2", "2"]);
    }

    #[test]
    fn no_link_of_a_service_is_followed() {
        let (site, outside) = (Site::new(&[("a", "/")]), tempfile::tempdir().unwrap());
        fs::remove_dir(site.path("a")).unwrap();
        symlink(outside.path(), site.path("a")).unwrap();
        assert!(!site.update(&[("a", "/"), ("a/new", "1")]));
        assert_eq!(outside.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn read_only_items_replace_those_of_an_earlier_run() {
        let site = Site::new(&[("stale", "1")]);
        let mut single = site.item(&[]);
        single.entries[0].content = Content::of_file(vec![0xff]);
        let items = [("file-a", site.item(&[("b", "2")])), ("file-c", single)];
        unpack(
            &Files(items.map(|(name, it)| (name.to_owned(), it)).into()),
            &site.path(""),
        )
        .unwrap();
        assert_eq!(site.read(["stale", "file-a/b"]), ["none", "2"]);
        assert_eq!(fs::read(site.path("file-c")).unwrap(), [0xff]);
    }
}

#[test]
fn a_database_is_not_changed_beside_a_log_that_a_service_has_written() {
    let folder = tempfile::tempdir().unwrap();
    let record = |files: &[(&str, &[u8])]| {
        let entry = |(name, bytes): &(&str, &[u8])| {
            (name.to_string(), state(&Content::of_file(bytes.to_vec())))
        };
        Record::from_iter(files.iter().map(entry))
    };
    let (db, page) = (("app.db", &b"\xff1"[..]), ("index.html", &b"1"[..]));
    for (name, bytes) in [db, page, ("app.db-wal", b"commits")] {
        fs::write(folder.path().join(name), bytes).unwrap();
    }
    for (wanted, is_applied) in [
        (record(&[("app.db", b"\xff2"), page]), false),
        (record(&[page]), false),
        (record(&[db, page, ("app.db-journal", b"")]), false),
        (record(&[db, ("index.html", b"2")]), true),
    ] {
        let before = record(&[db, page]);
        assert_eq!(
            changes(folder.path(), &before, &wanted).unwrap().is_some(),
            is_applied
        );
    }
}
