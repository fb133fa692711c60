//! How many signatures others may make us verify in a second; each takes a tenth of a millisecond. Whoever was heard from an address has a budget of his own there.
//! Everybody else has one for each address and port, so that nobody spends what is his neighbour's.
//!
//! Trades are counted apart from the rest: a busy member says its offers to those that are switched off again and again, and must be heard beating all the same.
//!
//! Frames over links have budgets of their own kind (`courier`): there nobody can name another sender than himself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use synod_wire::Token;

/// Checks a second for one address and port from which the author was not heard lately.
pub(super) const STRANGER_PER_S: u32 = 200;
/// For all of those together: ports, and addresses that are forged, cost their sender nothing.
pub(super) const STRANGERS_PER_S: u32 = 1_000;
/// For a member, from where it was heard.
pub(super) const MEMBER_PER_S: u32 = 2_000;
/// So long a frame that verified tells where its author is.
const HEARD_MS: u64 = 60_000;
/// Where one member was heard, the newest first: it may have moved, or somebody on the path said its words before it.
const PLACES_MAX: usize = 2;

/// What a frame is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Trade,
    Rest,
    /// In our own name, of the process that we replaced. Nobody follows its numbers, so whoever has recorded it can say it for ever.
    Former,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Payer {
    Member(Token, SocketAddr),
    /// At the other end of a link.
    Link(Token),
    Stranger(SocketAddr),
    Strangers,
}

/// Told the time, in milliseconds.
#[derive(Default)]
pub(crate) struct Budgets {
    /// Which second `spent` is about.
    second: u64,
    spent: BTreeMap<(Payer, Topic), u32>,
    heard: BTreeMap<Token, Vec<(SocketAddr, u64)>>,
}

impl Budgets {
    /// Upon a frame that verified and was news: its author is there.
    pub(super) fn heard(&mut self, now: u64, author: Token, from: SocketAddr) {
        let places = self.heard.entry(author).or_default();
        places.retain(|(place, _)| *place != from);
        places.truncate(PLACES_MAX - 1);
        places.insert(0, (from, now));
    }

    /// May a frame in this name, from here, cost one more check?
    pub(super) fn spend(
        &mut self,
        now: u64,
        author: Token,
        from: SocketAddr,
        topic: Topic,
    ) -> bool {
        self.turn_to(now);
        let mut places = self.heard.get(&author).into_iter().flatten();
        if places.any(|(place, at)| *place == from && now.saturating_sub(*at) < HEARD_MS) {
            return self.take(Payer::Member(author, from), topic, MEMBER_PER_S);
        }
        // while there is nothing left for all no place is remembered; who has spent his own takes nothing from the others
        let all = self.spent.get(&(Payer::Strangers, topic));
        all.is_none_or(|spent| *spent < STRANGERS_PER_S)
            && self.take(Payer::Stranger(from), topic, STRANGER_PER_S)
            && self.take(Payer::Strangers, topic, STRANGERS_PER_S)
    }

    /// The same for a frame that came over a link: this member pays, at most so much a second, also for what it hands on of others.
    pub(crate) fn spend_by_link(&mut self, now: u64, peer: Token, topic: Topic, most: u32) -> bool {
        self.turn_to(now);
        self.take(Payer::Link(peer), topic, most)
    }

    fn turn_to(&mut self, now: u64) {
        // several threads ask, and one may have read the clock before the other
        if now / 1_000 > self.second {
            self.second = now / 1_000;
            self.spent.clear();
        }
    }

    fn take(&mut self, payer: Payer, topic: Topic, most: u32) -> bool {
        let spent = self.spent.entry((payer, topic)).or_default();
        let left = *spent < most;
        *spent += u32::from(left);
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Token = Token(1);
    const OTHER: Token = Token(2);

    /// A port of one machine.
    fn port(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    /// How many of so many checks are made.
    fn made(
        budgets: &mut Budgets,
        now: u64,
        author: Token,
        from: SocketAddr,
        topic: Topic,
        wanted: u32,
    ) -> u32 {
        (0..wanted)
            .map(|_| u32::from(budgets.spend(now, author, from, topic)))
            .sum()
    }

    #[test]
    fn a_stranger_has_so_many_checks_a_second_and_neither_trades_nor_neighbours_take_them() {
        let mut all = Budgets::default();
        assert_eq!(
            made(&mut all, 999, BUSY, port(1), Topic::Trade, 500),
            STRANGER_PER_S
        );
        assert_eq!(
            made(&mut all, 999, BUSY, port(1), Topic::Rest, 500),
            STRANGER_PER_S
        );
        assert_eq!(
            made(&mut all, 999, BUSY, port(2), Topic::Rest, 500),
            STRANGER_PER_S
        );
        // another name is no other purse
        assert!(!all.spend(999, OTHER, port(1), Topic::Rest));
        assert!(all.spend(1_000, BUSY, port(1), Topic::Rest));
        assert!(
            all.spend(999, BUSY, port(1), Topic::Rest),
            "a clock that was read before"
        );
        assert_eq!(
            made(&mut all, 1_999, BUSY, port(1), Topic::Rest, 500),
            STRANGER_PER_S - 2
        );
    }

    #[test]
    fn strangers_at_any_number_of_ports_spend_little_and_nothing_of_a_member_that_was_heard() {
        let mut all = Budgets::default();
        all.heard(0, BUSY, port(1));
        let flood = (2..u16::MAX).map(|at| made(&mut all, 10, BUSY, port(at), Topic::Rest, 2));
        assert_eq!(flood.sum::<u32>(), STRANGERS_PER_S);
        assert!(
            all.spent.len() <= STRANGERS_PER_S as usize + 1,
            "{}",
            all.spent.len()
        );
        assert!(!all.spend(10, OTHER, port(1), Topic::Rest), "not heard yet");
        assert_eq!(
            made(&mut all, 10, BUSY, port(1), Topic::Rest, 5_000),
            MEMBER_PER_S
        );
    }

    #[test]
    fn a_busy_member_that_repeats_its_offers_to_others_that_are_off_is_heard_beating() {
        let mut all = Budgets::default();
        for from in [port(1), port(2)] {
            made(&mut all, 0, BUSY, from, Topic::Trade, 10_000);
            assert!(all.spend(0, BUSY, from, Topic::Rest));
            all.heard(0, BUSY, from);
            // 512 offers, three times a second
            assert_eq!(made(&mut all, 0, BUSY, from, Topic::Trade, 1_536), 1_536);
        }
    }

    #[test]
    fn a_member_is_known_where_it_was_heard_last_and_the_time_before_and_not_for_ever() {
        let mut all = Budgets::default();
        let known = |all: &mut Budgets, now: u64, from| {
            made(all, now, BUSY, from, Topic::Rest, 500) > STRANGER_PER_S
        };
        for (now, from) in [(0, port(1)), (1, port(2)), (2, port(2)), (3, port(3))] {
            all.heard(now, BUSY, from);
        }
        let found = [1, 2, 3].map(|at| known(&mut all, 5, port(at)));
        assert_eq!(found, [false, true, true]);
        assert!(known(&mut all, 2 + HEARD_MS - 1, port(2)));
        assert!(!known(&mut all, 1_003 + HEARD_MS, port(3)));
    }
}
