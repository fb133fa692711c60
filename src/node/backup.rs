//! Encrypted backups. This file has the state that the routes share, and `synod-backup` has the file format.

mod trailer;

pub(crate) use synod_backup::{Decryptor, Encryptor, Key};
#[doc(inline)]
pub use synod_backup::{Header, check_framing};
pub(crate) use trailer::copy_with_trailer;
pub use trailer::len_before_trailer;

use crate::lock;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An upload must begin this soon after the owner's approval.
const APPROVAL_LIFETIME: Duration = Duration::from_secs(60);

/// The file that the owner has approved. Its header identifies it only while its key is secret.
pub(crate) struct Approval {
    pub header: Header,
    pub sha256: Option<[u8; 32]>,
}

/// The backup or restore in progress.
pub(crate) struct Backups {
    pub log_dir: PathBuf,
    turn: Arc<Semaphore>,
    approved: Mutex<Option<(Approval, Instant)>>,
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

    /// `None` while another backup or restore is in progress.
    pub(crate) fn begin(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.turn).try_acquire_owned().ok()
    }

    pub(crate) fn approve(&self, approval: Approval) {
        *lock(&self.approved) = Some((approval, Instant::now()));
    }

    pub(crate) fn has_approval(&self) -> bool {
        let approved = lock(&self.approved);
        (approved.as_ref()).is_some_and(|(_, at)| at.elapsed() < APPROVAL_LIFETIME)
    }

    /// Uses up the approval, if it is for this file.
    pub(crate) fn take_approval(&self, header: &Header) -> Option<Approval> {
        let mut approved = lock(&self.approved);
        approved
            .take_if(|(known, _)| known.header == *header)
            .map(|(approval, _)| approval)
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
