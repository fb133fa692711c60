//! Whose quote is next. The TDX driver takes one quote at a time, so whoever asks for many delays everybody behind him:
//! strangers could keep a node from renewing its own registration, and a member that was refused could keep the others from
//! going on to admit us.
//!
//! Rule: one quote is under way at a time; upon a free driver the node's own wish goes first, then members that we admit,
//! then the other members, then strangers; but after each turn of a member that we do not admit, one stranger goes before
//! the next of them. Each kind is served in the order in which it came. Each kind has few places of its own, a
//! member at most one of them, and each member and address has to pause between two quotes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_net::quota::client_key;
use synod_wire::Token;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Strangers that wait or are being served; the same number of either kind of members.
pub const STRANGERS_MAX: usize = 4;
/// Between two quotes for one address or member.
pub const INTERVAL_MS: u64 = 1_000;
/// Addresses that are remembered.
const ADDRESSES_MAX: usize = 1_024;

/// Who asks for a quote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// Somebody who may open a file of this node's user: he need not pause, but waits like strangers.
    Owner,
    /// Whoever is at this address.
    Address(IpAddr),
    /// A registered member, whose hello has verified.
    Member {
        /// Which.
        token: Token,
        /// Do we admit it now?
        admitted: bool,
    },
}

/// Whose wish it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Own,
    Admitted,
    Member,
    Stranger,
}

/// The way to the driver.
#[derive(Default)]
pub struct Lane {
    standing: Mutex<Standing>,
    changed: Notify,
    admitted: Arc<Line>,
    members: Arc<Line>,
    strangers: Arc<Line>,
}

/// Why there is no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoPlace {
    /// All of his kind are taken.
    Full {
        /// His kind, for people.
        kind: &'static str,
    },
    /// This member has one.
    HasOne,
}

/// Those of one kind.
struct Line {
    /// Held by the first in the line.
    first: tokio::sync::Mutex<()>,
    places: Arc<Semaphore>,
}

#[derive(Default)]
struct Standing {
    busy: bool,
    /// Wishes that wait.
    waiting: BTreeMap<Rank, usize>,
    /// A member that is not admitted had the last turn of those at the end: a stranger's is next.
    stranger_next: bool,
    /// Members that have a place.
    members: BTreeSet<Token>,
}

/// The driver is ours until this is dropped.
pub struct Turn {
    lane: Arc<Lane>,
    _place: Option<Place>,
}

/// One of the few places.
pub struct Place {
    lane: Arc<Lane>,
    rank: Rank,
    line: Arc<Line>,
    member: Option<Token>,
    _permit: OwnedSemaphorePermit,
}

/// A wish that waits; whoever stops waiting stands in nobody's way.
struct Wish<'a>(&'a Lane, Rank);

impl Default for Line {
    fn default() -> Self {
        Self {
            first: tokio::sync::Mutex::default(),
            places: Arc::new(Semaphore::new(STRANGERS_MAX)),
        }
    }
}

impl Lane {
    /// For the node itself: before all others.
    pub async fn own(self: &Arc<Self>) -> Turn {
        let wish = self.wish(Rank::Own);
        self.until_free(&wish).await;
        drop(wish);
        self.turn(None)
    }

    /// A place among his kind, if he has none yet and one is free.
    pub fn place(self: &Arc<Self>, who: Asker) -> Result<Place, NoPlace> {
        let (rank, line, kind, member) = match who {
            Asker::Owner | Asker::Address(_) => {
                (Rank::Stranger, &self.strangers, "API clients", None)
            }
            Asker::Member { token, admitted } => match admitted {
                true => (Rank::Admitted, &self.admitted, "members", Some(token)),
                false => {
                    let kind = "members that are not admitted";
                    (Rank::Member, &self.members, kind, Some(token))
                }
            },
        };
        let mut standing = self.standing();
        if member.is_some_and(|token| standing.members.contains(&token)) {
            return Err(NoPlace::HasOne);
        }
        let permit = Arc::clone(&line.places).try_acquire_owned();
        let permit = permit.map_err(|_| NoPlace::Full { kind })?;
        standing.members.extend(member);
        Ok(Place {
            lane: Arc::clone(self),
            rank,
            line: Arc::clone(line),
            member,
            _permit: permit,
        })
    }

