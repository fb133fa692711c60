//! Writes a file completely or not at all.

use anyhow::{Context, ensure};
use rand_core::{OsRng, RngCore};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// A temporary file beside the target. Dropping it removes it.
pub struct Draft {
    path: PathBuf,
    pub file: File,
}

impl Draft {
    pub fn create(target: &Path) -> anyhow::Result<Self> {
        ensure!(
            !target.exists() || target.is_file(),
            "it is not a regular file. Give a file name"
        );
        let mut path = std::path::absolute(target)?.into_os_string();
        path.push(format!(".{:08x}.part", OsRng.next_u32()));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let (file, path) = (options.open(&path)?, path.into());
        Ok(Self { path, file })
    }

    /// Returns the file's length.
    pub fn commit(self, target: &Path) -> anyhow::Result<u64> {
        self.file.sync_all()?;
        fs::rename(&self.path, target)?;
        File::open(self.path.parent().context("no directory")?)?.sync_all()?;
        Ok(self.file.metadata()?.len())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After a commit there is nothing to remove.
        let _ = fs::remove_file(&self.path);
    }
}
