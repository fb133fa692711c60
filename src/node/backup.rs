//! Encrypted backups. This file has the state that the routes share, and `synod-backup` has the file format.

#[doc(hidden)]
pub mod catalog;
mod inspection;
pub(crate) mod retention;
pub(crate) mod store;
mod trailer;

#[doc(hidden)]
pub use inspection::Inspected;
pub(crate) use synod_backup::{Decryptor, Encryptor, Key};
#[doc(inline)]
pub use synod_backup::{Header, check_framing};
pub use trailer::len_before_trailer;
pub(crate) use trailer::{WithTrailer, copy_with_trailer};

use crate::lock;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An upload must begin this soon after the owner's approval.
const APPROVAL_LIFETIME: Duration = Duration::from_secs(60);
/// A backup, check or restore waits this long for the one before it, which may be a scheduled backup.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a node does with an uploaded file. Only the owner can approve a restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Restore,
    TrialRestore,
    Decrypt,
}

/// A file that may be uploaded. Its header identifies it only while its key is secret.
pub(crate) struct Approval {
    pub purpose: Purpose,
    pub header: Header,
    pub sha256: Option<[u8; 32]>,
}

/// The backup or restore in progress.
pub(crate) struct Backups {
    pub log_dir: PathBuf,
    turn: Arc<Semaphore>,
    approved: Mutex<BTreeMap<Purpose, (Approval, Instant)>>,
    needs_restart: AtomicBool,
}

impl Backups {
    pub(crate) fn new(log_dir: PathBuf) -> Self {
        Self {
            log_dir,
            turn: Arc::new(Semaphore::new(1)),
            approved: Mutex::default(),
            needs_restart: AtomicBool::default(),
        }
    }

    /// `None` if another backup, check or restore is still in progress after a short wait.
    pub(crate) async fn begin(&self) -> Option<OwnedSemaphorePermit> {
        let turn = Arc::clone(&self.turn).acquire_owned();
        tokio::time::timeout(TURN_TIMEOUT, turn).await.ok()?.ok()
    }

    pub(crate) fn approve(&self, purpose: Purpose, header: Header, sha256: Option<[u8; 32]>) {
        let approval = Approval {
            purpose,
            header,
            sha256,
        };
        lock(&self.approved).insert(purpose, (approval, Instant::now()));
    }

    pub(crate) fn has_approval(&self, purposes: &[Purpose]) -> bool {
        let mut approved = lock(&self.approved);
        approved.retain(|_, (_, at)| at.elapsed() < APPROVAL_LIFETIME);
        purposes.iter().any(|it| approved.contains_key(it))
    }

    /// Uses up an approval of this file for one of these purposes.
    pub(crate) fn take_approval(&self, purposes: &[Purpose], header: &Header) -> Option<Approval> {
        let mut approved = lock(&self.approved);
        let is_approved = |it: &&Purpose| approved.get(it).is_some_and(|it| it.0.header == *header);
        let purpose = *purposes.iter().find(is_approved)?;
        approved.remove(&purpose).map(|(approval, _)| approval)
    }

    /// A restored log is on disk, and the next start moves it into place.
    pub(crate) fn set_needs_restart(&self) {
        self.needs_restart.store(true, Ordering::Release);
        self.turn.close();
    }

    pub(crate) fn needs_restart(&self) -> bool {
        self.needs_restart.load(Ordering::Acquire)
    }
}
