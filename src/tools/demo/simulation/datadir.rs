//! The data directory of a simulation. It holds seeds and the class code, each created once in an owner-only file.

use crate::class::ClassCode;
use anyhow::Context;
use dstack_simulator::HostVersion;
use rand_core::{OsRng, RngCore};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Longest of these files; more is not ours.
const FILE_LEN_MAX: u64 = 256;

pub(crate) fn private_dir(dir: &Path) -> anyhow::Result<()> {
    let named = || format!("cannot create data directory {}", dir.display());
    std::fs::create_dir_all(dir).with_context(named)?;
    std::fs::set_permissions(dir, Permissions::from_mode(0o700)).with_context(named)
}

/// 32 random bytes, made at first use.
pub(crate) fn secret(path: &Path) -> anyhow::Result<[u8; 32]> {
    if let Some(bytes) = read(path)? {
        return bytes.try_into().map_err(|found: Vec<u8>| {
            anyhow::anyhow!(
                "{} is damaged: it has {} bytes instead of 32. Use another --data-dir.",
                path.display(),
                found.len()
            )
        });
    }
    let mut secret = [0; 32];
    OsRng.try_fill_bytes(&mut secret)?;
    write(path, &secret)?;
    Ok(secret)
}

/// The class of this directory: the one it has, else the one that is asked for, else a new one.
pub(crate) fn class(path: &Path, asked: Option<ClassCode>) -> anyhow::Result<ClassCode> {
    let Some(bytes) = read(path)? else {
        let code = asked.map_or_else(ClassCode::fresh, Ok)?;
        write(path, format!("{}\n", code.words()).as_bytes())?;
        return Ok(code);
    };
    let kept: ClassCode = String::from_utf8_lossy(&bytes)
        .parse()
        .ok()
        .with_context(|| format!("{} is damaged. Use another --data-dir.", path.display()))?;
    anyhow::ensure!(
        asked.is_none_or(|asked| asked.is(&kept)),
        "{} holds a different class code than --class. Leave out --class, or use another --data-dir.",
        path.display()
    );
    Ok(kept)
}

/// The dstack version that this data directory simulates. It never changes, because the measurements depend on it.
///
/// `seed` is the file that the simulator's seed comes from. Call this before creating it: a directory with a seed and
/// no version was made by a release that simulated only 0.5.
pub(crate) fn host_version(seed: &Path, asked: Option<HostVersion>) -> anyhow::Result<HostVersion> {
    let path = seed.with_file_name("dstack-version");
    let kept = match read(&path)? {
        Some(bytes) => synod_input::text(&bytes)
            .map_err(anyhow::Error::new)
            .and_then(|text| Ok(synod_input::value(&text).parse::<HostVersion>()?))
            .with_context(|| path.display().to_string())?,
        None if seed.exists() => HostVersion::V0_5,
        None => {
            let version = asked.unwrap_or(HostVersion::V0_6);
            write(&path, format!("{version}\n").as_bytes())?;
            version
        }
    };
    anyhow::ensure!(
        asked.is_none_or(|asked| asked == kept),
        "This data directory was created for dstack {kept}. Leave out --dstack-version, or use another --data-dir."
    );
    Ok(kept)
}

/// Opens a file that exists only to be locked.
pub(crate) fn lock_file(dir: &Path, name: &str) -> anyhow::Result<File> {
    let path = dir.join(name);
    let file = private().truncate(false).open(&path);
    file.with_context(|| path.display().to_string())
}

/// A directory for one process at a time; the lock ends with the process, however it ends.
pub(crate) fn lock(dir: &Path, name: &str) -> anyhow::Result<File> {
    let file = lock_file(dir, name)?;
    file.try_lock().map_err(|_| {
        anyhow::anyhow!(
            "Data directory {} is in use by another process. Stop that process, or use another --data-dir.",
            dir.display()
        )
    })?;
    Ok(file)
}

