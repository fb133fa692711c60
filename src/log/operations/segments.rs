//! The files `operations.0` to `operations.15`. Chunks are appended in log order, and the oldest file is deleted when
//! all are in use. They are never synced, so a file may end anywhere. Memory holds only the head of each chunk.

use super::chunk::{Chunk, HEAD_LEN, Head, Query};
use super::recorder::Serials;
use crate::storage::folder::Folder;
use crate::util::to_usize;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

pub(super) const FILES_MAX: usize = 16;
pub(super) const FILE_LEN_MAX: u64 = 16 << 20;
/// Bounds the heads in memory when snapshots cut many small chunks.
const FILE_CHUNKS_MAX: usize = 256;
/// With less free space than this, the files give way to the log.
pub(super) const RESERVE_BYTES: u64 = 64 << 20;

struct Segment {
    number: usize,
    /// The offset and head of each chunk.
    chunks: Vec<(u64, Head)>,
}

impl Segment {
    fn end(&self) -> u64 {
        let last = self.chunks.last();
        last.map_or(0, |(offset, head)| offset + head.chunk_len())
    }
}

pub(super) struct Segments {
    folder: Arc<dyn Folder>,
    file_len_max: u64,
    is_loaded: bool,
    /// Oldest first.
    segments: VecDeque<Segment>,
}

fn name(number: usize) -> String {
    format!("operations.{number}")
}

impl Segments {
    /// It does not touch the disk before the first read or write.
    pub(super) fn new(folder: Arc<dyn Folder>, file_len_max: u64) -> Self {
        Self {
            folder,
            file_len_max,
            is_loaded: false,
            segments: VecDeque::new(),
        }
    }

    fn load(&mut self) {
        if std::mem::replace(&mut self.is_loaded, true) {
            return;
        }
        for number in 0..FILES_MAX {
            let chunks = Vec::new();
            let mut segment = Segment { number, chunks };
            if let Err(why) = self.scan(&mut segment) {
                tracing::warn!(file = name(number), %why, "cannot read stored operations; this node cannot give receipts for them");
            }
            if !segment.chunks.is_empty() {
                self.segments.push_back(segment);
            }
        }
        let segments = self.segments.make_contiguous();
        segments.sort_by_key(|segment| segment.chunks[0].1.first);
    }

    /// Reads heads up to the first chunk that is cut off or out of order.
    fn scan(&self, segment: &mut Segment) -> io::Result<()> {
        let name = name(segment.number);
        if self.folder.read(&name, 0)?.is_none() {
            return Ok(());
        }
        let file = self.folder.open(&name)?;
        let (size, mut previous) = (file.size()?.min(self.file_len_max), 0);
        while segment.chunks.len() < FILE_CHUNKS_MAX && size - segment.end() >= HEAD_LEN as u64 {
            let (offset, mut bytes) = (segment.end(), [0; HEAD_LEN]);
            file.get(offset, &mut bytes)?;
            let fits = |head: &Head| head.first > previous && head.chunk_len() <= size - offset;
            let Some(head) = Head::parse(&bytes).filter(fits) else {
                break;
            };
            previous = head.last;
            segment.chunks.push((offset, head));
        }
        Ok(())
    }

    /// Forgets the chunks from this index on, which a replay or a recovery is about to replace.
    fn rewind(&mut self, index: u64) -> io::Result<()> {
        while let Some(newest) = self.segments.back_mut() {
            newest.chunks.retain(|(_, head)| head.last < index);
            if !newest.chunks.is_empty() {
                break;
            }
            let name = name(newest.number);
            self.segments.pop_back();
            self.folder.remove(&name)?;
        }
        Ok(())
    }

    fn remove_oldest(&mut self) -> io::Result<()> {
        let oldest = self.segments.pop_front();
        oldest.map_or(Ok(()), |oldest| self.folder.remove(&name(oldest.number)))
    }

    pub(super) fn append(&mut self, chunk: &Chunk) -> io::Result<()> {
        let (head, prefix) = chunk.prefix();
        if head.chunk_len() > self.file_len_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.load();
        self.rewind(head.first)?;
        if (self.folder.free_bytes()).is_some_and(|free| free < RESERVE_BYTES) {
            self.remove_oldest()?;
            if self.segments.is_empty() {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        let has_room = |newest: &Segment| {
            newest.chunks.len() < FILE_CHUNKS_MAX
                && newest.end() + head.chunk_len() <= self.file_len_max
        };
        if !self.segments.back().is_some_and(has_room) {
            self.rotate()?;
        }
        let newest = self.segments.back_mut().expect("it was found or added");
        let (file, offset) = (self.folder.open(&name(newest.number))?, newest.end());
        file.put(offset, &prefix)?;
        file.put(offset + prefix.len() as u64, &chunk.body)?;
        newest.chunks.push((offset, head));
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        if self.segments.len() == FILES_MAX {
            self.remove_oldest()?;
        }
        let is_free = |number: &usize| self.segments.iter().all(|it| it.number != *number);
        let number = (0..FILES_MAX).find(is_free).expect("one was freed");
        self.folder.remove(&name(number))?;
        let chunks = Vec::new();
        self.segments.push_back(Segment { number, chunks });
        Ok(())
    }

    /// The index of the oldest stored entry.
    pub(super) fn oldest(&mut self) -> Option<u64> {
        self.load();
        Some(self.segments.front()?.chunks.first()?.1.first)
    }

    /// The body of the newest chunk that covers the query. It reads no other body.
    pub(super) fn read(&mut self, query: Query) -> io::Result<Option<Vec<u8>>> {
        self.load();
        for segment in self.segments.iter().rev() {
            for (offset, head) in segment.chunks.iter().rev() {
                let serials_at = offset + HEAD_LEN as u64;
                let covers = match query {
                    Query::Index(index) => (head.first..=head.last).contains(&index),
                    Query::Serial(series, serial) => {
                        let bytes = self.get(segment, serials_at, head.serials_len)?;
                        let serials = postcard::from_bytes::<Serials>(&bytes);
                        serials.is_ok_and(|serials| serials.covers(series, serial))
                    }
                };
                if covers {
                    let body_at = serials_at + head.serials_len;
                    return self.get(segment, body_at, head.body_len).map(Some);
                }
            }
        }
        Ok(None)
    }

    fn get(&self, segment: &Segment, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let file = self.folder.read(&name(segment.number), offset)?;
        let mut bytes = vec![0; to_usize(len)];
        let mut file = file.ok_or(io::ErrorKind::NotFound)?;
        file.read_exact(&mut bytes).map(|()| bytes)
    }
}
