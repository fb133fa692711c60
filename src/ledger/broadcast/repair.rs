//! Requests missing messages, and responds to the requests of other members.
//!
//! One request per author is open at a time. After a random delay it goes to the author, then to the leader, then to
//! members whose clocks show the messages, then to all others. If a gap is longer than the queue and no peer supplies
//! any of it, this node asks for a new baseline, as when it joins. After `gap_ttl_ms` the leader closes a session in
//! the log. After three times as long, a node gives up on the gap.

use super::gap::{Evidence, Gap, close, find, skip};
use super::queue::{Envelope, Queue};
use super::{Membership, Payload};
use crate::{Effect, Facts, Refusal, Settings};
use std::collections::BTreeMap;
use synod_wire::clock::SEQUENCE_MAX;
use synod_wire::message::CausalRange;
use synod_wire::{Incarnation, Tick, Token};

/// The most messages in one request or response.
const ANSWER_FRAMES_MAX: usize = 64;
/// A gap that is not closed is skipped after this many times `gap_ttl_ms`.
const SKIP_AFTER: u64 = 3;
/// The most responses to one member in each `ask_again_ms`.
const ANSWERS_MAX: u32 = 32;

struct Request {
    incarnation: Incarnation,
    first: u64,
    since: u64,
    due: u64,
    round: u32,
    /// Requests sent since the gap last shrank.
    unanswered: usize,
    acted_at: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Repair {
    open: BTreeMap<Token, Request>,
    /// For each requester, the start of its interval and the responses in it.
    answered: BTreeMap<Token, (u64, u32)>,
    seed: u64,
}

impl Repair {
    /// Call this before the first [`Self::poll`].
    pub(crate) fn reseed(&mut self, seed: u64) {
        self.seed = (self.seed ^ seed) | 1;
    }

    /// When the next request is due.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.open.values().map(|request| request.due).min()
    }

    /// Call this whenever a gap may have opened, closed or aged. Returns the held messages that were skipped.
    pub(crate) fn poll<P: Payload>(
        &mut self,
        now: u64,
        settings: &Settings,
        log: &P::Log,
        facts: &Facts,
        queue: &mut Queue<P>,
        mut emit: impl FnMut(Effect),
    ) -> Vec<Envelope<P>> {
        let mut skipped = Vec::new();
        let mut hints = std::mem::take(&mut queue.hints);
        hints.retain(|_, hint| {
            now.saturating_sub(hint.received_at) < settings.gap_ttl_ms
                && !queue.is_met(log, hint.about, hint.tick)
        });
        queue.hints = hints;
        let gaps = find(log, queue);
        self.open.retain(|token, _| gaps.contains_key(token));
        for (token, gap) in &gaps {
            let delay = 1 + xorshift(&mut self.seed) % settings.ask_delay_ms.max(1);
            let fresh = |round| Request {
                incarnation: gap.incarnation,
                first: gap.first,
                since: now,
                due: now.saturating_add(delay),
                round,
                unanswered: 0,
                acted_at: None,
            };
            let request = match self.open.remove(token) {
                Some(q) if (q.incarnation, q.first) == (gap.incarnation, gap.first) => q,
                // The gap shrank, so the same peer is asked for the rest.
                Some(q) => fresh(q.round.saturating_sub(1)),
                None => fresh(0),
            };
            let request = self.open.entry(*token).or_insert(request);
            if request.due <= now {
                request.due = now + settings.ask_again_ms.max(1);
                let asked = ask(gap, request, log, facts, queue);
                asked.into_iter().for_each(&mut emit);
            }
            let age = now.saturating_sub(request.since);
            let idle = request.acted_at.map(|at| now.saturating_sub(at));
            let rested = idle.is_none_or(|idle| idle >= settings.ask_again_ms * 5);
            if gap.waiting.is_empty() && gap.evidence != Evidence::OwnFrame || !rested {
                continue;
            }
            let closing = close(gap, log, queue).filter(|_| facts.is_leading);
            if let Some(effect) = closing.filter(|_| age >= settings.gap_ttl_ms) {
                request.acted_at = Some(now);
                emit(effect);
            } else if age >= settings.gap_ttl_ms.saturating_mul(SKIP_AFTER) {
                request.acted_at = Some(now);
                skipped.append(&mut skip(gap, queue));
            }
        }
        skipped
    }

