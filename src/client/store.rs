//! State that survives crashes and cannot be rolled back.
//!
//! A commit writes the new state durably beside the old one, and then advances the counter to its digest. Whenever the
//! program is killed, the counter names one of the two files. Each file starts with a random salt, so the cluster cannot
//! guess the state from its digest. The first, empty state has a file too, so no value of the counter fits every disk.

use crate::client::{Client, random};
use crate::counter::Counter;
use crate::error::Error;
use sha2::{Digest, Sha256};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use synod_wire::Hash;
use tokio::fs;
use tokio::io::AsyncWriteExt;

const SALT_LEN: usize = 32;
/// How often `open` reads the counter again, when a late write of an earlier run gets in between.
const OPEN_ATTEMPTS_MAX: usize = 3;

/// One value in a directory, protected by a counter. It has no `Debug`, because the value may be secret.
pub struct Store {
    client: Client,
    dir: PathBuf,
    counter: Counter,
    /// The salt and the state.
    contents: Vec<u8>,
}

impl Store {
    /// Loads the state that the counter names from an existing directory, or creates the counter. Any other copy of the
    /// program fails at its next commit. It fails with [`Error::RolledBack`] if the directory lacks that state,
    /// and then deletes nothing.
    pub async fn open(client: &Client, name: &str, dir: &Path) -> Result<Self, Error> {
        for _ in 1..OPEN_ATTEMPTS_MAX {
            match Self::try_open(client, name, dir).await {
                Err(Error::Forked(_)) => {}
                result => return result,
            }
        }
        Self::try_open(client, name, dir).await
    }

    async fn try_open(client: &Client, name: &str, dir: &Path) -> Result<Self, Error> {
        let found = client.read(name).await?;
        let versions = versions(dir, name).await?;
        let named = found.as_ref().map(|counter| counter.digest);
        let (digest, contents) = match named.filter(|digest| *digest != Hash::ZERO) {
            Some(digest) => (digest, load(&path(dir, name, digest), digest).await?),
            None => {
                // A killed first `open` leaves at most a salt. Anything longer is state that the counter has lost.
                for version in &versions {
                    if fs::metadata(path(dir, name, *version)).await?.len() > SALT_LEN as u64 {
                        return Err(Error::RolledBack);
                    }
                }
                save(dir, name, &[]).await?
            }
        };
        // An advance of a killed run may still be on its way. This write makes it fail, so that its file can go.
        let counter = match &found {
            Some(last) => client.advance(last, digest, &[]).await?,
            None => client.create(name, digest, &[]).await?,
        };
        for unused in versions.into_iter().filter(|version| *version != digest) {
            let _ = fs::remove_file(path(dir, name, unused)).await;
        }
        Ok(Self {
            client: client.clone(),
            dir: dir.to_owned(),
            counter,
            contents,
        })
    }

    /// The committed state. It is empty before the first commit.
    pub fn state(&self) -> &[u8] {
        self.contents.get(SALT_LEN..).unwrap_or_default()
    }

    /// Replaces the state. Acknowledge a change, or reveal anything that depends on it, only after this has succeeded.
    ///
    /// After an error either state may be the committed one, so the store is consumed. [`Self::open`] finds out which.
    pub async fn commit(mut self, state: &[u8]) -> Result<Self, Error> {
        let name = &self.counter.name;
        let (digest, contents) = save(&self.dir, name, state).await?;
        let old = path(&self.dir, name, self.counter.digest);
        self.counter = self.client.advance(&self.counter, digest, &[]).await?;
        self.contents = contents;
        // The next `open` removes the file if this fails.
        let _ = fs::remove_file(old).await;
        Ok(self)
    }
}

fn path(dir: &Path, name: &str, digest: Hash) -> PathBuf {
    dir.join(format!("{name}.{digest}"))
}

/// Writes a state durably to a new file. Returns the file's digest and contents.
async fn save(dir: &Path, name: &str, state: &[u8]) -> Result<(Hash, Vec<u8>), Error> {
    let contents = [&random().0[..], state].concat();
    let digest = Hash(Sha256::digest(&contents).into());
    let mut file = fs::File::create_new(path(dir, name, digest)).await?;
    file.write_all(&contents).await?;
    // Tokio reports the error of a write at the next flush, and not at a sync.
    file.flush().await?;
    file.sync_all().await?;
    fs::File::open(dir).await?.sync_all().await?;
    Ok((digest, contents))
}

/// The digests in the names of this counter's files.
async fn versions(dir: &Path, name: &str) -> Result<Vec<Hash>, Error> {
    let (mut entries, mut versions) = (fs::read_dir(dir).await?, Vec::new());
    let prefix = format!("{name}.0x");
    while let Some(entry) = entries.next_entry().await? {
        let file_name = entry.file_name();
        let digits = file_name.to_str().and_then(|it| it.strip_prefix(&prefix));
        versions.extend(digits.and_then(|digits| digits.parse::<Hash>().ok()));
    }
    Ok(versions)
}

/// The file is read once, so the host cannot swap it between the check and its use.
async fn load(path: &Path, digest: Hash) -> Result<Vec<u8>, Error> {
    match fs::read(path).await {
        Ok(contents) if Hash(Sha256::digest(&contents).into()) == digest => Ok(contents),
        Err(why) if why.kind() != ErrorKind::NotFound => Err(why.into()),
        _ => Err(Error::RolledBack),
    }
}
