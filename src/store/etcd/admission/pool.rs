//! Shares one resource between callers.
//!
//! The shared keyspace leaves an eighth to the applications. They get at most half together, and each gets at most half
//! of what the others leave. Bulk work gets three quarters of a caller's share, so that small requests pass it.

use crate::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use synod_wire::Address;
use tokio::sync::oneshot;

/// An application, or `None` for the clients of the shared keyspace.
pub(super) type Caller = Option<Address>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Small,
    Bulk,
}

impl Class {
    const SMALL_BYTES_MAX: usize = 256 << 10;

    pub(crate) fn of(bytes: usize) -> Self {
        match bytes {
            ..=Self::SMALL_BYTES_MAX => Self::Small,
            _ => Self::Bulk,
        }
    }
}

type Account = (Caller, Class);

#[derive(Clone)]
pub(crate) struct Pool(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    size: usize,
    used: usize,
    /// No amount is zero.
    held: BTreeMap<Account, usize>,
    /// The waiters by their number. No queue is empty.
    queues: BTreeMap<Account, BTreeMap<u64, (usize, oneshot::Sender<()>)>>,
    next_waiter: u64,
    /// Each permit that had at least [`State::amount_max`] when it last changed.
    huge: Vec<(Account, usize)>,
}

impl State {
    fn held(&self, account: Account) -> usize {
        self.held.get(&account).copied().unwrap_or(0)
    }

    fn held_by(&self, caller: Caller) -> usize {
        self.held((caller, Class::Small)) + self.held((caller, Class::Bulk))
    }

    /// What a caller may hold while the others hold what they do.
    fn share(&self, caller: Caller) -> usize {
        let (shared, others) = (self.held_by(None), self.used - self.held_by(caller));
        let left = self.size.saturating_sub(others);
        match caller {
            None => left.min(self.share_max(None)),
            Some(_) => left
                .min((self.size / 2).saturating_sub(others - shared))
                .div_ceil(2),
        }
    }

    /// What a caller may hold while it is alone.
    fn share_max(&self, caller: Caller) -> usize {
        caller.map_or(self.size - self.size / 8, |_| (self.size / 2).div_ceil(2))
    }

    /// Two of these do not fit in a caller's share for bulk work.
    fn amount_max(&self, caller: Caller) -> usize {
        (self.share_max(caller) * 2 / 5).max(1)
    }

    fn is_huge(&self, (caller, class): Account, amount: usize) -> bool {
        class == Class::Bulk && amount >= self.amount_max(caller)
    }

    fn fits_in(&self, share: usize, account @ (caller, class): Account, amount: usize) -> bool {
        self.held_by(caller) + amount <= share
            && (class == Class::Small || self.held(account) + amount <= share - share / 4)
    }

    fn fits(&self, account: Account, amount: usize) -> bool {
        amount == 0 || self.fits_in(self.share(account.0), account, amount)
    }

    fn change(&mut self, account: Account, from: usize, to: usize) {
        if let Some(at) = self.huge.iter().position(|it| *it == (account, from)) {
            self.huge.swap_remove(at);
        }
        if self.is_huge(account, to) {
            self.huge.push((account, to));
        }
        self.used = self.used + to - from;
        match self.held(account) + to - from {
            0 => self.held.remove(&account),
            held => self.held.insert(account, held),
        };
    }

    /// The first waiter of each queue: its account, number and amount.
    fn heads(&self) -> impl Iterator<Item = (Account, u64, usize)> {
        self.queues.iter().filter_map(|(account, queue)| {
            let (number, (amount, _)) = queue.first_key_value()?;
            Some((*account, *number, self.needed(*account, *amount)))
        })
    }

    /// What has to be free for a waiter. The pool may have shrunk since it asked, and it must not wait for ever.
    fn needed(&self, (caller, _): Account, amount: usize) -> usize {
        amount.min(self.amount_max(caller))
    }

    /// As [`Self::heads`], but a huge waiter holds up nobody while it waits for another huge one, which may be slow.
    fn next_in_turn(&self) -> impl Iterator<Item = (Account, u64, usize)> {
        self.queues.iter().filter_map(|(account, queue)| {
            let has_huge = self.huge.iter().any(|(holder, _)| holder == account);
            let is_blocked = |amount| has_huge && self.is_huge(*account, amount);
            let (number, (amount, _)) =
                queue.iter().find(|(_, (amount, _))| !is_blocked(*amount))?;
            Some((*account, *number, *amount))
        })
    }

