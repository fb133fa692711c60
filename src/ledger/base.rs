//! Nobody keeps messages for ever. Who misses some that their author has let go of is told so by the author (CAUSAL_BASE) and takes them as history: the log
//! has decided what they were about.
//!
//! An author may say so to one member alone, and of messages that never were. Whoever believes it loses nothing; but nobody else could ever deliver what depends
//! on them. So no clock of ours names them before another member does.

use crate::causal::{Causal, Delivery};
use synod_wire::{Clock, Incarnation, Tick, Token};

impl Causal {
    /// An author has let go of its messages before `first`, all of them decided: they are history for us, as far as a frame of its own shows them or
    /// what waits here depends on them. Else one word of it would spoil our clock for everybody.
    pub(crate) fn begin_with(
        &mut self,
        from: Token,
        incarnation: Incarnation,
        first: u64,
    ) -> Vec<Delivery> {
        let next = self
            .authors
            .values()
            .filter_map(|a| a.held.first_key_value());
        let named = next.filter_map(|(_, held)| Some(held.message.clock()?.tick(from)));
        let named = named.filter(|tick| tick.incarnation == incarnation);
        let needed = named.map(|tick| tick.sequence).max().unwrap_or(0);
        let known = self.shown(from, incarnation).max(needed);
        let sequence = first.saturating_sub(1).min(known);
        if from == self.me() || sequence <= self.delivered(from, incarnation) {
            return Vec::new();
        }
        self.stats.skipped += 1;
        let tick = Tick {
            incarnation,
            sequence,
        };
        self.leap(from, tick)
    }

    /// Moves one entry by its author's word alone.
    pub(crate) fn leap(&mut self, from: Token, tick: Tick) -> Vec<Delivery> {
        let before = self.delivered(from, tick.incarnation);
        if let Some(author) = self.authors.get_mut(&from) {
            author.leapt = author.leapt.or(Some(before));
        }
        self.forward(from, tick)
    }

    /// What we say that we have delivered: of an author whose word we took, what we had before that, or as much as another member names.
    pub(crate) fn borne_out(&self, delivered: &Clock) -> Clock {
        let mut clock = Clock::default();
        for (token, tick) in delivered.iter() {
            let leapt = self.authors.get(&token).and_then(|author| author.leapt);
            let sequence = leapt.map_or(tick.sequence, |before| {
                let others = self.authors.iter().filter(|(other, _)| **other != token);
                let named = others.map(|(_, author)| author.clock.tick(token));
                let named = named.filter(|named| named.incarnation == tick.incarnation);
                let named = named.map(|named| named.sequence).max();
                tick.sequence.min(before.max(named.unwrap_or(0)))
            });
            // an entry of 0 is none
            clock.set(token, Tick { sequence, ..tick });
        }
        clock
    }

    /// The newest message of an author that we can hand on, for somebody who misses so much before it that he refuses whatever depends on it: he sees that its
    /// author has spoken, and asks or closes that one.
    pub(crate) fn last_word(
        &self,
        token: Token,
        incarnation: Incarnation,
        missed: u64,
    ) -> Option<Vec<u8>> {
        let author = self.authors.get(&token)?;
        let (newest, frame) = author.kept.frames().last_key_value()?;
        let is_far = *newest > missed.saturating_add(self.held_max as u64);
        (is_far && author.incarnation == incarnation).then(|| frame.clone())
    }

    /// The first of our own messages that we can still hand on, if earlier ones are gone.
    pub(crate) fn own_base(&self, incarnation: Incarnation) -> Option<u64> {
        let ours = self.authors.get(&self.me());
        let ours = ours.filter(|author| author.incarnation == incarnation)?;
        let (first, _) = ours.kept.frames().first_key_value()?;
        Some(*first).filter(|first| *first > 1)
    }
}
