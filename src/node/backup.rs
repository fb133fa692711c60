//! Encrypted backups. This file has the state that the routes share, and `file` has the file format.

pub mod catalog;
pub(crate) mod channel;
mod file;
mod inspection;
pub(crate) mod progress;
pub(crate) mod retention;
pub(crate) mod store;
mod trailer;
pub(crate) mod undo;

pub use file::{Decryptor, Encryptor, Header, Key, check_framing};
pub use inspection::Inspected;
pub use trailer::len_before_trailer;
pub(crate) use trailer::{WithTrailer, copy_with_trailer};

use crate::lock;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use synod_api::types::Position;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An upload must begin this soon after the owner's approval.
const APPROVAL_LIFETIME: Duration = Duration::from_secs(60);
/// The `detail` of `not-now` while a slot is taken. `synod snapshot` recognises it, also from earlier releases.
pub const BUSY: &str = "another backup or restore is in progress";

/// Each slot has one transfer at a time. A user's slow download must not hold back the schedule or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// A backup for the schedule, an operator or an owner.
    Backup,
    UserBackup,
    /// A check, a restore or an undo. The first two build their log in the same directory.
    Upload,
}

/// What a node does with an uploaded file. Only the owner can approve a restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Restore,
    TrialRestore,
    Decrypt,
    Undo,
}

/// A file that may be uploaded. Its header identifies it only while its key is secret.
pub(crate) struct Approval {
    pub purpose: Purpose,
    pub header: Header,
    pub sha256: Option<[u8; 32]>,
}

/// The backups and restores in progress.
pub(crate) struct Backups {
    pub log_dir: PathBuf,
    /// The end of the log that this process found on its disk.
    pub log_at_start: OnceLock<Position>,
    pub undo: undo::Undo,
    /// Indexed by [`Slot`].
    slots: [Arc<Semaphore>; 3],
    approved: Mutex<BTreeMap<Purpose, (Approval, Instant)>>,
    needs_restart: AtomicBool,
}

impl Backups {
    pub(crate) fn new(log_dir: PathBuf) -> Self {
        Self {
            log_dir,
            log_at_start: OnceLock::new(),
            undo: undo::Undo::default(),
            slots: std::array::from_fn(|_| Arc::new(Semaphore::new(1))),
            approved: Mutex::default(),
            needs_restart: AtomicBool::default(),
        }
    }

    /// `None` if the slot is still taken after `wait`.
    pub(crate) async fn begin(&self, slot: Slot, wait: Duration) -> Option<OwnedSemaphorePermit> {
        let turn = Arc::clone(&self.slots[slot as usize]).acquire_owned();
        tokio::time::timeout(wait, turn).await.ok()?.ok()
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
        self.slots.iter().for_each(|it| it.close());
    }

    pub(crate) fn needs_restart(&self) -> bool {
        self.needs_restart.load(Ordering::Acquire)
    }
}
