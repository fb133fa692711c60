//! A read that has been planned under the volume's lock, and runs without it.

use crate::error::Error;
use crate::image::Image;
use crate::item::{BLOCK_BYTES, Block, Ino, span};
use crate::objects::Objects;
use crate::pack::{Chunk, extents};
use crate::patch::Patch;
use crate::ports::{Bucket, Extent};
use crate::tree::Tree;
use std::ops::Range;

/// It returns the bytes of the moment at which it was planned.
pub struct Read {
    len: usize,
    /// Each with its position in the result.
    parts: Vec<(usize, Part)>,
}

/// A range of one block.
pub(crate) struct Part {
    within: Range<usize>,
    pub chunk: Option<Chunk>,
    patch: Option<Patch>,
}

impl Part {
    pub(crate) fn new(
        block: &Block,
        within: Range<usize>,
        image: &Image,
        objects: &Objects,
    ) -> Self {
        let is_covered = block.patch.as_ref().is_some_and(|it| it.covers(&within));
        let stored = block.stored.filter(|_| !is_covered);
        Self {
            within,
            chunk: stored.map(|pointer| image.chunk(pointer, objects)),
            patch: block.patch.clone(),
        }
    }

    /// `out` begins with zeros for the range.
    pub(crate) fn fill<E>(
        &self,
        out: &mut [u8],
        read: impl FnOnce(&Chunk) -> Result<Vec<u8>, E>,
    ) -> Result<(), E> {
        let Range { start, end } = self.within;
        if let Some(text) = self.chunk.as_ref().map(read).transpose()? {
            let text = &text[start.min(text.len())..end.min(text.len())];
            out[..text.len()].copy_from_slice(text);
        }
        if let Some(patch) = &self.patch {
            patch.apply(start, &mut out[..end - start]);
        }
        Ok(())
    }
}

impl Read {
    pub(crate) fn plan(
        tree: &Tree,
        image: &Image,
        objects: &Objects,
        ino: Ino,
        range: Range<u64>,
    ) -> Self {
        let parts = tree
            .blocks(ino, range.clone())
            .filter_map(|(index, block)| {
                let Range { start, end } = span(index, &range);
                let within = start..end.min(block.len as usize);
                let at = (index * BLOCK_BYTES + start as u64 - range.start) as usize;
                (!within.is_empty()).then(|| (at, Part::new(block, within, image, objects)))
            });
        Self {
            parts: parts.collect(),
            len: (range.end - range.start) as usize,
        }
    }

    /// Whether it has to verify and decrypt anything.
    pub fn needs_packs(&self) -> bool {
        self.parts.iter().any(|(_, part)| part.chunk.is_some())
    }

    /// What it needs from the bucket or its cache, in the file's order.
    pub fn extents(&self) -> Vec<Extent> {
        extents(self.parts.iter().filter_map(|(_, it)| it.chunk.as_ref()))
    }

    /// It may wait for the bucket.
    pub fn run(&self, bucket: &dyn Bucket) -> Result<Vec<u8>, Error> {
        self.assemble(|chunk| chunk.read(bucket))
    }

    /// `None` if it would need the network.
    pub fn run_cached(&self, bucket: &dyn Bucket) -> Option<Vec<u8>> {
        self.assemble(|chunk| chunk.read_cached(bucket).ok_or(()))
            .ok()
    }

    fn assemble<E>(&self, read: impl Fn(&Chunk) -> Result<Vec<u8>, E>) -> Result<Vec<u8>, E> {
        let mut data = vec![0; self.len];
        for (at, part) in &self.parts {
            part.fill(&mut data[*at..], &read)?;
        }
        Ok(data)
    }
}