/// Where data of this user lives that nobody named: `synod` in the XDG data home.
pub(crate) fn data_home() -> anyhow::Result<PathBuf> {
    absolute_path("XDG_DATA_HOME")
        .or_else(|| Some(absolute_path("HOME")?.join(".local/share")))
        .map(|home| home.join("synod"))
        .context(
            "No default data directory: neither XDG_DATA_HOME nor HOME is set. Pass --data-dir.",
        )
}

/// The path in an environment variable. The XDG Base Directory Specification treats a relative path as not set.
pub(super) fn absolute_path(variable: &str) -> Option<PathBuf> {
    let path = std::env::var_os(variable).map(PathBuf::from);
    path.filter(|path| path.is_absolute())
}

fn private() -> OpenOptions {
    File::options().write(true).create(true).mode(0o600).clone()
}

fn read(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_LEN_MAX).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Some(bytes)),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        Err(why) => Err(why).with_context(|| path.display().to_string()),
    }
}

/// Replaces a file atomically. Only its owner can read it.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let beside = path.with_extension("new");
    let write = || -> std::io::Result<()> {
        let mut file = private().truncate(true).open(&beside)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&beside, path)
    };
    write().with_context(|| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_keeps_its_class_code_and_rejects_another() {
        let dir = tempfile::tempdir().expect("scratch");
        let path = dir.path().join("class");
        let first = class(&path, None).expect("made");
        assert!(class(&path, None).expect("kept").is(&first));
        let same = first.words().parse().expect("its own words");
        assert!(class(&path, Some(same)).expect("kept").is(&first));
        let other = ClassCode::fresh().expect("randomness");
        let words = other.words();
        let text = format!(
            "{:#}",
            class(&path, Some(other)).map(drop).expect_err("other")
        );
        assert!(
            text.contains("--data-dir") && !text.contains(&words),
            "{text}"
        );
        let mode = std::fs::metadata(&path)
            .expect("there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn secret_is_created_once_and_a_damaged_one_is_rejected() {
        let dir = tempfile::tempdir().expect("scratch");
        let path = dir.path().join("salt");
        let first = secret(&path).expect("made");
        assert_eq!(secret(&path).expect("kept"), first);
        std::fs::write(&path, [0; 31]).expect("scratch");
        let text = format!("{:#}", secret(&path).expect_err("damaged"));
        assert!(text.contains("32") && text.contains("31"), "{text}");
    }

    #[test]
    fn a_new_directory_simulates_0_6_and_keeps_that_version() {
        let dir = tempfile::tempdir().expect("scratch");
        let seed = dir.path().join("simulator.seed");
        assert_eq!(host_version(&seed, None).expect("new"), HostVersion::V0_6);
        secret(&seed).expect("made");
        assert_eq!(host_version(&seed, None).expect("kept"), HostVersion::V0_6);
        assert!(host_version(&seed, Some(HostVersion::V0_5)).is_err());

        let file = dir.path().join("dstack-version");
        std::fs::write(&file, "\u{feff}0.6\r\n").expect("scratch");
        assert_eq!(
            host_version(&seed, None).expect("edited"),
            HostVersion::V0_6
        );
        std::fs::write(&file, "0.7\n").expect("scratch");
        let text = format!("{:#}", host_version(&seed, None).expect_err("unknown"));
        assert!(
            text.contains("dstack-version") && text.contains("0.5 or 0.6"),
            "{text}"
        );
    }

    #[test]
    fn a_directory_with_a_seed_and_no_version_stays_on_0_5() {
        let dir = tempfile::tempdir().expect("scratch");
        let seed = dir.path().join("simulator.seed");
        secret(&seed).expect("made");
        assert!(host_version(&seed, Some(HostVersion::V0_6)).is_err());
        assert_eq!(host_version(&seed, None).expect("kept"), HostVersion::V0_5);
    }

    #[test]
    fn directory_is_locked_to_one_process() {
        let dir = tempfile::tempdir().expect("scratch");
        let first = lock(dir.path(), "lock").expect("free");
        assert!(lock(dir.path(), "lock").is_err());
        drop(first);
        assert!(lock(dir.path(), "lock").is_ok());
    }
}
