//! The folders of the Docker volumes in guard's volume.
//!
//! A new folder has a *mark* from before it exists until it is ready, and no client can reach it meanwhile. Only a marked
//! folder is ever emptied. So data that came by an import, an adoption or a restore is safe without any record of its own.

use super::cleaning::remove;
use anyhow::{Result, bail, ensure};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use synod_compose::paths::{ROOT, UNFINISHED, VOLUMES};

/// How far below a volume a database's own folder can be, as in `18/docker`.
const LOCK_DEPTH_MAX: usize = 2;
const LOCK_BYTES_MAX: u64 = 8192;

#[derive(Clone)]
pub(super) struct Folders {
    volumes: PathBuf,
    marks: PathBuf,
}

impl Folders {
    /// With `adopt`, the files of a single program move into that volume. An interrupted move goes on at the next start.
    pub(super) fn open(dir: &Path, adopt: Option<&str>) -> Result<Self> {
        let mut loose: Vec<OsString> = fs::read_dir(dir)?
            .map(|it| Ok(it?.file_name()))
            .collect::<io::Result<_>>()?;
        ensure!(
            adopt.is_none() || !loose.is_empty(),
            "x-synod has `adopt`, but this counter has no files. Pass the earlier --counter, or remove `adopt`"
        );
        loose.retain(|it| it != ROOT);
        if adopt.is_none() && !loose.is_empty() {
            bail!(
                "this counter has the files of a single program. Name their volume as `adopt` in x-synod, or pass another --counter"
            );
        }
        let [volumes, marks] = [VOLUMES, UNFINISHED].map(|it| dir.join(ROOT).join(it));
        fs::create_dir_all(&volumes)?;
        fs::create_dir_all(&marks)?;
        if let Some(name) = adopt.filter(|_| !loose.is_empty()) {
            let (folder, old) = (volumes.join(name), dir.metadata()?);
            fs::create_dir_all(&folder)?;
            std::os::unix::fs::chown(&folder, Some(old.uid()), Some(old.gid()))?;
            fs::set_permissions(&folder, old.permissions())?;
            for entry in loose {
                renameat_with(
                    CWD,
                    dir.join(&entry),
                    CWD,
                    folder.join(&entry),
                    RenameFlags::NOREPLACE,
                )?;
            }
            sync(dir)?;
        }
        Ok(Self { volumes, marks })
    }

    /// Gives each volume a folder, and returns those that are marked and empty.
    pub(super) fn create<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
    ) -> io::Result<BTreeSet<String>> {
        let mut unfinished = BTreeSet::new();
        for name in names {
            let (folder, mark) = (self.volumes.join(name), self.marks.join(name));
            if !folder.try_exists()? || mark.try_exists()? {
                File::create(mark)?;
                remove(&folder)?;
                fs::create_dir(folder)?;
                unfinished.insert(name.to_owned());
            }
        }
        Ok(unfinished)
    }

    /// Removes the mark. When this returns, the cluster has that and everything in the folder.
    pub(super) fn finish(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.marks.join(name))?;
        sync(&self.marks)
    }

    /// Waits until the cluster has every write so far, also those that no service has synced.
    pub(super) fn commit(&self) -> io::Result<()> {
        let marks = File::open(&self.marks)?;
        // The kernel passes on what was written through a shared mapping.
        rustix::fs::syncfs(&marks)?;
        // Commits keep the order of changes, so the commit of this one includes all others.
        marks.set_modified(std::time::SystemTime::now())?;
        marks.sync_all()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.volumes.join(name)
    }

    pub(super) fn remove_lock_files(&self, name: &str, files: &[&str]) -> io::Result<()> {
        match files {
            [] => Ok(()),
            _ => remove_below(&self.volumes.join(name), files, LOCK_DEPTH_MAX),
        }
    }

    /// Returns the text of a lock file, or `None` if it is missing or unreadable.
    pub(super) fn read_lock_file(&self, name: &str, file: &str) -> Option<String> {
        read_below(&self.volumes.join(name), file, LOCK_DEPTH_MAX)
    }
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// It follows no symbolic link, because a service chooses where those lead.
fn remove_below(folder: &Path, files: &[&str], depth: usize) -> io::Result<()> {
    for file in files {
        match fs::remove_file(folder.join(file)) {
            Err(why) if why.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
    }
    if depth > 0 {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                remove_below(&entry.path(), files, depth - 1)?;
            }
        }
    }
    Ok(())
}

