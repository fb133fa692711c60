//! Downloads the records that the counter names. A record counts only if the hashes lead to it from the counter.

use crate::error::Error;
use crate::record::{self, Head, Header, RecordId};
use crate::storage::Storage;
use bytes::Bytes;
use std::collections::BTreeMap;

const BATCH_RECORDS: usize = 64;
/// How many uncommitted records a listing has room for.
const STRAYS_MAX: u64 = 65_536;
/// How often a download follows a running copy that deletes the records under it.
const RESTARTS_MAX: usize = 100;

#[derive(Default)]
pub(crate) struct Download {
    pub head: Head,
    /// The committed records, newest first.
    pub chain: Vec<RecordId>,
    /// What a node claimed to have.
    pub listed: BTreeMap<RecordId, i64>,
    /// By the hash that this process has computed.
    pub records: BTreeMap<[u8; 32], Bytes>,
}

pub(crate) fn list(
    storage: &mut dyn Storage,
    head: Head,
) -> Result<BTreeMap<RecordId, i64>, Error> {
    storage.list(head.first, head.next - head.first + STRAYS_MAX)
}

impl Download {
    /// Brings the download up to the counter's current head.
    pub(crate) fn update(&mut self, storage: &mut dyn Storage) -> Result<(), Error> {
        let (mut nodes_left, mut restarts_left) = (storage.nodes(), RESTARTS_MAX);
        self.head = storage.head()?;
        loop {
            let number = match self.walk(storage) {
                Err(Error::Missing(number)) => number,
                done => return done,
            };
            self.head = storage.head()?;
            if number < self.head.first {
                restarts_left -= 1;
                self.forget_others();
            } else {
                nodes_left -= 1;
                storage.next_node();
            }
            if nodes_left == 0 || restarts_left == 0 {
                return Err(Error::Missing(number));
            }
        }
    }

    fn forget_others(&mut self) {
        let kept = self
            .chain
            .iter()
            .filter_map(|id| self.records.remove_entry(&id.hash));
        self.records = kept.collect();
    }

    fn walk(&mut self, storage: &mut dyn Storage) -> Result<(), Error> {
        self.listed = list(storage, self.head)?;
        self.chain.clear();
        let (mut hash, mut batch) = (self.head.hash, BTreeMap::new());
        for number in (self.head.first..self.head.next).rev() {
            let id = RecordId { number, hash };
            if !self.records.contains_key(&hash) {
                if !batch.contains_key(&hash) {
                    batch = self.fetch_from(storage, id)?;
                }
                // A copy, so that the rest of the node's response is freed.
                let found = batch.get(&hash).ok_or(Error::Missing(number))?;
                self.records.insert(hash, Bytes::copy_from_slice(found));
            }
            hash = Header::of(&self.records[&hash])
                .ok_or(Error::Unreadable(number))?
                .previous;
            self.chain.push(id);
        }
        Ok(())
    }

    /// Fetches a record, and those that probably precede it.
    fn fetch_from(
        &self,
        storage: &mut dyn Storage,
        id: RecordId,
    ) -> Result<BTreeMap<[u8; 32], Bytes>, Error> {
        let earlier = self.listed.range(..id).rev().map(|(id, _)| *id);
        let earlier = earlier.filter(|id| !self.records.contains_key(&id.hash));
        let ids: Vec<_> = [id]
            .into_iter()
            .chain(earlier)
            .take(BATCH_RECORDS)
            .collect();
        let found = storage.get(&ids)?.into_iter();
        Ok(found.map(|it| (record::hash(&it), it)).collect())
    }
}
