//! Skips messages that cannot be retransmitted: those before a baseline, and those that their author has discarded
//! (CAUSAL_BASE). The log has already decided what they were about.
//!
//! An author may send CAUSAL_BASE to one member only, about messages that never existed. Skipping them is harmless, but
//! no other member could deliver what depends on them. So this node's clocks omit them until another member's has them.

use super::{Envelope, Held, Payload, Queue};
use synod_wire::{Clock, Incarnation, Tick, Token};

impl<P: Payload> Queue<P> {
    /// Skips what the members had delivered when this node joined, and returns the held messages that it passes.
    /// Entries only advance, and only within `bound`, because the baseline may come from the leader alone.
    pub(crate) fn adopt_baseline(
        &mut self,
        baseline: &Clock,
        bound: impl Fn(Token, Incarnation) -> Option<u64>,
    ) -> Vec<Envelope<P>> {
        let mut skipped = Vec::new();
        for (token, tick) in baseline.iter() {
            let ours = token == self.me && tick.incarnation >= self.incarnation;
            if ours || tick <= self.delivered.tick(token) {
                continue;
            }
            // This check is last because the bound is expensive, and a member may repeat its baseline many times.
            if bound(token, tick.incarnation).is_some_and(|bound| tick.sequence <= bound) {
                skipped.append(&mut self.fast_forward(token, tick));
            }
        }
        skipped
    }

    /// Advances one clock entry without delivering, and returns the held messages that it passes.
    fn fast_forward(&mut self, from: Token, tick: Tick) -> Vec<Envelope<P>> {
        if !self.delivered.set(from, tick) {
            return Vec::new();
        }
        let author = self.authors.get_mut(&from);
        let Some(author) = author.filter(|it| it.incarnation == tick.incarnation) else {
            return Vec::new();
        };
        let later = author.held.split_off(&(tick.sequence + 1));
        let passed = std::mem::replace(&mut author.held, later);
        let delivery = |(sequence, held): (u64, Held<P>)| {
            author.kept.insert(self.kept_max, sequence, held.bytes);
            Envelope {
                from,
                tick: Tick { sequence, ..tick },
                body: held.body,
            }
        };
        passed.into_iter().map(delivery).collect()
    }

    /// Skips the messages before `first`, which their author has discarded, but only those that its own frames or the
    /// held messages refer to. Otherwise one CAUSAL_BASE could make this node's clock unusable.
    pub(crate) fn accept_base(
        &mut self,
        from: Token,
        incarnation: Incarnation,
        first: u64,
    ) -> Vec<Envelope<P>> {
        let authors = self.authors.values();
        let next = authors.filter_map(|a| a.held.first_key_value());
        let named = next.filter_map(|(_, held)| Some(held.body.clock()?.tick(from)));
        let named = named.filter(|tick| tick.incarnation == incarnation);
        let needed = named.map(|tick| tick.sequence).max().unwrap_or(0);
        let known = self.seen(from, incarnation).max(needed);
        let sequence = first.saturating_sub(1).min(known);
        if from == self.me || sequence <= self.delivered(from, incarnation) {
            return Vec::new();
        }
        self.stats.skipped += 1;
        self.skip_to(from, incarnation, sequence)
    }

    /// Advances one clock entry on the evidence of its author alone.
    pub(crate) fn skip_to(
        &mut self,
        from: Token,
        of: Incarnation,
        sequence: u64,
    ) -> Vec<Envelope<P>> {
        let tick = Tick {
            incarnation: of,
            sequence,
        };
        let before = self.delivered(from, tick.incarnation);
        if let Some(author) = self.authors.get_mut(&from) {
            author.skipped_from = author.skipped_from.or(Some(before));
        }
        self.fast_forward(from, tick)
    }

    /// The clock to send. A skipped entry has its value from before the skip, or the highest that another member names.
    pub(crate) fn corroborated(&self, delivered: &Clock) -> Clock {
        let mut clock = Clock::default();
        for (token, tick) in delivered.iter() {
            let skipped_from = self.authors.get(&token).and_then(|it| it.skipped_from);
            let sequence = skipped_from.map_or(tick.sequence, |before| {
                let others = self.authors.iter().filter(|(other, _)| **other != token);
                let named = others.map(|(_, author)| author.clock.tick(token));
                let named = named.filter(|named| named.incarnation == tick.incarnation);
                let named = named.map(|named| named.sequence).max();
                tick.sequence.min(before.max(named.unwrap_or(0)))
            });
            // A sequence number of 0 sets no entry.
            clock.set(token, Tick { sequence, ..tick });
        }
        clock
    }

    /// An author's newest frame, for a member that is so far behind that it refuses whatever depends on that frame. It
    /// proves that the messages exist, so the member asks the author or closes its session.
    pub(crate) fn newest_frame(
        &self,
        token: Token,
        of: Incarnation,
        missed: u64,
    ) -> Option<Vec<u8>> {
        let author = self.author(token, of)?;
        let (newest, frame) = author.kept.frames().last_key_value()?;
        let is_far = *newest > missed.saturating_add(self.held_max as u64);
        is_far.then(|| frame.clone())
    }

    /// This node's oldest kept message, if earlier ones were discarded.
    pub(crate) fn own_base(&self, incarnation: Incarnation) -> Option<u64> {
        let ours = self.author(self.me, incarnation)?;
        let (first, _) = ours.kept.frames().first_key_value()?;
        Some(*first).filter(|first| *first > 1)
    }
}
