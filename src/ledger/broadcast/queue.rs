//! The hold-back queue. A message is delivered when it is its author's next one, and this node has delivered everything
//! that the author had. Until then it is held, within limits. Delivered frames are kept for retransmission.
//!
//! A received clock is never merged: only deliveries advance the local one. Nothing waits for a message that the log
//! has voided by ending or closing its incarnation.

mod limits;
mod skip;

use super::{Membership, Payload};
use crate::{CausalStats, Contradiction, Refusal, Settings, Twice};
use limits::{Kept, relayed};
use std::collections::BTreeMap;
use synod_wire::clock::CLOCK_LEN_MAX;
use synod_wire::{Clock, Incarnation, Tick, Token};

/// Every frame ends with a signature.
const SIGNATURE_LEN: usize = 64;

/// What became of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// It is in the queue, and [`Queue::next`] returns it once it is deliverable.
    Held,
    /// It was delivered or skipped before.
    Duplicate,
    /// It is already held, does not fit, or is void.
    Ignored,
    /// The log closed its incarnation at an earlier message. It is never delivered, but the application may need it.
    Closed,
}

/// The messages of one author's newest incarnation.
pub(super) struct Author<P> {
    pub incarnation: Incarnation,
    /// The highest sequence number seen in one of its own frames.
    pub seen: u64,
    /// The clock of that frame, which shows what the author can retransmit.
    pub clock: Clock,
    pub held: BTreeMap<u64, Held<P>>,
    /// Delivered frames.
    kept: Kept,
    /// It signed two different messages with one number, so it is blamed if messages wait for each other.
    pub equivocated: bool,
    /// How many of its messages were delivered before the first [`Queue::skip_to`].
    skipped_from: Option<u64>,
}

impl<P> Default for Author<P> {
    fn default() -> Self {
        Self {
            incarnation: Incarnation::default(),
            seen: 0,
            clock: Clock::default(),
            held: BTreeMap::new(),
            kept: Kept::default(),
            equivocated: false,
            skipped_from: None,
        }
    }
}

pub(super) struct Held<P> {
    body: P,
    bytes: Vec<u8>,
    reported: bool,
}

/// A clock entry that is too far ahead to wait for. It may be forged, so it only prompts a retransmission request.
#[derive(Clone, Copy)]
pub(super) struct Hint {
    pub about: Token,
    pub tick: Tick,
    pub received_at: u64,
}

/// A message, with its author and its number.
pub(crate) struct Envelope<P> {
    pub from: Token,
    pub tick: Tick,
    pub body: P,
}

pub(crate) struct Queue<P> {
    pub(super) me: Token,
    incarnation: Incarnation,
    pub(super) held_max: usize,
    held_all_max: usize,
    kept_max: usize,
    delivered: Clock,
    pub(super) authors: BTreeMap<Token, Author<P>>,
    /// By the member that sent the clock.
    pub(super) hints: BTreeMap<Token, Hint>,
    pub stats: CausalStats,
    /// The first proof against each member. Proofs are never dropped.
    pub contradictions: BTreeMap<Token, Contradiction>,
}

impl<P: Payload> Queue<P> {
    pub(crate) fn new(settings: &Settings, me: Token, incarnation: Incarnation) -> Self {
        Self {
            me,
            incarnation,
            held_max: settings.held_per_author_max.max(1),
            held_all_max: settings.held_max.max(1),
            kept_max: settings.kept_per_author_max.max(1),
            delivered: Clock::default(),
            authors: BTreeMap::new(),
            hints: BTreeMap::new(),
            stats: CausalStats::default(),
            contradictions: BTreeMap::new(),
        }
    }

    pub(super) fn author(&self, token: Token, incarnation: Incarnation) -> Option<&Author<P>> {
        let author = self.authors.get(&token);
        author.filter(|author| author.incarnation == incarnation)
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.delivered
    }

    /// How many messages of this incarnation have been delivered.
    pub(crate) fn delivered(&self, token: Token, incarnation: Incarnation) -> u64 {
        let tick = self.delivered.tick(token);
        if tick.incarnation == incarnation {
            tick.sequence
        } else {
            0
        }
    }

