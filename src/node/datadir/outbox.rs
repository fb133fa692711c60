//! The durable outbox: this node's trade requests that the log has not decided yet.
//!
//! The file is a JSON list, then one line for each change. It is preallocated, so a line costs one flush and changes no
//! metadata. A full file is replaced. A background task syncs many lines at once, and an offer is reported to the user
//! only after that, or once the log has decided it. After a power failure, reading stops at the first incomplete line:
//! the rest of the file is zeros, which are not valid JSON.

mod format;

use super::{DataDir, DataDirError, OUTBOX, OUTBOX_LEN_MAX, foreign};
use format::parse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use synod_ledger::{Intent, Notification};
use synod_log::storage::is_damage;
use synod_wire::TradeId;

/// The last file that was unreadable.
const DAMAGED: &str = "outbox.damaged";
/// Enough for about seven thousand trades.
const FILE_LEN: usize = 512 << 10;
/// A new file has room for three times its first list, up to this many bytes.
const ROOM_MAX: usize = 4 << 20;
/// A longer list puts off removals until they are a quarter of it, because each one moves the whole list.
const SHORT_LIST_MAX: usize = 256;
/// Notifications that may wait for a sync. Further ones are dropped, and their clients see an unknown outcome.
const HELD_MAX: usize = 16_384;

/// Each write of the list of requests gets the next version number.
pub struct Outbox {
    disk: Arc<DataDir>,
    /// The file and the offset of its next line. `None` makes the next write create a new file.
    file: Option<(Arc<File>, usize)>,
    file_len: usize,
    /// Current even after a failed write.
    intents: Vec<Intent>,
    /// Decided requests that are still in the list.
    decided: Vec<TradeId>,
    /// The latest version.
    written: u64,
    /// The latest version that added a request. Removals need no sync, because the log has them.
    awaited: u64,
    /// The latest version that is known to be on disk.
    synced: u64,
    /// The first version in the current file.
    since: u64,
    /// Notifications by their number, each with the version that it waits for and its trade.
    held: BTreeMap<u64, (u64, TradeId, Box<Notification>)>,
    /// The numbers of each trade's notifications.
    held_by_trade: BTreeSet<(TradeId, u64)>,
}

/// Lines that may not be on disk yet.
pub struct Unsynced {
    file: Arc<File>,
    /// Their latest version.
    pub upto: u64,
}

impl Unsynced {
    /// Blocks until they are on disk.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl Outbox {
    /// Writes nothing yet.
    pub fn new(disk: Arc<DataDir>) -> Self {
        Self {
            disk,
            file: None,
            file_len: FILE_LEN,
            intents: Vec::new(),
            decided: Vec::new(),
            written: 0,
            awaited: 0,
            synced: 0,
            since: 0,
            held: BTreeMap::new(),
            held_by_trade: BTreeSet::new(),
        }
    }

    /// The requests that an earlier process left.
    pub fn read(&self) -> Result<Vec<Intent>, DataDirError> {
        let Some(bytes) = self.disk.read(OUTBOX, OUTBOX_LEN_MAX)? else {
            return Ok(Vec::new());
        };
        // That process may have died before its sync, and they can be reported from now on.
        let synced = File::open(self.disk.dir.join(OUTBOX)).and_then(|file| file.sync_data());
        synced.map_err(|why| self.disk.io(OUTBOX, why))?;
        let expected = format!("{OUTBOX} in this version's format");
        parse(&bytes).map_err(|why| foreign(&self.disk.dir, expected, why))
    }

    /// Moves an unreadable file away. Its requests are not offered again, as after the loss of the disk: their old offers
    /// are void, and a client's retry is still looked up in the log.
    pub(crate) fn set_aside_if_damaged(&self) -> Result<(), DataDirError> {
        let what = match self.read() {
            Ok(_) => return Ok(()),
            Err(DataDirError::Foreign { found, .. }) => found,
            Err(DataDirError::Io { why, .. }) if is_damage(&why) => why.to_string(),
            Err(other) => return Err(other),
        };
        let dir = &self.disk.dir;
        std::fs::rename(dir.join(OUTBOX), dir.join(DAMAGED))
            .map_err(|why| self.disk.io(OUTBOX, why))?;
        tracing::warn!(
            "{OUTBOX} is damaged ({what}), and is kept as {DAMAGED}. Trades that were still open are not offered again; \
             request them again with the same idempotency key"
        );
        Ok(())
    }

    /// The requests in memory, or those of an earlier process if this one has written none.
    pub(crate) fn current(&self) -> Result<Vec<Intent>, DataDirError> {
        match self.written {
            0 => self.read(),
            _ => Ok(self.intents.clone()),
        }
    }

    /// The current requests.
    pub fn signed_intents(&self) -> &[Intent] {
        &self.intents
    }

    /// Durably replaces the requests with a new file, which takes three flushes.
    pub fn keep(&mut self, intents: &[Intent]) -> Result<(), DataDirError> {
        self.intents = intents.to_vec();
        self.decided.clear();
        self.rewrite()
    }

    /// Durably writes the current requests to a new file.
    pub(crate) fn rewrite(&mut self) -> Result<(), DataDirError> {
        self.invalidate();
        let mut bytes =
            format::list(&self.intents).map_err(|why| self.disk.io(OUTBOX, why.into()))?;
        let end = bytes.len();
        self.file_len = FILE_LEN.max(end + ROOM_MAX.min(3 * end));
        bytes.resize(self.file_len, 0);
        let file = tokio::task::block_in_place(|| self.disk.put(OUTBOX, &bytes))?;
        self.file = Some((Arc::new(file), end));
        (self.since, self.synced) = (self.written, self.written);
        Ok(())
    }

