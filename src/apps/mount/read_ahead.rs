//! Detects sequential reads, and decides how far to download ahead of them.

use std::ops::Range;
use synod_volume::Ino;

const WINDOW_BYTES_MAX: u64 = 32 << 20;
/// A stream counts as sequential once it has read this much.
const SEQUENTIAL_BYTES: u64 = 256 << 10;
/// A read this close to a stream's position continues it. The page cache hides some reads, and reorders others.
const DISTANCE_BYTES_MAX: u64 = 256 << 10;
const STREAMS_MAX: usize = 32;
/// A stream is idle after this many reads of others.
const IDLE_AFTER_READS: u64 = 256;

/// A reader's position in a file. A file can have several.
struct Stream {
    ino: Ino,
    position: u64,
    read_bytes: u64,
    /// Where the read-ahead so far ends.
    requested: u64,
    last_read: u64,
}

impl Stream {
    fn is_active(&self, reads: u64) -> bool {
        self.read_bytes >= SEQUENTIAL_BYTES && reads - self.last_read < IDLE_AFTER_READS
    }
}

#[derive(Default)]
pub(super) struct ReadAhead {
    streams: Vec<Stream>,
    reads: u64,
}

impl ReadAhead {
    /// Records a read, and returns the range of the file to download now. All streams share `room_bytes`.
    ///
    /// The window is twice what the stream has read. It is refilled when half of it is left, so requests come in batches.
    pub(super) fn record(
        &mut self,
        ino: Ino,
        read: Range<u64>,
        room_bytes: u64,
    ) -> Option<Range<u64>> {
        self.reads += 1;
        let (reads, index) = (self.reads, self.find_or_add(ino, read.start));
        let stream = &mut self.streams[index];
        stream.read_bytes += read.end.saturating_sub(read.start.max(stream.position));
        (stream.position, stream.last_read) = (stream.position.max(read.end), reads);
        if !stream.is_active(reads) {
            return None;
        }
        let active = self.streams.iter().filter(|it| it.is_active(reads)).count();
        let stream = &mut self.streams[index];
        let window = WINDOW_BYTES_MAX.min(room_bytes / active as u64);
        let window = window.min(2 * stream.read_bytes);
        let start = stream.requested.max(stream.position);
        if start - stream.position >= window / 2 {
            return None;
        }
        stream.requested = stream.position.saturating_add(window);
        Some(start..stream.requested)
    }

    fn find_or_add(&mut self, ino: Ino, offset: u64) -> usize {
        let is_near =
            |it: &Stream| it.ino == ino && it.position.abs_diff(offset) <= DISTANCE_BYTES_MAX;
        if let Some(index) = self.streams.iter().position(is_near) {
            return index;
        }
        if self.streams.len() == STREAMS_MAX {
            // Random reads replace each other before they replace a sequential one.
            let worth = |it: &Stream| (it.is_active(self.reads), it.last_read);
            let least = (0..STREAMS_MAX).min_by_key(|it| worth(&self.streams[*it]));
            self.streams.swap_remove(least.unwrap_or(0));
        }
        self.streams.push(Stream {
            ino,
            position: offset,
            read_bytes: 0,
            requested: 0,
            last_read: self.reads,
        });
        self.streams.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ_BYTES: u64 = 128 << 10;

    #[test]
    fn a_sequential_reader_gets_each_byte_once_in_few_batches_beside_random_reads() {
        for (room_bytes, window_bytes, batches_max) in
            [(u64::MAX, WINDOW_BYTES_MAX, 25), (8 << 20, 8 << 20, 45)]
        {
            let (mut ahead, mut requested, mut batches) = (ReadAhead::default(), 0, 0);
            for step in 0..1_024 {
                let read = step * READ_BYTES..(step + 1) * READ_BYTES;
                assert!(step < 2 || read.end <= requested, "read {step} misses");
                if let Some(range) = ahead.record(Ino(2), read.clone(), room_bytes) {
                    assert_eq!(range.start, requested.max(read.end));
                    assert!(range.end - read.end <= window_bytes);
                    (requested, batches) = (range.end, batches + 1);
                }
                for other in 0..if step < 1 { 0 } else { 40 } {
                    let start = (1_000 + 40 * step + other) << 20;
                    assert_eq!(ahead.record(Ino(2), start..start + 8_192, room_bytes), None);
                }
            }
            assert!(batches <= batches_max, "{batches}");
        }
    }

    #[test]
    fn readers_share_the_room() {
        let mut ahead = ReadAhead::default();
        for step in 0..100 {
            for ino in (2..6).map(Ino) {
                let read = step * READ_BYTES..(step + 1) * READ_BYTES;
                let range = ahead.record(ino, read.clone(), 8 << 20);
                assert!(range.is_none_or(|it| it.end - read.end <= 2 << 20));
            }
        }
    }
}
