//! Bounds on the messages that wait, and on the frames that are kept for other members. Both are limited in number and,
//! because their sizes vary widely, in bytes.

use super::{Arrival, Author, Payload, Queue};
use std::collections::BTreeMap;
use synod_wire::Token;

/// The frames and decoded payloads that wait, of all authors.
const HELD_BYTES_MAX: usize = 16 << 20;
/// The delivered frames of one author.
const KEPT_BYTES_MAX: usize = 2 << 20;
/// The frames in one answer to CAUSAL_ASK.
const RELAY_BYTES_MAX: usize = 128 << 10;

/// The newest delivered frames of one author, by number.
#[derive(Default)]
pub(super) struct Kept {
    frames: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

impl Kept {
    pub(super) fn frames(&self) -> &BTreeMap<u64, Vec<u8>> {
        &self.frames
    }

    pub(super) fn insert(&mut self, len_max: usize, sequence: u64, frame: Vec<u8>) {
        self.bytes += frame.len();
        let replaced = self.frames.insert(sequence, frame);
        self.bytes -= replaced.map_or(0, |old| old.len());
        while (self.frames.len() > len_max || self.bytes > KEPT_BYTES_MAX)
            && let Some((_, oldest)) = self.frames.pop_first()
        {
            self.bytes -= oldest.len();
        }
    }
}

impl<P: Payload> Author<P> {
    fn held_bytes(&self) -> usize {
        let held = self.held.values();
        held.map(|held| held.bytes.len() + held.body.size_bytes())
            .sum()
    }
}

impl<P: Payload> Queue<P> {
    /// All authors share the queue. The one with the largest share loses messages first, so none can crowd out another.
    pub(super) fn evict(&mut self, from: Token, sequence: u64) -> Arrival {
        let mut arrival = Arrival::Held;
        while let Some(most) = self.largest_holder() {
            self.stats.dropped += 1;
            let author = self.authors.entry(most).or_default();
            let farthest = author.held.pop_last().map(|(farthest, _)| farthest);
            if (most, farthest) == (from, Some(sequence)) {
                arrival = Arrival::Ignored;
            }
        }
        arrival
    }

    /// If too much waits: the author with the largest share.
    fn largest_holder(&self) -> Option<Token> {
        let authors = || self.authors.iter();
        let most = if self.buffered() > self.held_all_max {
            authors().max_by_key(|(_, author)| author.held.len())
        } else if authors().map(|(_, it)| it.held_bytes()).sum::<usize>() > HELD_BYTES_MAX {
            authors().max_by_key(|(_, author)| author.held_bytes())
        } else {
            None
        };
        most.map(|(token, _)| *token)
    }
}

/// As many of these frames as one answer may carry.
pub(super) fn relayed<'a>(frames: impl Iterator<Item = &'a Vec<u8>>) -> Vec<Vec<u8>> {
    let mut bytes = 0;
    let fitting = frames.take_while(|frame| {
        bytes += frame.len();
        bytes <= RELAY_BYTES_MAX
    });
    fitting.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_and_relayed_frames_are_bounded_in_bytes() {
        let mut kept = Kept::default();
        for sequence in 1..=1_000 {
            kept.insert(1_024, sequence, vec![0; 8 << 10]);
        }
        assert_eq!((kept.frames.len(), kept.bytes), (256, KEPT_BYTES_MAX));
        assert_eq!(kept.frames.keys().next(), Some(&745));
        assert_eq!(relayed(kept.frames.values()).len(), 16);
    }
}
