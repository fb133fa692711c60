//! The vector clock of a causal message: how many messages of each member the sender had delivered. An entry is
//! (incarnation, sequence), so a restart begins a new count and nothing needs to be persisted. Only trades advance the
//! clock, and entries are never removed.

use crate::bytes::{BadBytes, Reader, Writer};
use crate::ids::{Incarnation, Token};
use std::collections::BTreeMap;
use std::fmt;

/// The most members in a clock, so that a frame stays under 1,200 bytes.
pub const CLOCK_LEN_MAX: usize = 32;
/// The highest valid sequence. No session lives long enough to reach it, and adding one cannot overflow.
pub const SEQUENCE_MAX: u64 = 1 << 53;

/// One member's entry in a vector clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tick {
    /// Compared first, so a later incarnation is greater whatever the sequences.
    pub incarnation: Incarnation,
    /// The number of messages in this incarnation. The first message is 1.
    pub sequence: u64,
}

/// A vector clock, encoded in ascending order of token. A member without an entry has sent nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clock(BTreeMap<Token, Tick>);

impl Clock {
    /// The member's entry, or (0, 0) if it has none.
    pub fn tick(&self, token: Token) -> Tick {
        self.0.get(&token).copied().unwrap_or_default()
    }

    /// Sets an entry. Returns false and changes nothing if the clock is full or the sequence is outside 1 to
    /// [`SEQUENCE_MAX`].
    pub fn set(&mut self, token: Token, tick: Tick) -> bool {
        let full = self.0.len() >= CLOCK_LEN_MAX && !self.0.contains_key(&token);
        if full || !is_sayable(tick.sequence) {
            return false;
        }
        self.0.insert(token, tick);
        true
    }

    /// The entries in ascending order of token.
    pub fn iter(&self) -> impl Iterator<Item = (Token, Tick)> {
        self.0.iter().map(|(token, tick)| (*token, *tick))
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the clock has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn write(&self, w: Writer) -> Writer {
        // `set` and `read` allow at most 32 entries.
        let w = w.u8(u8::try_from(self.0.len()).unwrap_or(u8::MAX));
        self.0.iter().fold(w, |w, (token, tick)| {
            w.u64(token.0).u64(tick.incarnation.0).u64(tick.sequence)
        })
    }

    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, BadBytes> {
        let count = r.u8("clock")?;
        let bad = |field, found| Err(BadBytes::Value { field, found });
        if usize::from(count) > CLOCK_LEN_MAX {
            return bad("clock", count.into());
        }
        let mut clock = BTreeMap::new();
        for _ in 0..count {
            let token = Token(r.u64("clock token")?);
            let incarnation = Incarnation(r.u64("clock incarnation")?);
            let sequence = r.u64("clock sequence")?;
            if clock
                .last_key_value()
                .is_some_and(|(last, _)| *last >= token)
            {
                return bad("clock token", token.0);
            }
            if !is_sayable(sequence) {
                return bad("clock sequence", sequence);
            }
            let tick = Tick {
                incarnation,
                sequence,
            };
            clock.insert(token, tick);
        }
        Ok(Self(clock))
    }
}

/// Zero is invalid: a member that has sent nothing has no entry, so that a clock has one encoding.
fn is_sayable(sequence: u64) -> bool {
    (1..=SEQUENCE_MAX).contains(&sequence)
}

/// Tokens and sequences, without incarnations: `[1:4, 2:7]`.
impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (place, (token, tick)) in self.iter().enumerate() {
            let comma = if place == 0 { "" } else { ", " };
            write!(f, "{comma}{token}:{}", tick.sequence)?;
        }
        f.write_str("]")
    }
}