    /// Removes a waiter, which wakes it. Returns whether it was still queued.
    fn dequeue(&mut self, account: Account, number: u64) -> bool {
        let Some(queue) = self.queues.get_mut(&account) else {
            return false;
        };
        let was_queued = queue.remove(&number).is_some();
        if queue.is_empty() {
            self.queues.remove(&account);
        }
        was_queued
    }

    /// Serves the waiters that fit. The caller that holds least goes first.
    fn serve(&mut self) {
        loop {
            let fitting = self
                .next_in_turn()
                .filter(|(account, _, amount)| self.fits(*account, self.needed(*account, *amount)));
            let next =
                fitting.min_by_key(|(account, number, _)| (self.held_by(account.0), *number));
            let Some((account, number, amount)) = next else {
                return;
            };
            self.change(account, 0, amount);
            self.dequeue(account, number);
        }
    }
}

impl Pool {
    pub(crate) fn new(size: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            size,
            ..State::default()
        })))
    }

    pub(crate) fn resize(&self, size: usize) {
        let mut state = lock(&self.0);
        state.size = size;
        state.serve();
    }

    pub(crate) fn used(&self) -> u64 {
        lock(&self.0).used as u64
    }

    pub(crate) fn waiting(&self) -> u64 {
        lock(&self.0)
            .queues
            .values()
            .map(|it| it.len() as u64)
            .sum()
    }

    fn permit(&self, account: Account, amount: usize) -> Permit {
        Permit {
            pool: self.clone(),
            account,
            amount,
            waiter: None,
        }
    }

    pub(crate) fn empty(&self, caller: Caller, class: Class) -> Permit {
        self.permit((caller, class), 0)
    }

    pub(crate) fn try_take(&self, caller: Caller, class: Class, amount: usize) -> Option<Permit> {
        let (mut state, account) = (lock(&self.0), (caller, class));
        (!state.queues.contains_key(&account) && state.fits(account, amount)).then(|| {
            state.change(account, 0, amount);
            self.permit(account, amount)
        })
    }

    /// Waits for the caller's turn. An amount that might never fit takes so much that no second one fits beside it.
    pub(crate) async fn take(&self, caller: Caller, class: Class, amount: usize) -> Permit {
        let (wake, woken) = oneshot::channel();
        let mut permit = self.empty(caller, class);
        {
            let mut state = lock(&self.0);
            let (number, most) = (state.next_waiter, state.amount_max(caller));
            state.next_waiter += 1;
            (permit.amount, permit.waiter) = (amount.min(most), Some(number));
            state
                .queues
                .entry(permit.account)
                .or_default()
                .insert(number, (permit.amount, wake));
            state.serve();
        }
        woken.await.ok();
        permit
    }
}

/// An amount that returns to its pool when it is dropped.
pub(crate) struct Permit {
    pool: Pool,
    account: Account,
    amount: usize,
    waiter: Option<u64>,
}

impl Permit {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    /// Corrects an estimate. The memory is in use already, so this may exceed the caller's share.
    pub(crate) fn resize(&mut self, amount: usize) {
        let mut state = lock(&self.pool.0);
        state.change(
            self.account,
            std::mem::replace(&mut self.amount, amount),
            amount,
        );
        state.serve();
    }

    /// Takes more, ahead of any waiter. Returns `false` if that would exceed the caller's share.
    pub(crate) fn try_grow_to(&mut self, amount: usize) -> bool {
        let (mut state, more) = (lock(&self.pool.0), amount.saturating_sub(self.amount));
        let fits = state.fits(self.account, more);
        if fits {
            state.change(self.account, self.amount, self.amount + more);
            self.amount += more;
        }
        fits
    }

