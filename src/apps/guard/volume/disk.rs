//! What guard keeps on the disk beneath the mount: the cache, and its data while the cluster is behind.

use super::cache::Cache;
use crate::options::Options;
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use synod_client::Address;
use synod_volume::Saved;

const FOLDER: &str = ".synod";

pub(super) struct Disk {
    /// Opened before the mount hides it.
    dir: File,
    /// One disk may be used with several counters and clusters in turn.
    saved_name: String,
}

impl Disk {
    pub(super) fn open(dir: File, options: &Options, app: Address) -> Self {
        let scope = Sha256::new()
            .chain_update(options.config.chain_id.to_be_bytes())
            .chain_update(options.config.contract.0)
            .chain_update(app.0)
            .chain_update(&options.counter);
        Self {
            dir,
            saved_name: format!("saved-{}", hex::encode(&scope.finalize()[..8])),
        }
    }

    fn folder(&self) -> PathBuf {
        format!("/proc/self/fd/{}/{FOLDER}", self.dir.as_raw_fd()).into()
    }

    pub(super) fn cache(&self, limit_bytes: Option<u64>) -> Cache {
        Cache::open(&self.folder().join("cache"), limit_bytes).unwrap_or_else(|why| {
            tracing::warn!(
                "cannot keep a cache beneath --dir: {why}. Every read goes to the bucket"
            );
            Cache::none()
        })
    }

    /// Removes guard's folder if it is empty.
    pub(super) fn tidy(&self) {
        let _ = fs::remove_dir(self.folder());
    }

    /// A file that cannot be read may stand for a rollback, so it is an error.
    pub(super) fn saved(&self) -> io::Result<Option<Saved>> {
        let why = match fs::read(self.folder().join(&self.saved_name)) {
            Ok(bytes) => match Saved::decode(&bytes) {
                Some(saved) => return Ok(Some(saved)),
                None => "it is damaged".to_owned(),
            },
            Err(why) if why.kind() == ErrorKind::NotFound => return Ok(None),
            Err(why) => why.to_string(),
        };
        Err(io::Error::other(format!(
            "cannot read {FOLDER}/{} in --dir: {why}. Guard saved it when the cluster had lost writes. Delete it to \
             start from what the cluster has",
            self.saved_name
        )))
    }

    /// Returns whether it has succeeded.
    pub(super) fn save(&self, saved: &Saved) -> bool {
        let write = || {
            let (folder, draft) = (self.folder(), self.folder().join("draft"));
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&folder)?;
            let mut file = File::create(&draft)?;
            file.write_all(&saved.encode())?;
            file.sync_all()?;
            fs::rename(draft, folder.join(&self.saved_name))?;
            File::open(folder)?.sync_all()?;
            self.dir.sync_all()
        };
        let failed = |why: &io::Error| {
            tracing::warn!("cannot save this copy's state beneath --dir: {why}. Do not stop guard");
        };
        write().inspect_err(failed).is_ok()
    }

    /// The cluster has the saved data again, or the owner has given it up.
    pub(super) fn forget(&self) {
        // If the file stays, the counter's higher number of approvals makes it harmless.
        let _ = fs::remove_file(self.folder().join(&self.saved_name));
    }
}
