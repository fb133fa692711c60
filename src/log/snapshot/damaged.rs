//! A snapshot that a start has found damaged or missing, and how its blocks are rebuilt from several damaged copies.

use super::checksums::{BLOCK_LEN, Checksum, checksum};
use super::file::HASH_LEN;
use crate::format::snapshot::SnapshotId;
use crate::storage::disk::Span;
use crate::storage::folder::Page;
use crate::util::to_usize;
use std::io;
use std::sync::Arc;
use synod_wire::Hash;

/// A snapshot is rebuilt in parts of this length, which is a multiple of the block length.
const PART_LEN: u64 = 64 << 10;

pub(crate) struct DamagedSnapshot {
    /// `None` if the file is missing.
    pub(super) file: Option<Arc<dyn Page>>,
    /// The hashes that the file suggests: the one at its start, and that of its bytes.
    pub(super) hashes: Vec<Hash>,
    pub(super) checksums: Option<(SnapshotId, Vec<Checksum>)>,
}

impl DamagedSnapshot {
    /// The hashes that the snapshot may have had. This node has recorded each, so none needs a peer's confirmation.
    pub(crate) fn hashes(&self) -> Vec<Hash> {
        let recorded = self.checksums.as_ref().map(|(id, _)| id.hash);
        let missing = recorded.filter(|it| !self.hashes.contains(it));
        self.hashes.iter().copied().chain(missing).collect()
    }

    /// The length of the snapshot with this hash, if the checksums record it.
    pub(crate) fn recorded_len(&self, hash: Hash) -> Option<u64> {
        let (id, _) = self.checksums.as_ref()?;
        (id.hash == hash).then_some(id.len)
    }

    /// The hashes and lengths with which a rebuild may succeed. The checksums can be those of an earlier snapshot.
    pub(crate) fn ids(&self) -> io::Result<Vec<SnapshotId>> {
        let mut ids = Vec::from_iter(self.checksums.as_ref().map(|(id, _)| *id));
        if let Some((file, &hash)) = self.file.as_ref().zip(self.hashes.first())
            && ids.iter().all(|it| it.hash != hash)
        {
            let (index, len) = (0, file.size()?.saturating_sub(HASH_LEN));
            ids.insert(0, SnapshotId { index, len, hash });
        }
        Ok(ids)
    }

    /// Bytes that are missing or unreadable are zeros.
    pub(crate) fn read(&self, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let start = offset.saturating_add(HASH_LEN);
        match self.file.as_ref().zip(start.checked_add(len)) {
            Some((file, end)) => Ok(Span::read(&**file, start..end)?.bytes.into()),
            None => Ok(vec![0; to_usize(len)]),
        }
    }

    /// Begins to rebuild the part at this offset, with this node's own copy of it.
    pub(crate) fn part(&self, id: SnapshotId, offset: u64) -> io::Result<Part> {
        let own = self.read(offset, PART_LEN.min(id.len - offset))?;
        let recorded = self.checksums.as_ref().filter(|(of, _)| *of == id);
        let first = to_usize(offset) / BLOCK_LEN;
        let block = |number| Block {
            checksum: recorded.and_then(|(_, all)| all.get(number).copied()),
            copies: Vec::new(),
            verified: None,
        };
        let numbers = first..first + own.len().div_ceil(BLOCK_LEN);
        let mut part = Part {
            len: own.len() as u64,
            blocks: numbers.map(block).collect(),
        };
        part.add(&own);
        Ok(part)
    }
}

/// Consecutive blocks of a snapshot, with the copies that have been read so far.
pub(crate) struct Part {
    pub len: u64,
    blocks: Vec<Block>,
}

struct Block {
    checksum: Option<Checksum>,
    copies: Vec<Vec<u8>>,
    verified: Option<Vec<u8>>,
}

impl Part {
    /// Takes another copy of the whole part. Any of its bytes may be wrong.
    pub(crate) fn add(&mut self, copy: &[u8]) {
        if copy.len() as u64 == self.len {
            let pairs = self.blocks.iter_mut().zip(copy.chunks(BLOCK_LEN));
            pairs.for_each(|(block, copy)| block.add(copy));
        }
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.blocks.iter().all(|it| it.verified.is_some())
    }

    /// The most likely content. `None` if the copies do not suffice for some block.
    pub(crate) fn finish(self) -> Option<Vec<u8>> {
        let blocks = self.blocks.into_iter().map(Block::finish);
        Some(blocks.collect::<Option<Vec<_>>>()?.concat())
    }
}

impl Block {
    fn add(&mut self, copy: &[u8]) {
        if let Some(expected) = self.checksum.filter(|_| self.verified.is_none()) {
            let mut pairs = (self.copies.iter()).flat_map(|it| [(&it[..], copy), (copy, &it[..])]);
            self.verified = match checksum(&[copy]) == expected {
                true => Some(copy.to_vec()),
                false => pairs.find_map(|(head, tail)| splice(head, tail, expected)),
            };
        }
        self.copies.push(copy.to_vec());
    }

    /// A block that is not verified takes each byte from most of its copies.
    fn finish(self) -> Option<Vec<u8>> {
        let Self {
            checksum: expected,
            copies,
            verified,
        } = self;
        let most_common = |at: usize| {
            let count = |byte: &u8| copies.iter().filter(|it| it[at] == *byte).count();
            copies.iter().map(|it| it[at]).max_by_key(count)
        };
        verified.or_else(|| {
            let bytes: Vec<u8> = (0..copies.get(2)?.len()).filter_map(most_common).collect();
            let may_match = expected.is_none_or(|it| checksum(&[&bytes]) == it);
            may_match.then_some(bytes)
        })
    }
}

/// The start of one copy and the end of another, if that has the checksum. Two copies can be damaged in the same block.
fn splice(head: &[u8], tail: &[u8], expected: Checksum) -> Option<Vec<u8>> {
    let differences = (0..head.len()).filter(|at| head[*at] != tail[*at]);
    let mut splices = differences.map(|at| [&head[..at], &tail[at..]]);
    Some(splices.find(|it| checksum(it) == expected)?.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each copy has zeros in its ranges.
    fn is_rebuilt(has_checksum: bool, damage: &[&[(usize, usize)]]) -> bool {
        let intact = Vec::from_iter((1..=200).cycle().take(BLOCK_LEN));
        let mut block = Block {
            checksum: has_checksum.then(|| checksum(&[&intact])),
            copies: Vec::new(),
            verified: None,
        };
        for ranges in damage {
            let mut copy = intact.clone();
            ranges.iter().for_each(|(a, b)| copy[*a..*b].fill(0));
            block.add(&copy);
        }
        let rebuilt = block.finish();
        assert!(!has_checksum || rebuilt.as_ref().is_none_or(|it| *it == intact));
        rebuilt == Some(intact)
    }

    #[test]
    fn a_block_is_rebuilt_from_one_good_copy_two_good_halves_or_a_majority() {
        assert!(is_rebuilt(true, &[&[(0, 512)], &[(0, 512)], &[]]));
        assert!(is_rebuilt(true, &[&[(0, 512)], &[(512, 513)]]));
        assert!(is_rebuilt(true, &[&[(512, 513)], &[(0, 512)]]));
        let scattered: [&[_]; 3] = [&[(0, 1), (9, 10)], &[(1, 2), (8, 9)], &[(2, 3), (7, 8)]];
        assert!(is_rebuilt(true, &scattered) && is_rebuilt(false, &scattered));
        assert!(!is_rebuilt(false, &scattered[..2]));
        assert!(!is_rebuilt(true, &[&[(0, 9)], &[(8, 20)], &[(8, 9)]]));
    }
}
