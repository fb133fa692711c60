//! Paths as users type them, and reads of small files.

use anyhow::{Context, ensure};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const PEM_LEN_MAX: u64 = 1 << 20;

/// Removes quotes and expands `~`, unless a file has exactly the typed name.
pub fn typed_path(text: &str) -> Result<PathBuf, synod_input::Error> {
    match Path::new(text).exists() {
        true => Ok(text.into()),
        false => synod_input::path(text, crate::variable("HOME").as_deref()),
    }
}

/// The path with this suffix after a dot.
pub fn with_suffix(path: &Path, suffix: impl std::fmt::Display) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

/// Reads a file, but at most one byte more than `len_max`, so that the caller can tell a file that is too long.
pub fn read_file(path: &Path, len_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)?;
    file.take(len_max + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the file that an option names. Errors name the option.
pub fn read_option(option: &str, path: &str, len_max: u64) -> anyhow::Result<Vec<u8>> {
    let context = || format!("cannot read {option} {path}");
    let bytes =
        read_file(&typed_path(path).with_context(context)?, len_max).with_context(context)?;
    ensure!(
        bytes.len() as u64 <= len_max,
        "{option} {path} is larger than the limit of {len_max} bytes"
    );
    Ok(bytes)
}

pub fn read_pem(path: &str) -> anyhow::Result<String> {
    let bytes = read_file(&typed_path(path)?, PEM_LEN_MAX);
    let bytes = bytes.with_context(|| format!("cannot read {path}"))?;
    ensure!(
        bytes.len() as u64 <= PEM_LEN_MAX,
        "{path} is larger than the limit of {PEM_LEN_MAX} bytes"
    );
    Ok(synod_input::text(&bytes)?)
}

/// A password as it was typed, or from the file that `file:PATH` names.
pub fn read_password(text: &str) -> anyhow::Result<String> {
    const LEN_MAX: u64 = 4_096;
    let Some(path) = text.strip_prefix("file:") else {
        return Ok(text.to_owned());
    };
    let read = || {
        anyhow::Ok(synod_input::secret(&read_file(
            &typed_path(path)?,
            LEN_MAX,
        )?)?)
    };
    read().with_context(|| text.to_owned())
}
