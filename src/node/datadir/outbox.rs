//! The durable outbox: this node's wishes to trade that the log has not decided. A file of JSON: a list, then a line for each change of it. The file has its
//! length from the beginning, so a line costs one flush of the disk and changes nothing else there; when it is full a new one takes its place.
//!
//! A line outlives the process at once, and the machine's power when it is synced, which somebody does beside the driver: one sync for all lines so far. People
//! are told of an offer after that, or when the log has decided it. What a power failure left of later lines ends with the first that is not whole: the rest of
//! the file is zeros, which no JSON has.

use super::{DataDir, DataDirError, OUTBOX, OUTBOX_LEN_MAX};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use synod_ledger::{Intent, News};
use synod_wire::TradeId;

/// Bytes of a new file: a thousand trades one after the other.
const FILE_LEN: usize = 512 << 10;
/// News that wait for the disk. Whoever waits for one more hears that nobody knows.
const UNTOLD_MAX: usize = 4_096;

/// See the head of this file.
pub struct Outbox {
    disk: Arc<DataDir>,
    /// The file, and where its next line begins; none = the next list makes a new one.
    file: Option<(Arc<File>, usize)>,
    /// What the file says.
    said: Vec<Intent>,
    /// Lists so far.
    written: u64,
    /// The newest list with something that was not in the one before: what only leaves the outbox is in the log.
    awaited: u64,
    /// Up to this list the disk has all.
    synced: u64,
    /// The list with which the file began.
    since: u64,
    /// With the list that each waits for, in this order.
    untold: VecDeque<(u64, News)>,
}

/// Lines that the disk may not have yet.
pub struct Unsynced {
    file: Arc<File>,
    /// The newest list among them.
    pub upto: u64,
}

impl Unsynced {
    /// Blocks until the disk has them.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl Outbox {
    /// Of this data directory. Nothing is written before the first list.
    pub fn new(disk: Arc<DataDir>) -> Self {
        Self {
            disk,
            file: None,
            said: Vec::new(),
            written: 0,
            awaited: 0,
            synced: 0,
            since: 0,
            untold: VecDeque::new(),
        }
    }

    /// What an earlier boot left. Empty at first.
    pub fn read(&self) -> Result<Vec<Intent>, DataDirError> {
        let Some(bytes) = self.disk.read(OUTBOX, OUTBOX_LEN_MAX)? else {
            return Ok(Vec::new());
        };
        // whoever wrote them may have died before the disk had them, and people may hear of them from now on
        let synced = File::open(self.disk.dir.join(OUTBOX)).and_then(|file| file.sync_data());
        synced.map_err(|why| self.disk.io(OUTBOX, why))?;
        parse(&bytes).map_err(|why| DataDirError::Foreign {
            dir: self.disk.dir.clone(),
            expected: format!("{OUTBOX} in this version's format"),
            found: why.to_string(),
        })
    }

    /// What it says now.
    pub fn said(&self) -> &[Intent] {
        &self.said
    }

    /// From now on the outbox says exactly this, whatever happens to this machine: a new file, which waits for the disk three times.
    pub fn keep(&mut self, intents: &[Intent]) -> Result<(), DataDirError> {
        // until all has gone well
        self.doubt();
        let mut bytes = self.encode(&intents)?;
        let end = bytes.len();
        bytes.resize(end.max(FILE_LEN), 0);
        let file = tokio::task::block_in_place(|| self.disk.put(OUTBOX, &bytes))?;
        self.file = Some((Arc::new(file), end));
        self.said = intents.to_vec();
        (self.since, self.synced) = (self.written, self.written);
        Ok(())
    }

    /// Nobody knows what the disk has: the next list makes a new file, and people wait for it.
    fn doubt(&mut self) {
        self.file = None;
        self.written += 1;
        self.awaited = self.written;
    }