/// Searches the same folders as [`remove_below`].
fn read_below(folder: &Path, file: &str, depth: usize) -> Option<String> {
    let path = folder.join(file);
    if path.symlink_metadata().is_ok_and(|it| it.is_file()) {
        let mut file = File::open(path).ok()?.take(LOCK_BYTES_MAX);
        let mut text = String::new();
        return file.read_to_string(&mut text).is_ok().then_some(text);
    }
    let depth = depth.checked_sub(1)?;
    let entries = fs::read_dir(folder).ok()?.map_while(Result::ok);
    entries
        .filter(|it| it.file_type().is_ok_and(|it| it.is_dir()))
        .find_map(|it| read_below(&it.path(), file, depth))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn only_a_folder_that_was_never_finished_is_emptied() {
        let dir = tempfile::tempdir().unwrap();
        let folders = Folders::open(dir.path(), None).unwrap();
        assert_eq!(
            folders.create(["db", "files"].into_iter()).unwrap().len(),
            2
        );
        fs::create_dir(folders.volumes.join("imported")).unwrap();
        let names = ["db", "files", "imported"];
        let file = |name: &str| folders.volumes.join(name).join("file");
        names.iter().for_each(|it| fs::write(file(it), "").unwrap());
        folders.finish("files").unwrap();

        let again = Folders::open(dir.path(), None)
            .unwrap()
            .create(names.into_iter());
        assert_eq!(Vec::from_iter(again.unwrap()), ["db"]);
        assert_eq!(names.map(|it| file(it).exists()), [false, true, true]);
    }

    #[test]
    fn a_programs_files_move_only_on_request_and_also_after_an_interruption() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        assert!(
            Folders::open(dir, Some("db")).is_err(),
            "a wrong counter must not start empty"
        );
        fs::write(dir.join("left"), "").unwrap();
        fs::set_permissions(dir, fs::Permissions::from_mode(0o710)).unwrap();
        assert!(Folders::open(dir, None).is_err());
        assert!(!dir.join(ROOT).exists());

        let db = dir.join(ROOT).join(VOLUMES).join("db");
        fs::create_dir_all(db.join("moved")).unwrap();
        for _ in 0..2 {
            let folders = Folders::open(dir, Some("db")).unwrap();
            assert!(folders.create(["db"].into_iter()).unwrap().is_empty());
            assert!(
                db.join("left").exists() && db.join("moved").exists() && !dir.join("left").exists()
            );
            assert_eq!(db.metadata().unwrap().mode() & 0o777, 0o710);
        }
    }

    #[test]
    fn lock_files_go_only_from_their_own_volume() {
        let dir = tempfile::tempdir().unwrap();
        let folders = Folders::open(dir.path(), None).unwrap();
        let locks = ["db/18/docker", "db", "other"].map(|it| {
            fs::create_dir_all(folders.volumes.join(it)).unwrap();
            folders.volumes.join(it).join("lock")
        });
        locks.iter().for_each(|it| fs::write(it, "").unwrap());
        std::os::unix::fs::symlink("../other", folders.volumes.join("db/link")).unwrap();
        folders.remove_lock_files("db", &["lock"]).unwrap();
        assert_eq!(locks.each_ref().map(|it| it.exists()), [false, false, true]);
        assert_eq!(folders.read_lock_file("db", "lock"), None);
        fs::write(&locks[0], "new").unwrap();
        assert_eq!(folders.read_lock_file("db", "lock").unwrap(), "new");
    }
}
