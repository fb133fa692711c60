//! A model of a few files, and the operations that change it and a volume alike.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use synod_volume::*;

const FILES: u64 = 4;
const FILE_BYTES_MAX: u64 = 6 * BLOCK_BYTES;
const NAMES: u64 = 300;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Files {
    contents: BTreeMap<Ino, Bytes>,
    /// Entries of the top directory, which fill several leaves.
    names: BTreeMap<Bytes, Ino>,
}

pub(crate) fn inode(size: u64) -> Option<Inode> {
    Some(Inode {
        kind: Kind::File,
        mode: 0o600,
        uid: 0,
        gid: 0,
        links: 1,
        size,
        allocated_bytes: 0,
        accessed: Time::default(),
        modified: Time::default(),
        changed: Time::default(),
    })
}

pub(crate) fn noise(rng: &mut StdRng, len: usize) -> Bytes {
    let pattern: [u8; 31] = rng.random();
    Bytes::from(pattern.repeat(len / 31 + 1)).slice(..len)
}

impl Files {
    pub(crate) fn of(volume: &Volume, bucket: &dyn Bucket) -> Result<Self, Error> {
        let mut files = Self::default();
        let names = volume.tree().entries(ROOT);
        files.names = names.map(|(name, ino)| (name.clone(), ino)).collect();
        for ino in (2..2 + FILES).map(Ino) {
            if let Some(inode) = volume.tree().inode(ino) {
                let extents = volume.tree().extents(ino, 0);
                assert_eq!(
                    inode.allocated_bytes,
                    extents.map(|it| it.end - it.start).sum::<u64>()
                );
                // In two parts, so that reads begin and end within a block.
                let middle = inode.size / 3;
                let first = volume.read(ino, 0, middle).run(bucket)?;
                let rest = volume.read(ino, middle, u64::MAX).run(bucket)?;
                files.contents.insert(ino, [first, rest].concat().into());
            }
        }
        Ok(files)
    }

    pub(crate) fn change(&mut self, rng: &mut StdRng) -> Vec<Change> {
        let ino = Ino(2 + rng.random_range(0..FILES));
        let mut file = self.contents.get(&ino).map_or(Vec::new(), |it| it.to_vec());
        let unit = [1, 4096, BLOCK_BYTES][rng.random_range(0..3)];
        let start = rng.random_range(0..FILE_BYTES_MAX) / unit * unit;
        let len = rng.random_range(1..=[100, 2 * BLOCK_BYTES][usize::from(unit > 1)]);
        let end = start + len.next_multiple_of(unit);
        let (from, to) = (start as usize, end as usize);
        let change = match rng.random_range(0..20) {
            0 => {
                self.contents.remove(&ino);
                return vec![Change::Inode(ino, None)];
            }
            1..=3 => return self.rename(rng, ino),
            4 | 5 => {
                file.resize(from, 0);
                Change::Clear(ino, start..u64::MAX)
            }
            6 => {
                file.iter_mut().take(to).skip(from).for_each(|it| *it = 0);
                Change::Clear(ino, start..end)
            }
            7 => {
                file.resize(to.max(file.len()), 0);
                Change::Allocate(ino, start..end)
            }
            kind => {
                let data = if kind == 8 {
                    vec![0; to - from].into()
                } else {
                    noise(rng, to - from)
                };
                file.resize(to.max(file.len()), 0);
                file[from..to].copy_from_slice(&data);
                Change::Write(ino, start, data)
            }
        };
        let size = file.len() as u64;
        self.contents.insert(ino, file.into());
        vec![Change::Inode(ino, inode(size)), change]
    }

    fn rename(&mut self, rng: &mut StdRng, ino: Ino) -> Vec<Change> {
        let (first, target) = (
            rng.random_range(0..NAMES),
            rng.random_bool(0.6).then_some(ino),
        );
        let names =
            (first..first + rng.random_range(1..80)).map(|it| Bytes::from(format!("{it:03}")));
        let change = |name: Bytes| {
            match target {
                Some(ino) => self.names.insert(name.clone(), ino),
                None => self.names.remove(&name),
            };
            Change::Entry(ROOT, name, target)
        };
        names.map(change).collect()
    }
}
