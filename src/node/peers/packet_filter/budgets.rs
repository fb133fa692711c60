//! Rate limits on the work that frames cause. The unit is one signature verification, which takes about 50 µs.
//!
//! A member has its own budget at an address where it was recently verified, and another on its links. Any other source
//! address has a small budget within a shared one. Trades are counted separately, so that a member that retransmits
//! many offers does not lose its heartbeats.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use synod_wire::Token;
use synod_wire::batch::is_batch;

/// Verifications a second for an address and port where the sender was not recently verified.
pub(super) const UNAUTHENTICATED_CLIENT_PER_S: u32 = 200;
/// For all such sources together, because ports and forged addresses are free.
pub(super) const UNAUTHENTICATED_PER_S: u32 = 1_000;
/// For a member at a known address.
pub(super) const MEMBER_PER_S: u32 = 2_000;
/// For the trades on one member's links, and for those of all known addresses together. One thread verifies the
/// latter and reads the heartbeats too, and anybody can replay a trade from a forged address.
pub(crate) const TRADES_PER_S: u32 = 8_000;
/// What each known address may spend on trades before it draws on that shared budget.
pub(super) const OWN_TRADES_PER_S: u32 = 250;
/// Decoding and hashing this many bytes of a batch takes as long as one verification.
const BYTES_PER_VERIFICATION: usize = 512;
/// How long a verified frame makes its source address known.
const ADDRESS_TTL_MS: u64 = 60_000;
/// Known addresses for each member. It may have moved, or a replay from elsewhere may have arrived first.
const ADDRESSES_MAX: usize = 2;

/// The class of a frame. Each class has its own budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Trade,
    Other,
    /// From this token's previous session. It has no replay window, so a recording can be replayed for ever.
    Former,
}

