//! A snapshot that a start has found damaged or missing, and how its blocks are rebuilt from several damaged copies.

use super::file::HASH_LEN;
use crate::format::hashed::{BLOCK_LEN, Checksum, checksum};
use crate::format::sha256::Sha256;
use crate::format::snapshot::SnapshotId;
use crate::storage::disk::Span;
use crate::storage::folder::Page;
use crate::util::to_usize;
use std::collections::VecDeque;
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

    /// Begins to rebuild the part at this offset, with this node's own copy of it. `before` has hashed the earlier parts.
    pub(crate) fn part(&self, id: SnapshotId, offset: u64, before: Sha256) -> io::Result<Part> {
        let own = self.read(offset, PART_LEN.min(id.len - offset))?;
        let recorded = self.checksums.as_ref().filter(|(of, _)| *of == id);
        let checksums = recorded.and_then(|(_, all)| all.get(to_usize(offset) / BLOCK_LEN..));
        Ok(Part::new(&own, checksums.unwrap_or_default(), before))
    }
}

/// Consecutive blocks of a snapshot. They are rebuilt in order, because each checksum also covers the earlier blocks.
pub(crate) struct Part {
    pub len: u64,
    rebuilt: Vec<u8>,
    /// Has hashed the snapshot up to the end of `rebuilt`.
    digest: Sha256,
    /// The blocks after `rebuilt`.
    pending: VecDeque<Block>,
}

struct Block {
    checksum: Option<Checksum>,
    copies: Vec<Vec<u8>>,
    /// The number of copies that have been compared with the checksum.
    tried: usize,
}

impl Part {
    fn new(own: &[u8], checksums: &[Checksum], before: Sha256) -> Self {
        let block = |number: usize| Block {
            checksum: checksums.get(number).copied(),
            copies: Vec::new(),
            tried: 0,
        };
        let mut part = Self {
            len: own.len() as u64,
            rebuilt: Vec::with_capacity(own.len()),
            digest: before,
            pending: (0..own.len().div_ceil(BLOCK_LEN)).map(block).collect(),
        };
        part.add(own);
        part
    }

    /// Takes another copy of the whole part. Any of its bytes may be wrong.
    pub(crate) fn add(&mut self, copy: &[u8]) {
        if copy.len() as u64 == self.len {
            let copies = copy[self.rebuilt.len()..].chunks(BLOCK_LEN);
            for (block, copy) in self.pending.iter_mut().zip(copies) {
                block.copies.push(copy.to_vec());
            }
            self.advance(Block::find);
        }
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.pending.is_empty()
    }

    /// The most likely content. `None` if the copies do not suffice for some block.
    pub(crate) fn finish(mut self) -> Option<Vec<u8>> {
        self.advance(|block, before| block.find(before).or_else(|| block.majority(before)));
        self.pending.is_empty().then_some(self.rebuilt)
    }

    /// Rebuilds the pending blocks up to the first one for which `rebuild` fails.
    fn advance(&mut self, rebuild: impl Fn(&mut Block, &Sha256) -> Option<Vec<u8>>) {
        while let Some(block) = self.pending.front_mut()
            && let Some(bytes) = rebuild(block, &self.digest)
        {
            self.digest.update(&bytes);
            self.rebuilt.extend(bytes);
            self.pending.pop_front();
        }
    }
}

impl Block {
    /// Looks for a copy that matches the checksum, or else for a splice of two copies.
    fn find(&mut self, before: &Sha256) -> Option<Vec<u8>> {
        let expected = self.checksum?;
        let matches = |parts: &[&[u8]]| checksum(before, parts) == expected;
        let untried = std::mem::replace(&mut self.tried, self.copies.len())..self.copies.len();
        let whole = self.copies[untried.clone()]
            .iter()
            .find(|it| matches(&[it]));
        let mut pairs = untried.flat_map(|at| {
            let copy = &self.copies[at];
            (self.copies[..at].iter()).flat_map(move |it| [(it, copy), (copy, it)])
        });
        whole
            .cloned()
            .or_else(|| pairs.find_map(|(head, tail)| splice(head, tail, matches)))
    }

    /// Takes each byte from most of the copies, of which there must be three.
    fn majority(&self, before: &Sha256) -> Option<Vec<u8>> {
        let copies = &self.copies;
        let most_common = |at: usize| {
            let count = |byte: &u8| copies.iter().filter(|it| it[at] == *byte).count();
            copies.iter().map(|it| it[at]).max_by_key(count)
        };
        let bytes: Vec<u8> = (0..copies.get(2)?.len()).filter_map(most_common).collect();
        let may_match = self
            .checksum
            .is_none_or(|it| checksum(before, &[&bytes]) == it);
        may_match.then_some(bytes)
    }
}

/// The start of one copy and the end of another, if that matches. Two copies can be damaged in the same block.
fn splice(head: &[u8], tail: &[u8], matches: impl Fn(&[&[u8]]) -> bool) -> Option<Vec<u8>> {
    let differences = (0..head.len()).filter(|at| head[*at] != tail[*at]);
    let mut splices = differences.map(|at| [&head[..at], &tail[at..]]);
    Some(splices.find(|it| matches(it))?.concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::hashed::Hashed;

    /// Rebuilds two and a half blocks that follow an intact one. Each copy has zeros in its ranges.
    fn is_rebuilt(has_checksums: bool, damage: &[&[(usize, usize)]]) -> bool {
        let snapshot = Vec::from_iter((1..=200).cycle().take(7 * BLOCK_LEN / 2));
        let (earlier, intact) = snapshot.split_at(BLOCK_LEN);
        let mut checksums = Hashed::after(&snapshot[..], ())
            .unwrap()
            .finish()
            .1
            .split_off(1);
        checksums.retain(|_| has_checksums);
        let mut copies = damage.iter().map(|ranges| {
            let mut copy = intact.to_vec();
            ranges.iter().for_each(|(a, b)| copy[*a..*b].fill(0));
            copy
        });
        let before = Hashed::after(earlier, ()).unwrap().digest();
        let mut part = Part::new(&copies.next().unwrap(), &checksums, before);
        copies.for_each(|copy| part.add(&copy));
        let rebuilt = part.finish();
        assert!(!has_checksums || rebuilt.as_ref().is_none_or(|it| it == intact));
        rebuilt.is_some_and(|it| it == intact)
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

    #[test]
    fn a_block_keeps_its_good_copy_while_an_earlier_block_waits_for_one() {
        let (first, later) = ((0, 9), (BLOCK_LEN, BLOCK_LEN * 5 / 2));
        assert!(is_rebuilt(true, &[&[first], &[first, later], &[later]]));
        // Only a majority rebuilds the first block here, after all copies have arrived.
        let scattered: [&[_]; 3] = [
            &[(0, 1), (9, 10)],
            &[(1, 2), (8, 9), later],
            &[(2, 3), (7, 8), later],
        ];
        assert!(is_rebuilt(true, &scattered));
    }
}