    /// For whoever has this place: after everybody who goes before him.
    pub async fn guest(self: &Arc<Self>, place: Place) -> Turn {
        let wish = self.wish(place.rank);
        let first = place.line.first.lock().await;
        self.until_free(&wish).await;
        drop((first, wish));
        self.turn(Some(place))
    }

    /// Makes the driver busy as soon as nobody goes before this wish's kind.
    async fn until_free(&self, wish: &Wish<'_>) {
        loop {
            let changed = self.changed.notified();
            let mut changed = std::pin::pin!(changed);
            // before the look: a change right after it must not be missed
            changed.as_mut().enable();
            {
                let mut standing = self.standing();
                if !standing.busy && standing.next() == Some(wish.1) {
                    standing.begin(wish.1);
                    return;
                }
            }
            changed.await;
        }
    }

    fn wish(&self, rank: Rank) -> Wish<'_> {
        *self.standing().waiting.entry(rank).or_default() += 1;
        Wish(self, rank)
    }

    fn turn(self: &Arc<Self>, place: Option<Place>) -> Turn {
        Turn {
            lane: Arc::clone(self),
            _place: place,
        }
    }

    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Standing {
    /// Whose turn it is among those who wait.
    fn next(&self) -> Option<Rank> {
        let waits = |rank: &Rank| self.waiting.get(rank).is_some_and(|waiting| *waiting > 0);
        let order = match self.stranger_next {
            false => [Rank::Own, Rank::Admitted, Rank::Member, Rank::Stranger],
            true => [Rank::Own, Rank::Admitted, Rank::Stranger, Rank::Member],
        };
        order.into_iter().find(waits)
    }

    fn begin(&mut self, rank: Rank) {
        self.busy = true;
        self.stranger_next = match rank {
            Rank::Own | Rank::Admitted => self.stranger_next,
            Rank::Member => true,
            Rank::Stranger => false,
        };
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.lane.standing().busy = false;
        self.lane.changed.notify_waiters();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(token) = self.member {
            self.lane.standing().members.remove(&token);
        }
    }
}

impl Drop for Wish<'_> {
    fn drop(&mut self) {
        let Self(lane, rank) = self;
        if let Some(waiting) = lane.standing().waiting.get_mut(rank) {
            *waiting = waiting.saturating_sub(1);
        }
        lane.changed.notify_waiters();
    }
}

/// When each address and each member had its last quote. Addresses are anybody's: they take no member's place in here.
#[derive(Default)]
pub struct Callers {
    addresses: BTreeMap<IpAddr, u64>,
    members: BTreeMap<Token, u64>,
}

impl Callers {
    /// May he have a quote now? Otherwise the milliseconds until he may. Says nothing about places.
    pub fn ask(&mut self, who: Asker, now_ms: u64) -> Result<(), u64> {
        match who {
            Asker::Owner => Ok(()),
            Asker::Address(from) => ask(&mut self.addresses, client_key(from), now_ms),
            Asker::Member { token, .. } => ask(&mut self.members, token, now_ms),
        }
    }

    /// He has a place.
    pub fn count(&mut self, who: Asker, now_ms: u64) {
        match who {
            Asker::Owner => {}
            Asker::Address(from) => count(&mut self.addresses, client_key(from), now_ms),
            Asker::Member { token, .. } => count(&mut self.members, token, now_ms),
        }
    }
}

fn ask<K: Ord>(known: &mut BTreeMap<K, u64>, who: K, now_ms: u64) -> Result<(), u64> {
    let left = |last: u64| (last.saturating_add(INTERVAL_MS)).saturating_sub(now_ms);
    if known.len() >= ADDRESSES_MAX {
        known.retain(|_, last| left(*last) > 0);
    }
    match known.get(&who).map(|last| left(*last)) {
        Some(wait) if wait > 0 => Err(wait),
        // so many at once: nobody new until the oldest are forgotten
        None if known.len() >= ADDRESSES_MAX => Err(INTERVAL_MS),
        _ => Ok(()),
    }
}

