//! The leaves that a node has at one moment, in its file and in memory. Pruning does not change a view.

use super::file::LeafFile;
use super::tree::Tree;
use crate::util::to_usize;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use synod_wire::Hash;

/// The most leaves in one read, write or response.
pub(crate) const PIECE_LEN: u64 = 8_192;

/// The leaves that are not in the file yet.
#[derive(Clone, Default)]
pub(crate) struct Newest {
    /// The index of the first one.
    pub first: u64,
    pub leaves: VecDeque<Hash>,
}

pub struct LeafView {
    pub(super) newest: Newest,
    pub(super) file: Option<LeafFile>,
    /// Keeps a replaced file from being truncated.
    pub(super) _reader: Arc<()>,
}

impl LeafView {
    /// The tree over the pruned leaves.
    pub fn base(&self) -> Tree {
        self.file
            .as_ref()
            .map(|file| file.base.clone())
            .unwrap_or_default()
    }

    /// The number of pruned leaves.
    pub fn pruned(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.base.size())
    }

    /// Up to `len` leaves from entry `first` on. It stops after one piece, and at the end of the file.
    pub fn read(&self, first: u64, len: u64) -> io::Result<Vec<Hash>> {
        let (newest, mut len) = (&self.newest, len.min(PIECE_LEN));
        if !newest.leaves.is_empty() {
            if let Some(skip) = first.checked_sub(newest.first) {
                let rest = newest.leaves.iter().skip(to_usize(skip));
                return Ok(rest.take(to_usize(len)).copied().collect());
            }
            len = len.min(newest.first - first);
        }
        self.file
            .as_ref()
            .map_or(Ok(Vec::new()), |file| file.read(first, len))
    }
}