    pub(crate) fn buffered(&self) -> usize {
        self.authors.values().map(|author| author.held.len()).sum()
    }

    /// Takes a verified frame. It checks in this order whether the frame is void, a duplicate, implausible, and fits.
    pub(crate) fn receive(
        &mut self,
        now: u64,
        log: &P::Log,
        frame: &Envelope<P>,
        bytes: Vec<u8>,
    ) -> Result<Arrival, Refusal> {
        let (from, incarnation, sequence) =
            (frame.from, frame.tick.incarnation, frame.tick.sequence);
        if self.is_stale(log, from, incarnation) {
            self.stats.void += 1;
            return Ok(Arrival::Ignored);
        }
        let closed = log.closed(from, incarnation);
        if closed.is_some_and(|last| sequence > last) {
            self.stats.void += 1;
            return Ok(Arrival::Closed);
        }
        self.start_incarnation(from, incarnation);
        if let Some(arrival) = self.check_duplicate(from, incarnation, sequence, &bytes)? {
            self.stats.duplicates += 1;
            return Ok(arrival);
        }
        let clock = frame.body.clock().cloned().unwrap_or_default();
        self.check_plausible(now, log, from, &clock)?;
        if self.delivered.len() >= CLOCK_LEN_MAX && self.delivered.tick(from) == Tick::default() {
            return Err(Refusal::NoRoom);
        }
        let author = self.authors.entry(from).or_default();
        if sequence > author.seen {
            author.seen = sequence;
            author.clock = clock;
        }
        let held = Held {
            body: frame.body.clone(),
            bytes,
            reported: false,
        };
        author.held.insert(sequence, held);
        if author.held.len() > self.held_max {
            // The lowest numbers are needed first. A dropped message is requested again when it is next.
            self.stats.dropped += 1;
            if author.held.pop_last().map(|(farthest, _)| farthest) == Some(sequence) {
                return Ok(Arrival::Ignored);
            }
        }
        Ok(self.evict(from, sequence))
    }

