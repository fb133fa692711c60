//! Reads entries from the segments that were set aside. One after a gap may be the only copy that a peer can get.

use super::log_dir::is_segment;
use super::segment::{Span, chained};
use crate::format::record::Record;
use crate::storage::folder::Folder;
use crate::storage::quarantine;
use crate::util::lock;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use synod_wire::Hash;

/// The indexes in each file that has been read, by name. No file is set aside while the node runs.
#[derive(Default)]
pub(crate) struct KeptEntries(Mutex<BTreeMap<String, RangeInclusive<u64>>>);

impl KeptEntries {
    /// The records from this index and previous hash on. It stops after more than `bytes_max`, and it blocks.
    pub(crate) fn read(
        &self,
        folder: &dyn Folder,
        (index, before): (u64, Hash),
        bytes_max: usize,
    ) -> io::Result<Vec<Record>> {
        // A later file may have replaced the entries of an earlier one.
        let mut names = quarantine::kept_files(folder)?;
        names.retain(|(_, name)| is_segment(name));
        for (set, name) in names.into_iter().rev() {
            let name = set.prefix() + &name;
            if lock(&self.0)
                .get(&name)
                .is_some_and(|it| !it.contains(&index))
            {
                continue;
            }
            let file = folder.open(&name)?;
            let found = Span::read(&*file, 0..file.size()?)?.records(None);
            let indexes = || found.iter().filter_map(|it| Some(it.id()?.index));
            lock(&self.0).insert(
                name,
                indexes().min().unwrap_or(0)..=indexes().max().unwrap_or(0),
            );
            let records = chained(&found, (index, before), bytes_max);
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Ok(Vec::new())
    }
}
