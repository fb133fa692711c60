//! Builds a log in a released format for the crash tests. `tests/compat` has files that the releases wrote themselves.

use super::journal::tests::written;
use crate::FeatureLevel;
use crate::format::{LOG_FORMAT, LOG_FORMAT_WITH_LEVEL};
use crate::storage::disk::log_dir::{LogDir, is_log_file};
use crate::storage::disk::{FILE, LOG, META, Options, store};
use crate::storage::folder::Folder;
use crate::tests::owner;
use std::path::Path;
use std::sync::Arc;
use synod_wire::Token;

/// Rewrites node 1's closed log as a table: format 4 at level 1, and otherwise format 5. The last `journaled` entries
/// are only in the journal, as release 0.2.0 leaves them after a crash.
pub(crate) fn rewrite_as_table(folder: Arc<dyn Folder>, journaled: usize) {
    let owner = owner(Token(1));
    let dir = Arc::new(LogDir::new(folder, Path::new(""), &owner, Options::DEFAULT));
    let log = store::open(&dir).unwrap();
    let segments = crate::util::lock(&log.published).clone();
    let mut rows = segments.read(0..u64::MAX, usize::MAX).unwrap();
    let (journal, mut meta) = (rows.split_off(rows.len() - journaled), log.meta.clone());
    drop(log);
    let names = dir.folder.names().unwrap();
    for name in names.iter().filter(|it| is_log_file(it)) {
        dir.folder.remove(name).unwrap();
    }
    let marker = match meta.levels.level() {
        FeatureLevel::V1 => {
            meta.epoch = 0;
            vec![LOG_FORMAT]
        }
        level => [
            &[LOG_FORMAT_WITH_LEVEL, level.get()],
            owner.layout.as_bytes(),
        ]
        .concat(),
    };
    let file = dir.folder.backend(FILE).unwrap();
    let db = dir.space.database(file).unwrap();
    let stored = dir.transact(&db, |txn| {
        meta.write(txn, "")?;
        let (mut fields, mut log) = (txn.open_table(META)?, txn.open_table(LOG)?);
        fields.insert("format", marker.as_slice())?;
        fields.insert("owner", owner.id().as_slice())?;
        for it in &rows {
            log.insert(it.id.index, [&it.hash.0[..], &it.bytes].concat().as_slice())?;
        }
        Ok(())
    });
    stored.unwrap();
    drop(db);
    let file = dir.folder.open(FILE).unwrap();
    if journaled > 0 {
        let padding = written(&[], meta.epoch, &[&journal]);
        file.put(super::journal::PADDING.start, &padding).unwrap();
    }
    file.sync().unwrap();
    dir.folder.sync().unwrap();
}
