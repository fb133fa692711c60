//! Checks the files that came with the variables against the measured hashes, and writes them where services mount them.
//!
//! No service runs meanwhile. Errors and logs name an item, but never a path inside it, because logs can be public.

use super::cleaning::remove;
use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use synod_compose::Application;
use synod_compose::files::{self, Content, Entry, Files};
use synod_compose::paths::{ROOT, VOLUMES};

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

/// Copies the owner's files into the `new` volumes, which are empty. `dir` is guard's mount. No other volume changes,
/// because its files belong to the services.
pub(super) fn fill(files: &Files, dir: &Path, new: &BTreeSet<String>) -> Result<()> {
    for volume in new {
        let name = format!("{}{volume}", files::VOLUME);
        let folder = dir.join(ROOT).join(VOLUMES).join(volume);
        for entry in files.0.get(&name).iter().flat_map(|it| &it.entries) {
            create(&place(&folder, &entry.path), entry)
                .with_context(|| format!("cannot write {name}"))?;
        }
    }
    Ok(())
}

/// The mounts of the files and folders that services get from within a volume. Dropping it unmounts them.
///
/// A mount keeps its inode, so a service that has the whole volume cannot lead another's mount elsewhere with a link.
pub(super) struct Parts(BTreeSet<String>);

impl Parts {
    /// `dir` is guard's mount.
    pub(super) fn mount(application: &Application, files: &Files, dir: &Path) -> Result<Self> {
        let (mut parts, volumes) = (Self(BTreeSet::new()), dir.join(ROOT).join(VOLUMES));
        for (name, service) in application.file.get("services").entries() {
            for item in service.get("volumes").items() {
                let Some(part) = files::part(&application.settings.files, item) else {
                    continue;
                };
                create_missing_folder(files, &volumes, &part)?;
                let (source, target) = (place(&volumes, &part), files::path_of_part(&part));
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

/// Creates a mounted folder that its volume lacks, and those above it, as Docker does. It follows no link.
fn create_missing_folder(files: &Files, volumes: &Path, part: &str) -> Result<()> {
    let (volume, path) = part.split_once('/').unwrap_or((part, ""));
    let item = files.0.get(&format!("{}{volume}", files::VOLUME));
    let leads_to_part = |it: &&Entry| Path::new(path).starts_with(&it.path);
    let steps = item.iter().flat_map(|it| &it.entries).filter(leads_to_part);
    for entry in steps.filter(|it| it.content == Content::Folder) {
        let place = place(&volumes.join(volume), &entry.path);
        match place.symlink_metadata() {
            Ok(about) if about.is_dir() => {}
            Err(why) if why.kind() == ErrorKind::NotFound => create(&place, entry)?,
            Ok(_) | Err(_) => break,
        }
    }
    Ok(())
}

fn place(root: &Path, path: &str) -> PathBuf {
    // Joining an empty path would add a slash.
    root.join(path).components().collect()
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
    use synod_compose::files::Item;
    use tempfile::TempDir;

    /// One item with these paths and texts. The text `/` stands for a folder.
    fn files(dir: &TempDir, name: &str, entries: &[(&str, &str)]) -> Files {
        let about = dir.path().metadata().unwrap();
        let entry = |&(path, text): &(&str, &str)| Entry {
            path: path.to_owned(),
            mode: 0o750,
            uid: about.uid(),
            gid: about.gid(),
            content: match text {
                "/" => Content::Folder,
                _ => Content::Text(text.to_owned()),
            },
        };
        let item = Item {
            entries: entries.iter().map(entry).collect(),
            ..Item::default()
        };
        Files([(name.to_owned(), item)].into())
    }

    #[test]
    fn only_a_new_volume_gets_the_owners_files() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join(ROOT).join(VOLUMES).join("data");
        let first = files(&dir, "volume-data", &[("", "/"), ("a", "1"), ("b", "1")]);
        fill(&first, dir.path(), &["data".to_owned()].into()).unwrap();
        assert_eq!(folder.join("a").metadata().unwrap().mode() & 0o777, 0o750);
        let later = files(&dir, "volume-data", &[("", "/"), ("a", "2"), ("c", "2")]);
        fill(&later, dir.path(), &["other".to_owned()].into()).unwrap();
        let read = |name| fs::read_to_string(folder.join(name)).unwrap_or_default();
        assert_eq!(["a", "b", "c"].map(read), ["1", "1", ""]);
    }

    #[test]
    fn only_a_mounted_folder_is_created_and_never_through_a_link() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let folders = ["", "a", "a/b", "unmounted", "link", "link/c"].map(|it| (it, "/"));
        let (item, volume) = (
            files(&dir, "volume-data", &folders),
            dir.path().join("data"),
        );
        fs::create_dir(&volume).unwrap();
        symlink(outside.path(), volume.join("link")).unwrap();
        for part in ["data/a/b", "data/link/c"] {
            create_missing_folder(&item, dir.path(), part).unwrap();
        }
        let exists = ["a/b", "unmounted", "link/c"].map(|it| volume.join(it).exists());
        assert_eq!(exists, [true, false, false]);
    }

    #[test]
    fn read_only_items_replace_those_of_an_earlier_run() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("files");
        unpack(&files(&dir, "file-a", &[("", "/"), ("b", "1")]), &folder).unwrap();
        assert_eq!(fs::read(folder.join("file-a/b")).unwrap(), b"1");
        unpack(&files(&dir, "file-c", &[("", "2")]), &folder).unwrap();
        assert_eq!(fs::read(folder.join("file-c")).unwrap(), b"2");
        assert!(!folder.join("file-a").exists());
    }
}
