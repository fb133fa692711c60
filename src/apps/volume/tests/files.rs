//! A model of a few files, and the operations that change it and a volume alike.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use synod_volume::*;

/// Returns the change that stores the number of a version in the volume.
pub(crate) fn mark(version: usize) -> Change {
    Change::Attribute(
        ROOT,
        "version".into(),
        Some(version.to_be_bytes().to_vec().into()),
    )
}

pub(crate) fn version_of(volume: &Volume) -> usize {
    let stored = volume.tree().attribute(ROOT, b"version").unwrap();
    usize::from_be_bytes(stored[..].try_into().unwrap())
}

#[derive(Clone, Default)]
pub(crate) struct Files {
    count: u64,
    /// A file has up to about six of these units.
    unit_bytes: u64,
    names_max: u64,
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
    pub(crate) fn large() -> Self {
        Self {
            count: 4,
            unit_bytes: BLOCK_BYTES,
            names_max: 300,
            ..Self::default()
        }
    }

    pub(crate) fn small() -> Self {
        Self {
            count: 8,
            unit_bytes: 64,
            names_max: 12,
            ..Self::default()
        }
    }

    /// Whether the volume has exactly these files.
    pub(crate) fn are_in(&self, volume: &Volume, bucket: &dyn Bucket) -> Result<bool, Error> {
        let mut files = Self::default();
        let names = volume.tree().entries(ROOT);
        files.names = names.map(|(name, ino)| (name.clone(), ino)).collect();
        for ino in (2..2 + self.count).map(Ino) {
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
        Ok(files.names == self.names && files.contents == self.contents)
    }

    pub(crate) fn change(&mut self, rng: &mut StdRng) -> Vec<Change> {
        let ino = Ino(2 + rng.random_range(0..self.count));
        let mut file = self.contents.get(&ino).map_or(Vec::new(), |it| it.to_vec());
        let unit = [1, self.unit_bytes / 4, self.unit_bytes][rng.random_range(0..3)];
        let start = rng.random_range(0..6 * self.unit_bytes) / unit * unit;
        let len = rng.random_range(1..=[100, 2 * self.unit_bytes][usize::from(unit > 1)]);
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
            rng.random_range(0..self.names_max),
            rng.random_bool(0.6).then_some(ino),
        );
        let names = (first..first + rng.random_range(1..self.names_max / 4))
            .map(|it| Bytes::from(format!("{it:03}")));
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