    /// Refuses an impossible clock before any of it is stored. No entry may name a token that never was a member, a
    /// message that this node has not sent, an incarnation that neither the log nor its own frame has shown, or a
    /// number further ahead than the queue can hold. The author's own entry is not checked.
    ///
    /// In the last case this node may be the one that lags, so it keeps a hint. A sender has one hint, which stays
    /// until it is met or old, so forging many costs this node nothing.
    fn check_plausible(
        &mut self,
        now: u64,
        log: &P::Log,
        from: Token,
        clock: &Clock,
    ) -> Result<(), Refusal> {
        for (about, found) in clock.iter().filter(|(token, _)| *token != from) {
            if self.is_met(log, about, found) {
                continue;
            }
            let known = self.clock().tick(about);
            let refusal = Refusal::Implausible {
                about,
                known,
                found,
            };
            let author = self.authors.get(&about);
            let seen = author.map_or(Incarnation(0), |author| author.incarnation);
            let listed = log.listed(about).unwrap_or(seen);
            if !log.was_ever_listed(about)
                || about == self.me
                || found.incarnation > known.incarnation.max(seen).max(listed)
            {
                return Err(refusal);
            }
            let delivered = self.delivered(about, found.incarnation);
            let reach = self.seen(about, found.incarnation).max(delivered);
            let bound = reach.saturating_add(self.held_max as u64);
            if found.sequence > bound {
                self.hints.entry(from).or_insert(Hint {
                    about,
                    tick: found,
                    received_at: now,
                });
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Delivers the next message whose dependencies are met. Call it until it returns `None`.
    pub(crate) fn next(&mut self, log: &P::Log) -> Option<Envelope<P>> {
        let mut authors = self.authors.iter();
        let (&from, _) = authors.find(|(token, author)| self.can_deliver(log, **token, author))?;
        let author = self.authors.get_mut(&from)?;
        let (sequence, held) = author.held.pop_first()?;
        let tick = Tick {
            incarnation: author.incarnation,
            sequence,
        };
        author.kept.insert(self.kept_max, sequence, held.bytes);
        self.delivered.set(from, tick);
        self.stats.delivered += 1;
        Some(Envelope {
            from,
            tick,
            body: held.body,
        })
    }

    /// True once for a message that had to be held back.
    pub(crate) fn report_held(&mut self, from: Token, sequence: u64) -> bool {
        let author = self.authors.get_mut(&from);
        let held = author.and_then(|author| author.held.get_mut(&sequence));
        let new = held.is_some_and(|held| !std::mem::replace(&mut held.reported, true));
        self.stats.held += u64::from(new);
        new
    }

    /// The clock for this node's next message, or `None` if the clock is full.
    pub(crate) fn next_clock(&self) -> Option<Clock> {
        let mut delivered = self.delivered.clone();
        let sequence = self.delivered(self.me, self.incarnation) + 1;
        let tick = Tick {
            incarnation: self.incarnation,
            sequence,
        };
        let has_room = delivered.set(self.me, tick);
        has_room.then(|| self.corroborated(&delivered))
    }

    /// Records a message of this node as delivered.
    pub(crate) fn sent(&mut self, clock: &Clock, bytes: &[u8]) {
        self.start_incarnation(self.me, self.incarnation);
        let tick = clock.tick(self.me);
        let author = self.authors.entry(self.me).or_default();
        (author.kept).insert(self.kept_max, tick.sequence, bytes.to_vec());
        self.delivered.set(self.me, tick);
    }

    /// Drops an author's held messages. They are not requested until another message refers to them.
    pub(crate) fn forget(&mut self, from: Token) {
        let Some(author) = self.authors.get_mut(&from) else {
            return;
        };
        self.stats.dropped += author.held.len() as u64;
        author.held.clear();
        author.clock = Clock::default();
        author.seen = 0;
    }

    /// Drops the held messages that the log has voided by ending or closing their incarnation.
    pub(crate) fn drop_void(&mut self, log: &P::Log) {
        for (token, author) in &mut self.authors {
            let voided = if log.has_ended(*token, author.incarnation) {
                if log.listed(*token).is_none() {
                    // No later incarnation will replace the frames of a member that has left.
                    author.kept = Kept::default();
                }
                std::mem::take(&mut author.held)
            } else if let Some(last) = log.closed(*token, author.incarnation) {
                author.seen = author.seen.min(last);
                author.held.split_off(&last.saturating_add(1))
            } else {
                continue;
            };
            self.stats.void += voided.len() as u64;
        }
    }

    /// The frames in this range that can be retransmitted, in order.
    pub(crate) fn frames(
        &self,
        token: Token,
        incarnation: Incarnation,
        range: std::ops::RangeInclusive<u64>,
        max: usize,
    ) -> Vec<Vec<u8>> {
        let Some(author) = self.author(token, incarnation) else {
            return Vec::new();
        };
        let kept = author.kept.frames().range(range.clone());
        let held = author.held.range(range).map(|(_, held)| &held.bytes);
        relayed(kept.map(|(_, bytes)| bytes).chain(held).take(max))
    }

    /// The number up to which every message is delivered or held.
    pub(crate) fn received(&self, token: Token, incarnation: Incarnation) -> u64 {
        let delivered = self.delivered(token, incarnation);
        let Some(author) = self.author(token, incarnation) else {
            return delivered;
        };
        let waiting = author.held.range(delivered + 1..);
        let run = waiting.zip(delivered + 1..);
        run.take_while(|((held, _), next)| *held == next)
            .last()
            .map_or(delivered, |((held, _), _)| *held)
    }

    /// The highest number that a frame of this incarnation has shown.
    pub(crate) fn seen(&self, token: Token, incarnation: Incarnation) -> u64 {
        self.author(token, incarnation).map_or(0, |it| it.seen)
    }

    /// The unmet dependencies of an author's next message, if that is held.
    pub(crate) fn unmet(&self, log: &P::Log, from: Token) -> Vec<(Token, Tick)> {
        let Some(author) = self.authors.get(&from) else {
            return Vec::new();
        };
        let expected = self.delivered(from, author.incarnation) + 1;
        let Some(held) = author.held.get(&expected) else {
            return Vec::new();
        };
        let entries = held.body.clock().into_iter().flat_map(Clock::iter);
        entries
            .filter(|(token, tick)| *token != from && !self.is_met(log, *token, *tick))
            .collect()
    }

    /// A held message, and the undelivered messages that its clock names.
    pub(crate) fn held_back(
        &self,
        log: &P::Log,
        from: Token,
        sequence: u64,
    ) -> Option<(&P, Vec<(Token, Tick)>)> {
        let message = &self.authors.get(&from)?.held.get(&sequence)?.body;
        let missing = message.clock()?.iter().filter_map(|(token, mut tick)| {
            // The author's own entry counts the message itself.
            tick.sequence = tick.sequence.saturating_sub(u64::from(token == from));
            (tick.sequence > 0 && !self.is_met(log, token, tick)).then_some((token, tick))
        });
        Some((message, missing.collect()))
    }

    fn can_deliver(&self, log: &P::Log, from: Token, author: &Author<P>) -> bool {
        let expected = self.delivered(from, author.incarnation) + 1;
        // A message after the closing point is about to be dropped.
        let closed = log.closed(from, author.incarnation);
        let is_readable = |held: &Held<P>| held.body.is_readable(log);
        author.held.get(&expected).is_some_and(is_readable)
            && closed.is_none_or(|last| expected <= last)
            && log.listed(from) == Some(author.incarnation)
            && self.unmet(log, from).is_empty()
    }

    /// A dependency is met if its message was delivered, or never will be.
    pub(crate) fn is_met(&self, log: &P::Log, token: Token, tick: Tick) -> bool {
        let closed = || log.closed(token, tick.incarnation);
        self.delivered.tick(token) >= tick
            || token == self.me && tick.incarnation < self.incarnation
            || log.has_ended(token, tick.incarnation)
            || closed().is_some_and(|last| tick.sequence > last)
    }

    fn is_stale(&self, log: &P::Log, from: Token, incarnation: Incarnation) -> bool {
        let newest = self.authors.get(&from).map(|author| author.incarnation);
        from == self.me
            || incarnation < self.delivered.tick(from).incarnation
            || newest.is_some_and(|newest| incarnation < newest)
            || log.has_ended(from, incarnation)
    }

    /// A newer incarnation starts empty, and voids the held messages of the older one.
    fn start_incarnation(&mut self, from: Token, incarnation: Incarnation) {
        let author = self.authors.entry(from).or_default();
        if author.incarnation < incarnation {
            self.stats.void += author.held.len() as u64;
            *author = Author {
                incarnation,
                ..Author::default()
            };
        }
    }

    /// A frame with a known number is either a duplicate or proof of equivocation.
    fn check_duplicate(
        &mut self,
        from: Token,
        incarnation: Incarnation,
        sequence: u64,
        bytes: &[u8],
    ) -> Result<Option<Arrival>, Refusal> {
        let delivered = self.delivered(from, incarnation);
        let author = self.authors.entry(from).or_default();
        let kept = author.kept.frames().get(&sequence);
        let held = author.held.get(&sequence).map(|held| &held.bytes);
        let (first, waits) = (kept.or(held), held.is_some());
        if let Some(first) = first.filter(|first| signed(first) != signed(bytes)) {
            let statements = [first.clone(), bytes.to_vec()];
            self.contradictions.entry(from).or_insert(Contradiction {
                incarnation,
                sequence,
                what: Twice::Frames,
                statements,
            });
            author.equivocated = true;
            return Err(Refusal::Equivocation(sequence));
        }
        if sequence <= delivered {
            return Ok(Some(Arrival::Duplicate));
        }
        Ok(waits.then_some(Arrival::Ignored))
    }
}

/// The signed part of a frame. Signatures may be malleable, so a different signature proves nothing.
fn signed(frame: &[u8]) -> &[u8] {
    let len = frame.len().saturating_sub(SIGNATURE_LEN);
    frame.get(..len).unwrap_or_default()
}