    /// The content on disk is unknown, so the next write creates a new file and notifications wait for it.
    fn invalidate(&mut self) {
        self.file = None;
        self.written += 1;
        self.awaited = self.written;
    }

    /// Replaces the requests. They survive a crash at once, and a power failure after [`Unsynced::sync`].
    pub fn note(&mut self, intents: &[Intent]) -> Result<(), DataDirError> {
        let (gone, new) = change(&self.intents, intents);
        self.intents = intents.to_vec();
        self.decided.clear();
        self.append(&gone, new)
    }

    /// Adds requests, as durably as [`Self::note`].
    pub(crate) fn add(&mut self, intents: &[Intent]) -> Result<(), DataDirError> {
        self.intents.extend_from_slice(intents);
        self.append(&[], intents)
    }

    /// Removes requests that the log has decided. One that a restart still finds is looked up in the log.
    pub(crate) fn remove(&mut self, ids: &[TradeId]) -> Result<(), DataDirError> {
        self.decided.extend_from_slice(ids);
        if self.file.is_some() && self.intents.len() > SHORT_LIST_MAX.max(4 * self.decided.len()) {
            return Ok(());
        }
        self.drop_decided()
    }

    /// Makes the removals that [`Self::remove`] has put off.
    pub(crate) fn drop_decided(&mut self) -> Result<(), DataDirError> {
        if self.decided.is_empty() {
            return Ok(());
        }
        let (mut decided, mut gone, mut places) =
            (std::mem::take(&mut self.decided), Vec::new(), 0..);
        decided.sort_unstable();
        self.intents.retain(|intent| {
            let is_decided = intent
                .offered
                .as_ref()
                .is_some_and(|offer| decided.binary_search(&offer.id).is_ok());
            gone.extend(places.next().filter(|_| is_decided));
            !is_decided
        });
        if self.intents.is_empty() {
            self.intents.shrink_to(SHORT_LIST_MAX);
        }
        self.append(&gone, &[])
    }

    /// Writes a change that `intents` already has.
    fn append(&mut self, gone: &[usize], new: &[Intent]) -> Result<(), DataDirError> {
        if self.file.is_some() && gone.is_empty() && new.is_empty() {
            return Ok(());
        }
        // A new file also takes the place of a line that cannot be encoded, and reports the error.
        let (Some((file, start)), Ok(line)) = (self.file.take(), format::change(gone, new)) else {
            return self.rewrite();
        };
        let end = start + line.len();
        if end > self.file_len {
            return self.rewrite();
        }
        if let Err(why) = file.write_all_at(&line, start as u64) {
            self.invalidate();
            return Err(self.disk.io(OUTBOX, why));
        }
        self.file = Some((file, end));
        self.written += 1;
        if !new.is_empty() {
            self.awaited = self.written;
        }
        Ok(())
    }

    /// Whether any notification waits for a sync.
    pub fn is_awaited(&self) -> bool {
        !self.held.is_empty()
    }

    /// `None` if every request is on disk.
    pub fn unsynced(&self) -> Option<Unsynced> {
        let (file, _) = self.file.as_ref()?;
        (self.synced < self.awaited).then(|| Unsynced {
            file: Arc::clone(file),
            upto: self.written,
        })
    }

    /// Takes the result of [`Unsynced::sync`]. After an error, [`Self::signed_intents`] must be written again.
    pub fn synced(&mut self, upto: u64, done: io::Result<()>) -> Result<(), DataDirError> {
        match done {
            // The kernel reports a write error once, so a later successful sync proves nothing.
            Ok(()) if self.file.is_none() => {}
            Ok(()) => self.synced = self.synced.max(upto),
            // A newer file has these lines.
            Err(_) if upto < self.since => {}
            Err(why) => {
                self.invalidate();
                return Err(self.disk.io(OUTBOX, why));
            }
        }
        Ok(())
    }

    /// Returns the notification, unless it reports an offer whose request is not on disk yet.
    pub fn hold(&mut self, notification: Notification) -> Option<Notification> {
        let id = match &notification {
            Notification::Offered { offer, .. } | Notification::AskedBefore { offer, .. }
                if self.synced < self.awaited =>
            {
                offer.id
            }
            _ => return Some(notification),
        };
        if self.held.len() < HELD_MAX {
            let number = self.held.last_key_value().map_or(0, |(last, _)| last + 1);
            self.held
                .insert(number, (self.awaited, id, Box::new(notification)));
            self.held_by_trade.insert((id, number));
        }
        None
    }

    /// The next held notification whose request is on disk now.
    pub fn next_notification(&mut self) -> Option<Notification> {
        let first = self
            .held
            .first_entry()
            .filter(|first| first.get().0 <= self.synced)?;
        let (number, (_, id, notification)) = first.remove_entry();
        self.held_by_trade.remove(&(id, number));
        Some(*notification)
    }

    /// Releases the held notifications about a trade that the log has decided.
    pub fn decided(&mut self, id: &TradeId) -> Vec<Notification> {
        let mut released = Vec::new();
        while let Some(&key) = self.held_by_trade.range((*id, 0)..=(*id, u64::MAX)).next() {
            self.held_by_trade.remove(&key);
            released.extend(
                self.held
                    .remove(&key.1)
                    .map(|(.., notification)| *notification),
            );
        }
        released
    }
}

/// The difference between two lists: the positions to remove, and the requests to append.
fn change<'a>(before: &[Intent], after: &'a [Intent]) -> (Vec<usize>, &'a [Intent]) {
    let (mut gone, mut rest) = (Vec::new(), after);
    for (place, intent) in before.iter().enumerate() {
        match rest.split_first() {
            Some((next, more)) if next == intent => rest = more,
            _ => gone.push(place),
        }
    }
    (gone, rest)
}

#[cfg(test)]
mod tests;
