//! The bytes that have been written over a block. A write therefore never has to read the block first.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// An offset in the block, and the bytes from there on.
type Piece = (usize, Bytes);

/// The pieces are sorted, and no two touch.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Vec<Piece>", into = "Vec<Piece>")]
pub(crate) struct Patch(Arc<[Piece]>);

impl From<Vec<Piece>> for Patch {
    fn from(pieces: Vec<Piece>) -> Self {
        Self(pieces.into())
    }
}

impl From<Patch> for Vec<Piece> {
    fn from(patch: Patch) -> Self {
        patch.0.to_vec()
    }
}

impl Patch {
    /// `old` with `data` written over it.
    pub(crate) fn over(old: Option<&Self>, start: usize, data: Bytes) -> Self {
        let (pieces, end) = (old.map_or(&[][..], |it| &it.0), start + data.len());
        let first = pieces.partition_point(|(at, bytes)| at + bytes.len() < start);
        let last = pieces.partition_point(|(at, _)| *at <= end);
        let touched = &pieces[first..last];
        let before = touched.first().filter(|(at, _)| *at < start);
        let before = before.map_or(&[][..], |(at, bytes)| &bytes[..start - at]);
        let after = touched.last().filter(|(at, bytes)| at + bytes.len() > end);
        let after = after.map_or(&[][..], |(at, bytes)| &bytes[end - at..]);
        let merged = match before.is_empty() && after.is_empty() {
            true => data,
            false => [before, &data, after].concat().into(),
        };
        let merged = [(start - before.len(), merged)];
        [&pieces[..first], &merged, &pieces[last..]].concat().into()
    }

    pub(crate) fn covers(&self, range: &Range<usize>) -> bool {
        let mut pieces = self.0.iter();
        pieces.any(|(at, bytes)| *at <= range.start && range.end <= at + bytes.len())
    }

    /// `out` holds the block's bytes from `start` on.
    pub(crate) fn apply(&self, start: usize, out: &mut [u8]) {
        for (at, bytes) in self.0.iter() {
            let (from, to) = (start.max(*at), (start + out.len()).min(at + bytes.len()));
            if from < to {
                out[from - start..to - start].copy_from_slice(&bytes[from - at..to - at]);
            }
        }
    }

    /// Whether there has been no write between the two.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