    /// Whether it keeps somebody waiting. A caller that has used up its own share has no claim on that of another.
    pub(crate) fn is_wanted(&self) -> bool {
        let state = lock(&self.pool.0);
        state.heads().any(
            |(account @ (caller, _), _, amount)| match caller == self.account.0 {
                true => {
                    account == self.account || state.held_by(caller) + amount > state.share(caller)
                }
                false => {
                    state.fits_in(state.share_max(caller), account, amount)
                        && (self.account.0.is_some() || state.held_by(None) > state.size / 2)
                }
            },
        )
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = lock(&self.pool.0);
        if !self
            .waiter
            .is_some_and(|number| state.dequeue(self.account, number))
        {
            state.change(self.account, self.amount, 0);
        }
        state.serve();
    }
}

#[cfg(test)]
mod tests {
    use super::Class::{Bulk, Small};
    use super::*;
    use futures_util::FutureExt as _;

    const A: Caller = Some(Address([1; 20]));
    const B: Caller = Some(Address([2; 20]));

    fn exhaust(pool: &Pool, caller: Caller) -> Vec<Permit> {
        std::iter::from_fn(|| pool.try_take(caller, Small, 1)).collect()
    }

    #[test]
    fn every_caller_leaves_room_for_the_next() {
        let pool = Pool::new(64);
        let shares = |order: [Caller; 3]| order.map(|it| exhaust(&pool, it)).map(|it| it.len());
        assert_eq!(shares([A, B, None]), [16, 8, 40]);
        assert_eq!(shares([None, A, B]), [56, 4, 2]);
    }

    #[test]
    fn small_requests_pass_bulk_work_and_a_cancelled_waiter_holds_nothing() {
        let pool = Pool::new(64);
        let first = pool.take(None, Bulk, 1_000).now_or_never().unwrap();
        let mut waiters = [1_000, 1_000, 21].map(|amount| pool.take(None, Bulk, amount).boxed());
        assert!(waiters.iter_mut().all(|it| it.now_or_never().is_none()));
        let small = pool.try_take(None, Small, 8).unwrap();
        assert!(first.is_wanted() && !small.is_wanted());
        drop((first, small));
        assert_eq!((pool.used(), pool.waiting()), (22, 2));
        drop(waiters);
        assert_eq!((pool.used(), pool.waiting()), (0, 0));
    }

    #[test]
    fn bulk_work_passes_a_huge_waiter_only_while_another_huge_one_runs() {
        let pool = Pool::new(64);
        let slow = pool.try_take(None, Bulk, 30).unwrap();
        let mut huge = pool.take(None, Bulk, 1_000).boxed();
        assert!((&mut huge).now_or_never().is_none());
        let _passed = pool.take(None, Bulk, 10).now_or_never().unwrap();
        let mut later = pool.take(None, Bulk, 15).boxed();
        assert!((&mut later).now_or_never().is_none());
        drop(slow);
        assert!((&mut later).now_or_never().is_none() && huge.now_or_never().is_some());
    }

    #[test]
    fn no_waiter_is_stranded_when_the_pool_changes_its_size() {
        for size in [8, 80] {
            let pool = Pool::new(64);
            let first = pool.take(None, Bulk, 1_000).now_or_never().unwrap();
            let mut waiter = pool.take(None, Bulk, 1_000).boxed();
            assert!((&mut waiter).now_or_never().is_none());
            pool.resize(size);
            drop(first);
            assert!(waiter.now_or_never().is_some());
            assert!(pool.take(None, Bulk, 1_000).now_or_never().is_some());
            assert_eq!(exhaust(&pool, None).len(), size - size / 8);
        }
    }

    #[test]
    fn the_caller_that_holds_least_is_served_first() {
        let pool = Pool::new(2);
        let mut held = exhaust(&pool, None);
        let mut waiters = [None, A].map(|caller| pool.take(caller, Small, 1).boxed());
        assert!(waiters.iter_mut().all(|it| it.now_or_never().is_none()));
        held.pop();
        assert_eq!(waiters.map(|it| it.now_or_never().is_some()), [false, true]);
    }

    #[test]
    fn a_greedy_application_has_no_claim_on_other_callers() {
        let pool = Pool::new(64);
        let held = [A, B, None].map(|it| exhaust(&pool, it));
        let mut waiter = pool.take(A, Small, 1).boxed();
        assert!((&mut waiter).now_or_never().is_none());
        assert_eq!(
            held.each_ref().map(|it| it[0].is_wanted()),
            [true, false, false]
        );
    }
}
