//! How far trades had got when we joined. Whoever leads says so, and may lie: then our own messages would depend on some that nobody ever said, and
//! nobody would take them. So each number counts as far as two members say it; the leader's word alone does only where nobody else has one.

use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{Clock, Tick, Token};

/// The others are asked again after this.
const AGAIN_MS: u64 = 300;
/// Whoever has not answered after this has nothing to say.
const ALONE_MS: u64 = 2_000;

/// Answers to our JOIN. Whoever asks anew later begins with an empty one: what was said once is old.
#[derive(Default)]
pub struct Hearsay {
    said: BTreeMap<Token, Clock>,
    /// Who of them leads, and when it said so first.
    led: Option<(Token, u64)>,
    ask_at: u64,
    /// Something was said since we looked.
    news: bool,
}

/// What follows from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing, for now.
    Nothing,
    /// Ask all but these once more: one word is too little.
    TooFew(BTreeSet<Token>),
    /// So much is history.
    Baseline(Clock),
}

impl Hearsay {
    /// The leader in office has answered.
    pub fn hear_leader(&mut self, now: u64, leader: Token, clock: Clock) {
        let since = self.led.map_or(now, |(_, since)| since);
        self.led = Some((leader, since));
        self.hear(leader, clock);
    }

    /// A member has answered; its newest word counts.
    pub fn hear(&mut self, from: Token, clock: Clock) {
        self.said.insert(from, clock);
        self.news = true;
    }

    /// The leader has spoken, and somebody else has still to bear it out: our own clock says too little yet.
    pub fn is_open(&self) -> bool {
        self.led.is_some() && self.news
    }

    /// When [`Self::look`] is due again.
    pub fn deadline(&self) -> Option<u64> {
        let (_, since) = self.led.filter(|_| self.news)?;
        Some(self.ask_at.min(since + ALONE_MS))
    }

    /// Upon time. `others`: how many members there are but us.
    pub fn look(&mut self, now: u64, others: usize) -> Heard {
        let Some((leader, since)) = self.led.filter(|_| self.news) else {
            return Heard::Nothing;
        };
        let alone = others < 2 || now.saturating_sub(since) >= ALONE_MS;
        if self.said.len() > 1 || alone {
            self.news = false;
            return Heard::Baseline(self.borne_out(leader));
        }
        if now < self.ask_at {
            return Heard::Nothing;
        }
        self.ask_at = now + AGAIN_MS;
        Heard::TooFew(self.said.keys().copied().collect())
    }

    /// Of each member the highest number that two name.
    fn borne_out(&self, leader: Token) -> Clock {
        if self.said.len() < 2 {
            return self.said.get(&leader).cloned().unwrap_or_default();
        }
        let named = self.said.values().flat_map(Clock::iter);
        let named: BTreeSet<Token> = named.map(|(token, _)| token).collect();
        let mut clock = Clock::default();
        for token in named {
            let ticks = self.said.values().map(|clock| clock.tick(token));
            let mut ticks: Vec<Tick> = ticks.collect();
            ticks.sort_unstable();
            if let Some(second) = ticks.iter().nth_back(1) {
                // none is set where only one names this member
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
    fn a_leader_that_lies_puts_no_number_into_a_joiners_clock() {
        let mut hearsay = Hearsay::default();
        hearsay.hear_leader(0, THREE, clock(&[(ONE, 7), (TWO, 1_500), (Token(9), 1)]));
        hearsay.hear(TWO, clock(&[(ONE, 6), (TWO, 5)]));
        let borne_out = Heard::Baseline(clock(&[(ONE, 6), (TWO, 5)]));
        assert_eq!(hearsay.look(1, 3), borne_out);
        assert_eq!(hearsay.look(2, 3), Heard::Nothing, "once");
        // nor does any other single one, and whoever lags keeps nobody back
        hearsay.hear(ONE, clock(&[(ONE, 1 << 40), (TWO, 4)]));
        let borne_out = Heard::Baseline(clock(&[(ONE, 7), (TWO, 5)]));
        assert_eq!(hearsay.look(3, 3), borne_out);
    }

    /// Two that come back in one moment would tell each other that nobody ever traded.
    #[test]
    fn whoever_waits_for_a_second_word_has_none_for_others() {
        let mut hearsay = Hearsay::default();
        assert!(!hearsay.is_open(), "it never had to ask");
        hearsay.hear_leader(0, THREE, clock(&[(ONE, 7)]));
        assert_eq!(hearsay.look(0, 3), Heard::TooFew(BTreeSet::from([THREE])));
        assert!(hearsay.is_open());
        hearsay.hear(TWO, clock(&[(ONE, 7)]));
        assert_eq!(hearsay.look(1, 3), Heard::Baseline(clock(&[(ONE, 7)])));
        assert!(!hearsay.is_open());
    }

    #[test]
    fn the_others_are_asked_again_before_the_leaders_word_alone_counts() {
        let (mut hearsay, said) = (Hearsay::default(), clock(&[(ONE, 7)]));
        hearsay.hear(TWO, said.clone());
        assert_eq!(hearsay.look(0, 2), Heard::Nothing, "it does not lead");
        let mut hearsay = Hearsay::default();
        hearsay.hear_leader(10, THREE, said.clone());
        let asked = (10..10 + ALONE_MS).filter(|now| match hearsay.look(*now, 2) {
            Heard::TooFew(spoken) => spoken == BTreeSet::from([THREE]),
            Heard::Nothing => false,
            Heard::Baseline(_) => panic!("{now}: nobody bears it out"),
        });
        assert_eq!(asked.count() as u64, ALONE_MS.div_ceil(AGAIN_MS));
        let word = Heard::Baseline(said.clone());
        assert_eq!(hearsay.look(10 + ALONE_MS, 2), word);
        let mut hearsay = Hearsay::default();
        hearsay.hear_leader(10, THREE, said);
        assert_eq!(hearsay.look(10, 1), word, "there is nobody else");
    }
}
