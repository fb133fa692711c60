//! Random batches and restarts, also from the released table, compared with a list in memory.

use super::*;
use crate::format::extend;
use crate::format::record::Record;
use crate::format::types::{LogId, log_index};
use crate::storage::disk::{Options, WriteOp, rewrite_as_table};
use crate::storage::folder::Directory;
use crate::tests::{id, owner, vote};
use crate::util::lock;
use sha2::{Digest, Sha256};
use synod_wire::{Hash, Token};

#[derive(Default)]
struct Model {
    entries: Vec<(LogId, Hash)>,
    purged: Option<(LogId, Hash)>,
}

impl Model {
    fn newest(&self) -> Option<(LogId, Hash)> {
        self.entries.last().copied().or(self.purged)
    }

    fn append(&mut self, term: u64, count: usize) -> WriteOp {
        let records = (0..count).map(|_| {
            let (last, hash) = self.newest().unzip();
            let id = id(term, log_index(last));
            let bytes = [extend(Vec::new(), &id), vec![7; 300]].concat();
            let record = Record::new(hash.unwrap_or(Hash::ZERO), id, bytes.into());
            self.entries.push((id, record.hash));
            record
        });
        WriteOp::Append(records.collect(), Vec::new())
    }

    fn operation(&mut self, term: u64, [kind, size]: [u8; 2]) -> WriteOp {
        let at = usize::from(size).checked_rem(self.entries.len());
        let (upto, hash) = match (kind % 16, at) {
            (0..3, Some(at)) => {
                self.entries.truncate(at);
                return WriteOp::Truncate(self.newest().map(|(id, _)| id));
            }
            (3..6, Some(at)) => self.entries[at / 2],
            // A snapshot replaces the log.
            (6, _) => (
                id(term, log_index(self.newest().unzip().0) + 3),
                Hash([size; 32]),
            ),
            (7, _) => return WriteOp::Vote(vote(term, 1, false)),
            _ => return self.append(term, usize::from(size % 6)),
        };
        self.entries.retain(|(id, _)| id.index > upto.index);
        self.purged = Some((upto, hash));
        WriteOp::Purge(upto, hash)
    }
}

fn run(seed: u64) {
    let temp = tempfile::tempdir().unwrap();
    let dir = Arc::new(LogDir {
        manifest_epoch: Default::default(),
        folder: Arc::new(Directory(temp.path().to_owned())),
        path: temp.path().to_owned(),
        owner: owner(Token(1)),
        options: Options {
            segment_bytes: 2_048,
            ..Options::DEFAULT
        },
        space: Arc::default(),
        timings: Arc::default(),
    });
    let (mut store, mut model) = (open(&dir).unwrap(), Model::default());
    let mut batch = vec![model.append(0, 20)];
    for term in 1..30 {
        let (rng, when) = (
            Sha256::digest(extend(Vec::new(), &(seed, term))),
            (seed, term),
        );
        store.write(&batch, None).unwrap();
        if rng[31] < 40 {
            store.erase().unwrap().unwrap();
        }
        if rng[30] < 60 {
            drop(store);
            if rng[30] < 30 {
                rewrite_as_table(Arc::clone(&dir.folder), 0);
            }
            store = open(&dir).unwrap();
            assert_eq!(
                (store.newest, store.meta.purged),
                (model.newest(), model.purged),
                "{when:?}"
            );
        }
        let found = lock(&store.published)
            .read(0..u64::MAX, usize::MAX)
            .unwrap();
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| (it.id, it.hash))),
            model.entries,
            "{when:?}"
        );
        assert_eq!(store.last(), model.newest().unzip().0, "{when:?}");
        let rolls = rng[..].as_chunks().0.iter().take(usize::from(rng[29] % 4));
        batch = rolls.map(|roll| model.operation(term, *roll)).collect();
    }
}

#[test]
fn random_batches_leave_the_expected_entries() {
    (0..2).for_each(run);
}

#[test]
#[ignore = ".ci/search"]
fn many_random_batches_leave_the_expected_entries() {
    let first = std::env::var("SYNOD_TEST_SEED").map_or(2, |it| it.parse().expect("a number"));
    (first..first + 60).for_each(run);
}
