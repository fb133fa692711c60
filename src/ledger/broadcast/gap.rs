//! Finds the missing messages, and decides what happens if no member supplies them.

use super::queue::{Envelope, Hint, Queue};
use super::{Membership, Payload};
use crate::Effect;
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{Incarnation, Tick, Token};

/// A run of messages that keeps others from being delivered.
pub(super) struct Gap {
    pub author: Token,
    pub incarnation: Incarnation,
    pub first: u64,
    pub last: u64,
    pub evidence: Evidence,
    /// Whose messages wait for it.
    pub waiting: BTreeSet<Token>,
}

/// The evidence that the messages exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// A frame of the author's own has a number at or beyond the first one.
    OwnFrame,
    /// They, or their author's next message, are held and wait for others. No member is at fault yet.
    Blocked,
    /// Only other members' clocks name them.
    Claimed,
}

/// Every gap that keeps a message back, or may do so; at most one per author.
pub(super) fn find<P: Payload>(log: &P::Log, queue: &Queue<P>) -> BTreeMap<Token, Gap> {
    let mut gaps: BTreeMap<Token, Gap> = BTreeMap::new();
    for (token, author) in &queue.authors {
        let incarnation = author.incarnation;
        let last = match author.held.first_key_value() {
            Some((held, _)) => held.saturating_sub(1),
            None => author.seen,
        };
        let first = queue.delivered(*token, incarnation) + 1;
        if last >= first && !log.has_ended(*token, incarnation) {
            let gap = Gap {
                author: *token,
                incarnation,
                first,
                last,
                evidence: Evidence::OwnFrame,
                waiting: BTreeSet::new(),
            };
            gaps.insert(*token, gap);
        }
    }
    for (token, claims) in claims(log, queue) {
        match gaps.get_mut(&token) {
            Some(gap) => gap.waiting.extend(claims.into_keys()),
            None => gaps.extend(claimed(token, &claims, queue).map(|gap| (token, gap))),
        }
    }
    // Hints come last, because their extent cannot be trusted.
    for Hint { about, tick, .. } in queue.hints.values() {
        gaps.entry(*about).or_insert_with(|| Gap {
            author: *about,
            incarnation: tick.incarnation,
            first: queue.delivered(*about, tick.incarnation) + 1,
            last: tick.sequence,
            evidence: Evidence::Claimed,
            waiting: BTreeSet::new(),
        });
    }
    gaps
}

/// The unmet dependencies on one author, by the member whose held message claims to have delivered them.
type Claims = BTreeMap<Token, Tick>;

fn claims<P: Payload>(log: &P::Log, queue: &Queue<P>) -> BTreeMap<Token, Claims> {
    let mut claims = BTreeMap::<Token, Claims>::new();
    for (from, author) in &queue.authors {
        let next = queue.delivered(*from, author.incarnation) + 1;
        let closed = log.closed(*from, author.incarnation);
        // This message is about to be dropped, so it claims nothing.
        if closed.is_some_and(|last| next > last) {
            continue;
        }
        for (token, tick) in queue.unmet(log, *from) {
            claims.entry(token).or_default().insert(*from, tick);
        }
    }
    claims
}

/// The gap that only other members' clocks show. If all its messages are held, they wait for something else. That may
/// be a cycle, in which case the claimants can supply a different message with the same number.
fn claimed<P: Payload>(token: Token, claims: &Claims, queue: &Queue<P>) -> Option<Gap> {
    let incarnation = claims.values().map(|tick| tick.incarnation).max()?;
    let same = claims.iter().filter(|(_, t)| t.incarnation == incarnation);
    let delivered = queue.delivered(token, incarnation);
    let received = queue.received(token, incarnation);
    let beyond = |bound| {
        let claims = same.clone().filter(move |(_, t)| t.sequence > bound);
        claims.map(|(from, _)| *from).collect::<BTreeSet<Token>>()
    };
    // If the next message is held, the numbers that the author has shown need no claim.
    let bound = if received > delivered {
        received.max(queue.seen(token, incarnation))
    } else {
        received
    };
    let (evidence, waiting) = match beyond(bound) {
        none if none.is_empty() => (Evidence::Blocked, beyond(delivered)),
        some => (Evidence::Claimed, some),
    };
    let last = same.clone().map(|(_, tick)| tick.sequence).max()?;
    let first = 1 + if last > received { received } else { delivered };
    Some(Gap {
        author: token,
        incarnation,
        first,
        last,
        evidence,
        waiting,
    })
}

/// Closes a session at its last delivered message. `None` if no member is to blame, or all suspects are closed.
///
/// A member that equivocated comes first. Next is the author, if its own frame or two members' clocks prove that the
/// message exists. A sole claimant comes before the author, so that one lying member cannot silence another.
pub(super) fn close<P: Payload>(gap: &Gap, log: &P::Log, queue: &Queue<P>) -> Option<Effect> {
    let author = (gap.author, gap.incarnation);
    let incarnation = |claimant: &Token| queue.authors.get(claimant).map(|a| a.incarnation);
    let claimants = gap.waiting.iter();
    let claimants = claimants.filter_map(|claimant| Some((*claimant, incarnation(claimant)?)));
    let claimants: Vec<_> = claimants.collect();
    let equivocators = claimants.iter().filter(|it| equivocated(it, queue));
    let own = Some(author).filter(|author| equivocated(author, queue));
    let mut ends: Vec<(Token, Incarnation)> = own.into_iter().collect();
    match (gap.evidence, claimants.as_slice()) {
        (Evidence::OwnFrame, _) => ends.push(author),
        (Evidence::Blocked, _) => ends.extend(equivocators),
        (Evidence::Claimed, [claimant]) => ends.extend([*claimant, author]),
        (Evidence::Claimed, _) => {
            ends.extend(equivocators);
            ends.push(author);
        }
    }
    let ends = ends.into_iter();
    let (token, incarnation) = { ends }.find(|(token, i)| log.closed(*token, *i).is_none())?;
    Some(Effect::Close {
        token,
        incarnation,
        last: queue.delivered(token, incarnation),
    })
}

/// Gives up on a gap that the log has not closed. Messages that the author's own frames prove are skipped. Mere claims
/// would corrupt this node's clock, so the claimants' messages are dropped instead.
pub(super) fn skip<P: Payload>(gap: &Gap, queue: &mut Queue<P>) -> Vec<Envelope<P>> {
    let (token, incarnation) = (gap.author, gap.incarnation);
    let sequence = match gap.evidence {
        Evidence::OwnFrame => gap.last,
        Evidence::Blocked | Evidence::Claimed => queue.received(token, incarnation).min(gap.last),
    };
    let has_equivocated = equivocated(&(token, incarnation), queue);
    match gap.evidence {
        Evidence::Claimed => gap.waiting.iter().for_each(|from| queue.forget(*from)),
        Evidence::Blocked if !has_equivocated => {}
        Evidence::OwnFrame | Evidence::Blocked => {
            queue.stats.skipped += 1;
            return queue.skip_to(token, incarnation, sequence);
        }
    }
    Vec::new()
}

fn equivocated<P: Payload>((token, incarnation): &(Token, Incarnation), queue: &Queue<P>) -> bool {
    let author = queue.author(*token, *incarnation);
    author.is_some_and(|author| author.equivocated)
}