    /// From now on the outbox says exactly this, whatever happens to this process; [`Self::unsynced`] says what is left to do.
    pub fn note(&mut self, intents: &[Intent]) -> Result<(), DataDirError> {
        let (gone, new) = change(&self.said, intents);
        if self.file.is_some() && gone.is_empty() && new.is_empty() {
            return Ok(());
        }
        let line = self.encode(&(&gone, new))?;
        let Some((file, start)) = self.file.take() else {
            return self.keep(intents);
        };
        let end = start + line.len();
        if end > FILE_LEN {
            return self.keep(intents);
        }
        if let Err(why) = file.write_all_at(&line, start as u64) {
            self.doubt();
            return Err(self.disk.io(OUTBOX, why));
        }
        self.file = Some((file, end));
        self.written += 1;
        if !new.is_empty() {
            self.awaited = self.written;
        }
        self.said = intents.to_vec();
        Ok(())
    }

    /// Is there news that people hear when the disk has what it is about?
    pub fn is_awaited(&self) -> bool {
        !self.untold.is_empty()
    }

    /// Wishes that the disk may not have yet; none = it has all.
    pub fn unsynced(&self) -> Option<Unsynced> {
        let (file, _) = self.file.as_ref()?;
        (self.synced < self.awaited).then(|| Unsynced {
            file: Arc::clone(file),
            upto: self.written,
        })
    }

    /// Upon the end of [`Unsynced::sync`]. After an error nobody knows what the disk has of this file: [`Self::said`] has to be kept anew.
    pub fn synced(&mut self, upto: u64, done: io::Result<()>) -> Result<(), DataDirError> {
        match done {
            // the system names an error once: whoever syncs this file after that hears that all is well
            Ok(()) if self.file.is_none() => {}
            Ok(()) => self.synced = self.synced.max(upto),
            // a newer file has them; a later sync of this one proves nothing, see above
            Err(_) if upto < self.since => {}
            Err(why) => {
                self.doubt();
                return Err(self.disk.io(OUTBOX, why));
            }
        }
        Ok(())
    }

    /// News that people may hear now; what says that an offer has left is held until the disk has its wish.
    pub fn hold(&mut self, news: News) -> Option<News> {
        let tells = matches!(news, News::Offered { .. } | News::AskedBefore { .. });
        if !tells || self.synced >= self.awaited {
            return Some(news);
        }
        if self.untold.len() < UNTOLD_MAX {
            self.untold.push_back((self.awaited, news));
        }
        None
    }

    /// The next of those that were held and need not be any more.
    pub fn next_told(&mut self) -> Option<News> {
        let (awaited, _) = self.untold.front()?;
        if *awaited > self.synced {
            return None;
        }
        self.untold.pop_front().map(|(_, news)| news)
    }

    /// The log has decided this trade, and remembers it better than any disk: what was held about it.
    pub fn decided(&mut self, id: &TradeId) -> Vec<News> {
        let mut told = Vec::new();
        for (awaited, news) in std::mem::take(&mut self.untold) {
            let about = match &news {
                News::Offered { offer, .. } | News::AskedBefore { offer, .. } => Some(offer.id),
                _ => None,
            };
            if about == Some(*id) {
                told.push(news);
            } else {
                self.untold.push_back((awaited, news));
            }
        }
        told
    }

    fn encode(&self, line: &impl serde::Serialize) -> Result<Vec<u8>, DataDirError> {
        let mut bytes = serde_json::to_vec(line).map_err(|why| self.disk.io(OUTBOX, why.into()))?;
        bytes.push(b'\n');
        Ok(bytes)
    }
}

/// What makes the list after of the list before: places that go, and what follows behind those that stay.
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

fn parse(bytes: &[u8]) -> Result<Vec<Intent>, serde_json::Error> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    // alone, and without an end, in a file of an earlier version
    let mut intents: Vec<Intent> = serde_json::from_slice(lines.next().unwrap_or_default())?;
    for line in lines {
        let Ok((gone, new)) = serde_json::from_slice::<(Vec<usize>, Vec<Intent>)>(line) else {
            break;
        };
        let before = std::mem::take(&mut intents).into_iter().enumerate();
        let stay = before.filter(|(place, _)| gone.binary_search(place).is_err());
        intents.extend(stay.map(|(_, intent)| intent).chain(new));
    }
    Ok(intents)
}

#[cfg(test)]
mod tests;
