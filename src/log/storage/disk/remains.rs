//! The entries in segments that have been set aside. Without a manifest, only the chain hashes put them in order and
//! show where some are missing.

use super::log_dir::is_segment;
use super::segment::{Gap, HEADER_LEN, Span};
use crate::format::record::Record;
use crate::format::types::{LogId, log_index};
use crate::storage::folder::{Folder, Page};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use synod_wire::Hash;

/// The fetched entries stay in memory until they are copied into the new log. This leaves room for a whole segment.
const FETCHED_BYTES_MAX: u64 = 64 << 20;

#[derive(Default)]
pub(crate) struct Remains {
    /// The records with a valid header, by index. The one that was written last comes first.
    places: BTreeMap<u64, Vec<Place>>,
    fetched: BTreeMap<u64, Record>,
    /// The highest commit index in any header.
    pub committed: Option<LogId>,
}

struct Place {
    /// Of two entries that continue the chain, the later one has replaced the other.
    epoch: u64,
    /// It is wrong if the entry is damaged.
    term: u64,
    file: Arc<dyn Page>,
    offset: u64,
    len: u64,
    hash: Hash,
}

impl Place {
    fn read(&self) -> io::Result<Bytes> {
        Ok(Span::read(&*self.file, self.offset..self.offset + self.len)?.bytes)
    }
}

impl Remains {
    /// Reads the segments whose names begin with `prefix`. After an invalid header it searches for the next valid one.
    pub(crate) fn read(folder: &dyn Folder, prefix: &str) -> io::Result<Self> {
        let (mut remains, mut names) = (Self::default(), folder.names()?);
        names.retain(|name| name.strip_prefix(prefix).is_some_and(is_segment));
        for name in names {
            let file: Arc<dyn Page> = folder.open(&name)?.into();
            for found in Span::read(&*file, 0..file.size()?)?.records(None) {
                remains.committed = remains.committed.max(found.header.committed);
                let Some(id) = found.id() else { continue };
                let places = remains.places.entry(id.index).or_default();
                let place = Place {
                    epoch: found.header.epoch,
                    term: id.term,
                    file: Arc::clone(&file),
                    offset: found.offset + HEADER_LEN as u64,
                    len: found.header.len,
                    hash: found.header.hash,
                };
                places.insert(places.partition_point(|it| it.epoch > place.epoch), place);
            }
        }
        Ok(remains)
    }

    /// The index after the last entry that any segment seems to have.
    pub(crate) fn end_index(&self) -> u64 {
        let last = self.places.keys().next_back();
        last.map_or(0, |index| index.saturating_add(1))
    }

    /// The intact entry that has this index and follows this chain hash.
    pub(super) fn get(&self, (index, before): (u64, Hash)) -> io::Result<Option<Record>> {
        for place in self.places.get(&index).into_iter().flatten() {
            let record = Record::verified((index, before), place.read()?, place.hash);
            if record.is_some() {
                return Ok(record);
            }
        }
        let fetched = self.fetched.get(&index);
        Ok(fetched.filter(|it| it.check(before).is_ok()).cloned())
    }

    /// The first missing entries after the snapshot's last one. `None` if no stored entry could follow them.
    pub(crate) fn first_gap(&self, mut last: Option<(LogId, Hash)>) -> io::Result<Option<Gap>> {
        while let Some(record) = self.get(after(last))? {
            last = Some((record.id, record.hash));
        }
        let (start, term) = (after(last), last.map_or(0, |(id, _)| id.term));
        let (mut stored, mut end) = (Vec::new(), None);
        let later = self.places.range(start.0..);
        // An entry of an earlier term has been replaced.
        for (index, place) in later
            .flat_map(|(index, places)| places.iter().map(move |it| (index, it)))
            .filter(|(_, it)| it.term >= term)
        {
            let next = (index.saturating_add(1), place.hash);
            stored.push((place.read()?, place.hash));
            // The index of a damaged entry may be wrong, unless an intact one continues from its hash.
            if self.get(next)?.is_some() {
                end = Some(next);
                break;
            }
            end = end.or(Some(next));
        }
        let used: u64 = self.fetched.values().map(|it| it.bytes.len() as u64).sum();
        let bytes_max = FETCHED_BYTES_MAX.saturating_sub(used);
        Ok(end.map(|end| Gap::between([start, end], bytes_max, stored)))
    }

    /// Keeps the entries of a gap, if it is filled.
    pub(crate) fn add(&mut self, gap: &Gap) {
        let records = gap.verified_records().iter();
        self.fetched
            .extend(records.map(|it| (it.id.index, it.clone())));
    }
}

/// The index after this entry, and the chain hash before that index.
pub(super) fn after(last: Option<(LogId, Hash)>) -> (u64, Hash) {
    let (id, hash) = last.unzip();
    (log_index(id), hash.unwrap_or(Hash::ZERO))
}
