//! Computes a snapshot's hash and the checksums of its blocks in one pass.
//!
//! A block's checksum is the start of the SHA-256 of the snapshot up to the end of that block. That costs almost
//! nothing beside the snapshot's own hash, and a peer cannot forge a block that matches it.

use super::sha256::Sha256;
use crate::util::to_usize;
use std::io::{self, Read, Write};
use synod_wire::Hash;

pub(crate) const BLOCK_LEN: usize = 4 << 10;

pub(crate) type Checksum = [u8; 8];

/// The checksum of the block that consists of `parts`. `before` has hashed all earlier blocks.
pub(crate) fn checksum(before: &Sha256, parts: &[&[u8]]) -> Checksum {
    let mut digest = before.clone();
    parts.iter().for_each(|part| digest.update(part));
    let hash = digest.finish();
    std::array::from_fn(|at| hash.0[at])
}

/// A writer that hashes the bytes which `output` accepts.
pub struct Hashed<W> {
    pub(crate) output: W,
    digest: Sha256,
    len: u64,
    /// The checksums of the complete blocks.
    checksums: Vec<Checksum>,
}

impl<W> Hashed<W> {
    pub(crate) fn new(output: W) -> Self {
        Self {
            output,
            digest: Sha256::new(),
            len: 0,
            checksums: Vec::new(),
        }
    }

    /// Continues after the bytes of `earlier`, which `output` must hold already.
    pub(crate) fn after(mut earlier: impl Read, output: W) -> io::Result<Self> {
        let mut read = Hashed::new(io::sink());
        io::copy(&mut earlier, &mut read)?;
        Ok(Self {
            output,
            digest: read.digest,
            len: read.len,
            checksums: read.checksums,
        })
    }

    pub(crate) fn digest(&self) -> Sha256 {
        self.digest.clone()
    }

    /// The length and the hash of the bytes so far.
    pub(crate) fn summary(&self) -> (u64, Hash) {
        (self.len, self.digest().finish())
    }

    /// Returns the output, and the checksums of all blocks. The last block may be short.
    pub(crate) fn finish(mut self) -> (W, Vec<Checksum>) {
        if !self.len.is_multiple_of(BLOCK_LEN as u64) {
            self.checksums.push(checksum(&self.digest, &[]));
        }
        (self.output, self.checksums)
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let accepted = self.output.write(bytes)?;
        let mut rest = &bytes[..accepted];
        while !rest.is_empty() {
            let free = BLOCK_LEN - to_usize(self.len % BLOCK_LEN as u64);
            let part;
            (part, rest) = rest.split_at(free.min(rest.len()));
            self.digest.update(part);
            self.len += part.len() as u64;
            if part.len() == free {
                self.checksums.push(checksum(&self.digest, &[]));
            }
        }
        Ok(accepted)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::Digest as _;

    #[test]
    fn each_checksum_is_the_hash_of_a_prefix_however_the_bytes_arrive() {
        for len in [0, 1, BLOCK_LEN, 3 * BLOCK_LEN, 3 * BLOCK_LEN + 7] {
            let bytes = Vec::from_iter((1..=251).cycle().take(len));
            let prefix = |start: usize| {
                let hash = sha2::Sha256::digest(&bytes[..len.min(start + BLOCK_LEN)]);
                Checksum::try_from(&hash[..8]).unwrap()
            };
            let expected = Vec::from_iter((0..len).step_by(BLOCK_LEN).map(prefix));
            for step in [1, 1_000, BLOCK_LEN, 2 * BLOCK_LEN + 1] {
                let (earlier, later) = bytes.split_at(len / 3);
                let mut hashed = Hashed::after(earlier, earlier.to_vec()).unwrap();
                for part in later.chunks(step) {
                    hashed.write_all(part).unwrap();
                }
                let hash = Hash(sha2::Sha256::digest(&bytes).into());
                assert_eq!(hashed.summary(), (len as u64, hash));
                assert!(hashed.finish() == (bytes.clone(), expected.clone()));
            }
        }
    }
}