    /// Responds to CAUSAL_ASK with the frames that this node has, to the requester only.
    pub(crate) fn respond<P: Payload>(
        &mut self,
        now: u64,
        settings: &Settings,
        queue: &mut Queue<P>,
        to: Token,
        range: CausalRange,
    ) -> Result<Option<Effect>, Refusal> {
        let CausalRange {
            author,
            incarnation,
            first,
            last,
        } = range;
        let len = last.checked_sub(first);
        let sane = first > 0 && last <= SEQUENCE_MAX && author != to;
        let most = settings.kept_per_author_max.max(ANSWER_FRAMES_MAX) as u64;
        if !sane || len.is_none_or(|len| len >= most) {
            return Err(Refusal::Range {
                author,
                first,
                last,
            });
        }
        let (since, count) = self.answered.entry(to).or_insert((now, 0));
        if now.saturating_sub(*since) >= settings.ask_again_ms {
            (*since, *count) = (now, 0);
        }
        if *count >= ANSWERS_MAX {
            return Ok(None);
        }
        *count += 1;
        let mut frames = queue.frames(author, incarnation, first..=last, ANSWER_FRAMES_MAX);
        if frames.is_empty() && author == queue.me {
            let base = queue.own_base(incarnation).filter(|base| last < *base);
            return Ok(base.map(|first| Effect::Base {
                to,
                incarnation,
                first,
            }));
        }
        if frames.is_empty() {
            frames.extend(queue.newest_frame(author, incarnation, last));
        }
        if frames.is_empty() {
            return Ok(None);
        }
        queue.stats.relayed += frames.len() as u64;
        Ok(Some(Effect::Relay { to, frames }))
    }
}

/// The next 53 bits of xorshift64*.
fn xorshift(state: &mut u64) -> u64 {
    *state ^= *state >> 12;
    *state ^= *state << 25;
    *state ^= *state >> 27;
    state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 11
}

fn ask<P: Payload>(
    gap: &Gap,
    request: &mut Request,
    log: &P::Log,
    facts: &Facts,
    queue: &mut Queue<P>,
) -> Option<Effect> {
    let token = gap.author;
    let wanted = Tick {
        incarnation: gap.incarnation,
        sequence: gap.first,
    };
    let hints = queue.hints.iter();
    let hints = hints.filter(|(_, hint)| hint.about == token);
    let authors = queue.authors.iter();
    let holders = authors.filter(|(_, author)| author.clock.tick(token) >= wanted);
    let mut peers: Vec<Token> = vec![token];
    let others = facts
        .leader
        .into_iter()
        .chain(gap.waiting.iter().copied())
        .chain(hints.map(|(by, _)| *by))
        .chain(holders.map(|(token, _)| *token))
        // A member that has sent nothing may have the messages too.
        .chain(log.tokens());
    for other in others {
        if other != queue.me && !peers.contains(&other) {
            peers.push(other);
        }
    }
    // The gap is longer than the queue, and no peer has supplied its start.
    let is_long = gap.last.saturating_sub(gap.first) >= queue.held_max as u64;
    if is_long && request.unanswered >= peers.len() {
        request.unanswered = 0;
        return Some(Effect::AskClocks);
    }
    request.unanswered += 1;
    let to = *peers.get(request.round as usize % peers.len())?;
    request.round = request.round.wrapping_add(1);
    queue.stats.asked += 1;
    // The frames must fit in the queue if they arrive out of order.
    let most = queue.held_max.clamp(1, ANSWER_FRAMES_MAX) as u64;
    let range = CausalRange {
        author: token,
        incarnation: gap.incarnation,
        first: gap.first,
        last: gap.last.min(gap.first.saturating_add(most - 1)),
    };
    Some(Effect::Ask { to, range })
}