impl Topic {
    /// The cost of a frame of this class, from its header and length alone.
    pub(crate) fn cost(self, frame: &[u8]) -> u32 {
        match self {
            Self::Trade if is_batch(frame) => {
                u32::try_from(1 + frame.len() / BYTES_PER_VERIFICATION).unwrap_or(u32::MAX)
            }
            // The frame and its offer or answer are signed separately.
            Self::Trade => 2,
            Self::Other | Self::Former => 1,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Payer {
    Member(Token, SocketAddr),
    Members,
    Link(Token),
    Stranger(SocketAddr),
    Strangers,
}

/// Has no clock: callers pass the time in milliseconds.
#[derive(Default)]
pub(crate) struct Budgets {
    /// The second that `spent` counts.
    second: u64,
    spent: BTreeMap<(Payer, Topic), u32>,
    heard: BTreeMap<Token, Vec<(SocketAddr, u64)>>,
}

impl Budgets {
    /// Records the source of a new, verified frame.
    pub(super) fn heard(&mut self, now: u64, author: Token, from: SocketAddr) {
        let addresses = self.heard.entry(author).or_default();
        addresses.retain(|(address, _)| *address != from);
        addresses.truncate(ADDRESSES_MAX - 1);
        addresses.insert(0, (from, now));
    }

    /// Takes `cost` from the budget of this sender and address, if that much is left.
    pub(super) fn spend(
        &mut self,
        now: u64,
        author: Token,
        from: SocketAddr,
        topic: Topic,
        cost: u32,
    ) -> bool {
        self.advance(now);
        let mut addresses = self.heard.get(&author).into_iter().flatten();
        if addresses
            .any(|(address, at)| *address == from && now.saturating_sub(*at) < ADDRESS_TTL_MS)
        {
            let member = Payer::Member(author, from);
            return match topic {
                Topic::Trade => {
                    self.take(member, topic, cost, OWN_TRADES_PER_S)
                        || self.take(Payer::Members, topic, cost, TRADES_PER_S)
                }
                Topic::Other | Topic::Former => self.take(member, topic, cost, MEMBER_PER_S),
            };
        }
        // The order bounds the map, and keeps a source that is over its own limit from draining the shared budget.
        let all = self.spent.get(&(Payer::Strangers, topic));
        all.is_none_or(|spent| spent.saturating_add(cost) <= UNAUTHENTICATED_PER_S)
            && self.take(
                Payer::Stranger(from),
                topic,
                cost,
                UNAUTHENTICATED_CLIENT_PER_S,
            )
            && self.take(Payer::Strangers, topic, cost, UNAUTHENTICATED_PER_S)
    }

    /// Like [`Self::spend`] for a link. The peer also pays for the frames that it relays.
    pub(crate) fn spend_by_link(
        &mut self,
        now: u64,
        peer: Token,
        topic: Topic,
        cost: u32,
        limit: u32,
    ) -> bool {
        self.advance(now);
        self.take(Payer::Link(peer), topic, cost, limit)
    }

    fn advance(&mut self, now: u64) {
        // Threads read the clock before they take the lock, so `now` can go backwards.
        if now / 1_000 > self.second {
            self.second = now / 1_000;
            self.spent.clear();
        }
    }

    fn take(&mut self, payer: Payer, topic: Topic, cost: u32, limit: u32) -> bool {
        let spent = self.spent.entry((payer, topic)).or_default();
        let left = spent.saturating_add(cost) <= limit;
        *spent += if left { cost } else { 0 };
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
            .map(|_| u32::from(budgets.spend(now, author, from, topic, 1)))
            .sum()
    }

    #[test]
    fn unknown_senders_have_a_budget_per_address_and_topic() {
        let mut all = Budgets::default();
        assert_eq!(
            made(&mut all, 999, BUSY, port(1), Topic::Trade, 500),
            UNAUTHENTICATED_CLIENT_PER_S
        );
        assert_eq!(
            made(&mut all, 999, BUSY, port(1), Topic::Other, 500),
            UNAUTHENTICATED_CLIENT_PER_S
        );
        assert_eq!(
            made(&mut all, 999, BUSY, port(2), Topic::Other, 500),
            UNAUTHENTICATED_CLIENT_PER_S
        );
        // Another name does not get another budget.
        assert!(!all.spend(999, OTHER, port(1), Topic::Other, 1));
        assert!(all.spend(1_000, BUSY, port(1), Topic::Other, 1));
        assert!(
            all.spend(999, BUSY, port(1), Topic::Other, 1),
            "a clock that was read before"
        );
        assert_eq!(
            made(&mut all, 1_999, BUSY, port(1), Topic::Other, 500),
            UNAUTHENTICATED_CLIENT_PER_S - 2
        );
    }

    #[test]
    fn unknown_senders_share_a_budget_that_is_separate_from_members() {
        let mut all = Budgets::default();
        all.heard(0, BUSY, port(1));
        let flood = (2..u16::MAX).map(|at| made(&mut all, 10, BUSY, port(at), Topic::Other, 2));
        assert_eq!(flood.sum::<u32>(), UNAUTHENTICATED_PER_S);
        assert!(
            all.spent.len() <= UNAUTHENTICATED_PER_S as usize + 1,
            "{}",
            all.spent.len()
        );
        assert!(
            !all.spend(10, OTHER, port(1), Topic::Other, 1),
            "not heard yet"
        );
        assert_eq!(
            made(&mut all, 10, BUSY, port(1), Topic::Other, 5_000),
            MEMBER_PER_S
        );
    }

    #[test]
    fn trade_retransmissions_do_not_block_a_members_heartbeats() {
        let mut all = Budgets::default();
        for from in [port(1), port(2)] {
            made(&mut all, 0, BUSY, from, Topic::Trade, 10_000);
            assert!(all.spend(0, BUSY, from, Topic::Other, 1));
            all.heard(0, BUSY, from);
            // 512 offers, three times a second
            assert_eq!(made(&mut all, 0, BUSY, from, Topic::Trade, 1_536), 1_536);
        }
    }

    #[test]
    fn frame_over_budget_is_rejected_without_being_charged() {
        let mut all = Budgets::default();
        all.heard(0, BUSY, port(1));
        let costs = [OWN_TRADES_PER_S, TRADES_PER_S - 2, 3, u32::MAX, 2, 1];
        let allowed = costs.map(|cost| all.spend(0, BUSY, port(1), Topic::Trade, cost));
        assert_eq!(allowed, [true, true, false, false, true, false]);
        all.heard(0, OTHER, port(2));
        let left = made(&mut all, 0, OTHER, port(2), Topic::Trade, TRADES_PER_S);
        assert_eq!(left, OWN_TRADES_PER_S, "members share the rest");
    }

    #[test]
    fn members_last_two_addresses_are_remembered_until_they_expire() {
        let mut all = Budgets::default();
        let known = |all: &mut Budgets, now: u64, from| {
            made(all, now, BUSY, from, Topic::Other, 500) > UNAUTHENTICATED_CLIENT_PER_S
        };
        for (now, from) in [(0, port(1)), (1, port(2)), (2, port(2)), (3, port(3))] {
            all.heard(now, BUSY, from);
        }
        let found = [1, 2, 3].map(|at| known(&mut all, 5, port(at)));
        assert_eq!(found, [false, true, true]);
        assert!(known(&mut all, 2 + ADDRESS_TTL_MS - 1, port(2)));
        assert!(!known(&mut all, 1_003 + ADDRESS_TTL_MS, port(3)));
    }
}