fn count<K: Ord>(known: &mut BTreeMap<K, u64>, who: K, now_ms: u64) {
    if known.len() < ADDRESSES_MAX || known.contains_key(&who) {
        known.insert(who, now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SOON: Duration = Duration::from_secs(5);

    /// Lets every task that can go on do so.
    async fn settle() {
        for _ in 0..50 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn an_own_wish_passes_every_stranger_who_waits() {
        let lane = Arc::new(Lane::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        let under_way = lane.guest(lane.place(Asker::Owner).unwrap()).await;
        let mut tasks = Vec::new();
        for n in 0..3 {
            let (lane, order) = (Arc::clone(&lane), Arc::clone(&order));
            tasks.push(tokio::spawn(async move {
                let turn = lane.guest(lane.place(Asker::Owner).unwrap()).await;
                order.lock().unwrap().push(format!("stranger {n}"));
                drop(turn);
            }));
            settle().await;
        }
        let (own, said) = (Arc::clone(&lane), Arc::clone(&order));
        tasks.push(tokio::spawn(async move {
            let turn = own.own().await;
            said.lock().unwrap().push("own".to_owned());
            drop(turn);
        }));
        settle().await;
        assert!(order.lock().unwrap().is_empty(), "one at a time");
        drop(under_way);
        for task in tasks {
            tokio::time::timeout(SOON, task).await.unwrap().unwrap();
        }
        let order = order.lock().unwrap().clone();
        assert_eq!(order, ["own", "stranger 0", "stranger 1", "stranger 2"]);
    }

    #[tokio::test]
    async fn admitted_members_go_before_others_and_those_before_strangers() {
        let lane = Arc::new(Lane::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        let under_way = lane.own().await;
        let member = |token, admitted| Asker::Member {
            token: Token(token),
            admitted,
        };
        let mut tasks = Vec::new();
        for (who, name) in [
            (Asker::Owner, "stranger"),
            (member(3, false), "refused"),
            (member(4, true), "admitted"),
        ] {
            let place = lane.place(who).unwrap();
            let again = lane.place(who).err();
            let expected = (name != "stranger").then_some(NoPlace::HasOne);
            assert_eq!(again, expected, "one each");
            let (lane, order) = (Arc::clone(&lane), Arc::clone(&order));
            tasks.push(tokio::spawn(async move {
                let turn = lane.guest(place).await;
                order.lock().unwrap().push(name);
                drop(turn);
            }));
            settle().await;
        }
        drop(under_way);
        for task in tasks {
            tokio::time::timeout(SOON, task).await.unwrap().unwrap();
        }
        assert_eq!(*order.lock().unwrap(), ["admitted", "refused", "stranger"]);
        assert!(lane.place(member(3, false)).is_ok(), "after its quote");
    }

    #[tokio::test]
    async fn members_that_are_not_admitted_leave_every_second_turn_to_a_stranger_who_waits() {
        let lane = Arc::new(Lane::default());
        let order = Arc::new(Mutex::new(String::new()));
        let under_way = lane.own().await;
        let mut tasks = tokio::task::JoinSet::new();
        let refused = |token| Asker::Member {
            token: Token(token),
            admitted: false,
        };
        let wishes = (1..=4).map(|token| (refused(token), 'm'));
        for (who, letter) in wishes.chain([(Asker::Owner, 's'), (Asker::Owner, 's')]) {
            let place = lane.place(who).unwrap();
            let (lane, order) = (Arc::clone(&lane), Arc::clone(&order));
            tasks.spawn(async move {
                let turn = lane.guest(place).await;
                order.lock().unwrap().push(letter);
                drop(turn);
            });
            settle().await;
        }
        let full = lane.place(refused(5)).err();
        let kind = "members that are not admitted";
        assert_eq!(full, Some(NoPlace::Full { kind }));
        assert_eq!(lane.place(refused(4)).err(), Some(NoPlace::HasOne));
        drop(under_way);
        let all = tokio::time::timeout(SOON, tasks.join_all());
        all.await.expect("everybody has a turn");
        assert_eq!(*order.lock().unwrap(), "msmsmm");
    }

    #[tokio::test]
    async fn places_are_few_and_come_back_with_the_turn_or_with_patience_lost() {
        let lane = Arc::new(Lane::default());
        let busy = lane.own().await;
        let mut waiting = Vec::new();
        for _ in 0..STRANGERS_MAX {
            let lane = Arc::clone(&lane);
            waiting.push(tokio::spawn(async move {
                lane.guest(lane.place(Asker::Owner).unwrap()).await
            }));
        }
        settle().await;
        assert!(lane.place(Asker::Owner).is_err(), "no fifth place");
        waiting.pop().unwrap().abort();
        settle().await;
        let late = tokio::spawn({
            let lane = Arc::clone(&lane);
            async move { lane.guest(lane.place(Asker::Owner).unwrap()).await }
        });
        drop(busy);
        waiting.push(late);
        for task in waiting {
            drop(tokio::time::timeout(SOON, task).await.unwrap().unwrap());
        }
    }

    #[tokio::test]
    async fn an_own_wish_that_is_given_up_stands_in_nobodys_way() {
        let lane = Arc::new(Lane::default());
        let busy = lane.guest(lane.place(Asker::Owner).unwrap()).await;
        let given_up = tokio::time::timeout(Duration::from_millis(1), lane.own());
        assert!(given_up.await.is_err());
        drop(busy);
        let next = lane.guest(lane.place(Asker::Owner).unwrap());
        assert!(tokio::time::timeout(SOON, next).await.is_ok());
    }

    #[test]
    fn an_address_pauses_between_two_quotes_and_the_memory_is_bounded() {
        let mut callers = Callers::default();
        let one: IpAddr = "192.0.2.1".parse().unwrap();
        assert_eq!(callers.ask(Asker::Address(one), 10), Ok(()));
        callers.count(Asker::Address(one), 10);
        assert_eq!(callers.ask(Asker::Address(one), 10), Err(INTERVAL_MS));
        assert_eq!(
            callers.ask(Asker::Address(one), 10 + INTERVAL_MS - 1),
            Err(1)
        );
        let mapped: IpAddr = "::ffff:192.0.2.1".parse().unwrap();
        assert!(
            callers.ask(Asker::Address(mapped), 10).is_err(),
            "the same address"
        );
        assert_eq!(callers.ask(Asker::Address(one), 10 + INTERVAL_MS), Ok(()));

        let v6: IpAddr = "2001:db8::1".parse().unwrap();
        let neighbour: IpAddr = "2001:db8::2".parse().unwrap();
        callers.count(Asker::Address(v6), 10);
        assert!(
            callers.ask(Asker::Address(neighbour), 10).is_err(),
            "one household"
        );

        for n in 0..2 * ADDRESSES_MAX as u32 {
            callers.count(Asker::Address(IpAddr::from(n.to_be_bytes())), 10);
        }
        assert_eq!(callers.addresses.len(), ADDRESSES_MAX);
        let member = Asker::Member {
            token: Token(3),
            admitted: false,
        };
        assert_eq!(
            callers.ask(member, 10),
            Ok(()),
            "addresses crowd out no member"
        );
        callers.count(member, 10);
        assert_eq!(callers.ask(member, 10), Err(INTERVAL_MS));
        let new: IpAddr = "198.51.100.1".parse().unwrap();
        assert!(
            callers.ask(Asker::Address(new), 10).is_err(),
            "nobody is forgotten early"
        );
        assert_eq!(callers.ask(Asker::Address(new), 10 + INTERVAL_MS), Ok(()));
        assert!(callers.addresses.is_empty(), "what is over is forgotten");
    }
}
