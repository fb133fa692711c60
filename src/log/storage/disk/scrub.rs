//! Finds the damage that no read of an entry finds, but the next start would: a deleted file, or a damaged manifest.

use super::FILE;
use super::log_dir::{LogDir, segment_name};
use super::meta::Meta;
use super::segments::Segments;
use crate::storage::damage::{self, damaged};
use crate::util::lock;
use redb::backends::InMemoryBackend;
use redb::{Database, StorageBackend as _};
use std::io::{self, Read as _};
use std::panic::catch_unwind;
use std::sync::Mutex;

pub(super) fn check_files(dir: &LogDir, segments: &Mutex<Segments>) -> io::Result<()> {
    let numbers = || Vec::from_iter(lock(segments).list.iter().map(|it| it.number));
    // Only a segment that is listed both before and after must exist in between.
    let (before, names) = (numbers(), dir.folder.names()?);
    let mut listed = numbers();
    listed.retain(|number| before.contains(number));
    let mut needed = listed
        .into_iter()
        .map(segment_name)
        .chain([FILE.to_owned()]);
    if let Some(name) = needed.find(|name| !names.contains(name)) {
        return Err(damaged(
            dir.path.join(name),
            "the file is missing".to_owned(),
        ));
    }
    check_manifest(dir)
}

/// Opens a copy in memory, because redb caches the pages of the open file, and may change a file that it checks.
fn check_manifest(dir: &LogDir) -> io::Result<()> {
    let (mut bytes, stored) = (Vec::new(), lock(&dir.manifest_epoch));
    if let Some(mut file) = dir.folder.read(FILE, 0)? {
        file.read_to_end(&mut bytes)?;
    }
    let expected = *stored;
    drop(stored);
    let read_epoch = || -> Result<u64, redb::Error> {
        let copy = InMemoryBackend::new();
        copy.set_len(bytes.len() as u64)?;
        copy.write(0, &bytes)?;
        let mut db = Database::builder().create_with_backend(copy)?;
        damage::check_pages(&mut db)?;
        Ok(Meta::read(&db)?.epoch)
    };
    let what = match catch_unwind(read_epoch) {
        Ok(Ok(found)) if found == expected => return Ok(()),
        Ok(Ok(_)) => "the newest transaction is unreadable".to_owned(),
        Ok(Err(why)) => why.to_string(),
        Err(_) => "the database pages are inconsistent".to_owned(),
    };
    Err(damaged(dir.path.join(FILE), what))
}
