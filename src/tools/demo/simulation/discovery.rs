//! Lets `synod node N` find a `synod devnet` that the same user runs on this machine.
//!
//! A devnet writes its address and class code to a new file in a per-user directory, and locks the file while it runs.
//! A node trusts a file only if it belongs to this user, nobody else can access it, and the lock is held. So another
//! user can neither plant a file nor take over the port of a devnet that has ended.

use super::datadir;
use crate::class::ClassCode;
use anyhow::{Context, ensure};
use rustix::fs::{Mode, OFlags};
use std::fs::{DirBuilder, File, Metadata, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddrV4;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

const PREFIX: &str = "devnet-";
const FILE_LEN_MAX: u64 = 256;

pub(crate) struct Devnet {
    pub address: SocketAddrV4,
    pub class: ClassCode,
}

/// The directory of this user's devnet files, or `None` if the environment names no place for it.
pub(crate) fn directory() -> Option<PathBuf> {
    let runtime = datadir::absolute_path("XDG_RUNTIME_DIR").map(|dir| dir.join("synod"));
    Some(
        runtime
            .or_else(|| datadir::data_home().ok())?
            .join("devnets"),
    )
}

/// Makes a devnet discoverable until the returned file is dropped.
pub(crate) fn publish(
    dir: &Path,
    address: SocketAddrV4,
    class: &ClassCode,
) -> anyhow::Result<NamedTempFile> {
    let failed = || format!("cannot write to {}", dir.display());
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(failed)?;
    // This checks the directory, and deletes stale files.
    find(dir)?;
    let file = tempfile::Builder::new().prefix(PREFIX).tempfile_in(dir);
    let mut file = file.with_context(failed)?;
    // Lock first: readers delete a file that has content and no lock.
    file.as_file().lock().with_context(failed)?;
    let line = format!("{address} {}\n", class.words());
    file.write_all(line.as_bytes()).with_context(failed)?;
    Ok(file)
}

/// The devnets that run now, sorted by address. Deletes the files that killed devnets have left.
pub(crate) fn find(dir: &Path) -> anyhow::Result<Vec<Devnet>> {
    let failed = || format!("cannot read {}", dir.display());
    let metadata = match std::fs::metadata(dir) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.with_context(failed)?,
    };
    check_private(dir, &metadata)?;
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(failed)? {
        let entry = entry.with_context(failed)?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            let path = entry.path();
            found.extend(read(&path).with_context(|| format!("cannot use {}", path.display()))?);
        }
    }
    found.sort_by_key(|devnet| devnet.address);
    Ok(found)
}

/// Returns `None` if the devnet has ended or is still starting.
fn read(path: &Path) -> anyhow::Result<Option<Devnet>> {
    // NONBLOCK keeps a named pipe from blocking the open.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match rustix::fs::open(path, flags, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        other => File::from(other?),
    };
    check_private(path, &file.metadata()?)?;
    let mut text = String::new();
    (&file).take(FILE_LEN_MAX).read_to_string(&mut text)?;
    if text.is_empty() {
        return Ok(None);
    }
    match file.try_lock_shared() {
        Ok(()) => {
            // Another node may have deleted it first. File names are random, so no new devnet has this one.
            let _ = std::fs::remove_file(path);
            return Ok(None);
        }
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(why)) => return Err(why.into()),
    }
    let devnet = text.split_once(' ').and_then(|(address, class)| {
        Some(Devnet {
            address: address.parse().ok()?,
            class: class.parse().ok()?,
        })
    });
    let unknown =
        "Its format is unknown. Run the same version of synod as the devnet, or pass --join.";
    devnet.map(Some).context(unknown)
}

fn check_private(path: &Path, metadata: &Metadata) -> anyhow::Result<()> {
    let ours = metadata.uid() == rustix::process::geteuid().as_raw();
    let shared = metadata.mode() & 0o077 != 0;
    ensure!(
        ours && !shared,
        "{} belongs to another user or is open to other users, so it is not trusted. Delete it, or set \
         XDG_RUNTIME_DIR to a private directory.",
        path.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::net::Ipv4Addr;
    use std::os::unix::fs::PermissionsExt;

    fn published(dir: &Path, port: u16) -> NamedTempFile {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        publish(dir, address, &ClassCode::fresh().unwrap()).unwrap()
    }

    fn ports(dir: &Path) -> Vec<u16> {
        let found = find(dir).unwrap();
        found.iter().map(|devnet| devnet.address.port()).collect()
    }

    #[test]
    fn only_running_devnets_are_found_and_stale_files_are_deleted() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("devnets");
        assert!(ports(&dir).is_empty());
        let (killed, stopped) = (published(&dir, 2), published(&dir, 1));
        assert_eq!(ports(&dir), [1, 2]);
        drop(stopped);
        assert_eq!(ports(&dir), [2]);
        let (file, path) = killed.keep().unwrap();
        file.unlock().unwrap();
        assert!(ports(&dir).is_empty());
        assert!(!path.exists());
    }

    #[test]
    fn shared_files_shared_directories_and_links_are_rejected() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("devnets");
        let file = published(&dir, 1);
        for (path, shared, private) in [(file.path(), 0o620, 0o600), (dir.as_path(), 0o777, 0o700)]
        {
            std::fs::set_permissions(path, Permissions::from_mode(shared)).unwrap();
            assert!(find(&dir).is_err(), "{}", path.display());
            std::fs::set_permissions(path, Permissions::from_mode(private)).unwrap();
            assert_eq!(ports(&dir), [1]);
        }
        std::os::unix::fs::symlink(file.path(), dir.join("devnet-link")).unwrap();
        assert!(find(&dir).is_err());
    }
}
