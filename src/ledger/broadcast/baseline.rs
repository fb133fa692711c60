//! The clock from which a joining node starts. A false one would make its messages depend on some that never existed,
//! and no member would deliver them. So an entry needs two members' reports, or the leader's if no other responds.

use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{Clock, Tick, Token};

/// The others are asked again after this.
const RETRY_MS: u64 = 300;
/// After this, the leader's clock counts without confirmation.
const TIMEOUT_MS: u64 = 2_000;

/// The clocks in the responses to JOIN. They go stale, so each new round starts with an empty value.
#[derive(Default)]
pub struct Hearsay {
    clocks: BTreeMap<Token, Clock>,
    /// The leader, and when it first responded.
    leader: Option<(Token, u64)>,
    ask_at: u64,
    /// A response has arrived since the last baseline.
    changed: bool,
}

/// The result of [`Hearsay::look`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing, for now.
    Nothing,
    /// One response is not enough. Ask all members except these again.
    TooFew(BTreeSet<Token>),
    /// Skip the messages up to this clock.
    Baseline(Clock),
}

impl Hearsay {
    /// Records the leader's response.
    pub fn receive_from_leader(&mut self, now: u64, leader: Token, clock: Clock) {
        let since = self.leader.map_or(now, |(_, since)| since);
        self.leader = Some((leader, since));
        self.hear(leader, clock);
    }

    /// Records a member's response, which replaces its earlier one.
    pub fn hear(&mut self, from: Token, clock: Clock) {
        self.clocks.insert(from, clock);
        self.changed = true;
    }

    /// Whether the leader's clock awaits confirmation. Until then this node's own clock is too low to report.
    pub fn is_open(&self) -> bool {
        self.leader.is_some() && self.changed
    }

    /// When [`Self::look`] is due again.
    pub fn deadline(&self) -> Option<u64> {
        let (_, since) = self.leader.filter(|_| self.changed)?;
        Some(self.ask_at.min(since + TIMEOUT_MS))
    }

    /// Evaluates the responses. `others` is the number of members besides this node.
    pub fn look(&mut self, now: u64, others: usize) -> Heard {
        let Some((leader, since)) = self.leader.filter(|_| self.changed) else {
            return Heard::Nothing;
        };
        let alone = others < 2 || now.saturating_sub(since) >= TIMEOUT_MS;
        if self.clocks.len() > 1 || alone {
            self.changed = false;
            return Heard::Baseline(self.corroborated(leader));
        }
        if now < self.ask_at {
            return Heard::Nothing;
        }
        self.ask_at = now + RETRY_MS;
        Heard::TooFew(self.clocks.keys().copied().collect())
    }

    /// For each author, the highest number that two members report.
    fn corroborated(&self, leader: Token) -> Clock {
        if self.clocks.len() < 2 {
            return self.clocks.get(&leader).cloned().unwrap_or_default();
        }
        let named = self.clocks.values().flat_map(Clock::iter);
        let named: BTreeSet<Token> = named.map(|(token, _)| token).collect();
        let mut clock = Clock::default();
        for token in named {
            let ticks = self.clocks.values().map(|clock| clock.tick(token));
            let mut ticks: Vec<Tick> = ticks.collect();
            ticks.sort_unstable();
            if let Some(second) = ticks.iter().nth_back(1) {
                // This sets no entry if only one member names the author.
                clock.set(token, *second);
            }
        }
        clock
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Incarnation;

    const ONE: Token = Token(1);
    const TWO: Token = Token(2);
    const THREE: Token = Token(3);

    fn clock(entries: &[(Token, u64)]) -> Clock {
        let mut clock = Clock::default();
        for (token, sequence) in entries {
            let (incarnation, sequence) = (Incarnation(1), *sequence);
            let tick = Tick {
                incarnation,
                sequence,
            };
            assert!(clock.set(*token, tick));
        }
        clock
    }

    #[test]
    fn a_lying_leader_cannot_inflate_a_joiners_clock() {
        let mut hearsay = Hearsay::default();
        hearsay.receive_from_leader(0, THREE, clock(&[(ONE, 7), (TWO, 1_500), (Token(9), 1)]));
        hearsay.hear(TWO, clock(&[(ONE, 6), (TWO, 5)]));
        let corroborated = Heard::Baseline(clock(&[(ONE, 6), (TWO, 5)]));
        assert_eq!(hearsay.look(1, 3), corroborated);
        assert_eq!(hearsay.look(2, 3), Heard::Nothing, "once");
        // No other single member can inflate the clock, and one that lags does not lower it.
        hearsay.hear(ONE, clock(&[(ONE, 1 << 40), (TWO, 4)]));
        let corroborated = Heard::Baseline(clock(&[(ONE, 7), (TWO, 5)]));
        assert_eq!(hearsay.look(3, 3), corroborated);
    }

    /// Otherwise two nodes that return together would confirm each other's empty clocks.
    #[test]
    fn a_baseline_stays_open_until_a_second_member_confirms_it() {
        let mut hearsay = Hearsay::default();
        assert!(!hearsay.is_open(), "it never had to ask");
        hearsay.receive_from_leader(0, THREE, clock(&[(ONE, 7)]));
        assert_eq!(hearsay.look(0, 3), Heard::TooFew(BTreeSet::from([THREE])));
        assert!(hearsay.is_open());
        hearsay.hear(TWO, clock(&[(ONE, 7)]));
        assert_eq!(hearsay.look(1, 3), Heard::Baseline(clock(&[(ONE, 7)])));
        assert!(!hearsay.is_open());
    }

    #[test]
    fn the_others_are_asked_again_before_the_leaders_clock_alone_counts() {
        let (mut hearsay, clocks) = (Hearsay::default(), clock(&[(ONE, 7)]));
        hearsay.hear(TWO, clocks.clone());
        assert_eq!(hearsay.look(0, 2), Heard::Nothing, "it does not lead");
        let mut hearsay = Hearsay::default();
        hearsay.receive_from_leader(10, THREE, clocks.clone());
        let asked = (10..10 + TIMEOUT_MS).filter(|now| match hearsay.look(*now, 2) {
            Heard::TooFew(spoken) => spoken == BTreeSet::from([THREE]),
            Heard::Nothing => false,
            Heard::Baseline(_) => panic!("{now}: nobody bears it out"),
        });
        assert_eq!(asked.count() as u64, TIMEOUT_MS.div_ceil(RETRY_MS));
        let word = Heard::Baseline(clocks.clone());
        assert_eq!(hearsay.look(10 + TIMEOUT_MS, 2), word);
        let mut hearsay = Hearsay::default();
        hearsay.receive_from_leader(10, THREE, clocks);
        assert_eq!(hearsay.look(10, 1), word, "there is nobody else");
    }
}
