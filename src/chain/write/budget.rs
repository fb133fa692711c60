//! The daily gas budget, which bounds spending whatever an endpoint or a peer causes. It does no I/O.
//!
//! It is a token bucket that holds one day's budget and refills in a day.
//!
//! A signed transaction reserves its highest cost under its nonce until a receipt shows the real cost. The reservation
//! survives a restart, and remains after the sender stops waiting.

use alloy::primitives::B256;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Several times the number of transactions that a wallet has in flight. Beyond it, the oldest stay counted as spent.
const RESERVATIONS_MAX: usize = 16;
/// How many versions of one transaction are remembered. The most expensive are kept.
const VERSIONS_MAX: usize = 16;

/// An RPC endpoint can invent adoptions, so their refills are limited.
const REFILLS_A_DAY_MAX: u32 = 3;
const DAY_S: u64 = 86_400;
/// The budget refills in steps of this many seconds.
const STEP_S: u64 = 60;

/// The used part of the budget.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// The day of the last refill, counted from 1970 in UTC.
    pub day: u64,
    /// The gas cost that has not been refilled, including reservations.
    pub wei: u128,
    /// The second of that day.
    #[serde(default)]
    second: u64,
    /// The number of the last adoption that refilled the budget.
    #[serde(default)]
    adoption: u64,
    /// A day, and how often an adoption has refilled the budget on it.
    #[serde(default)]
    refills: (u64, u32),
    /// Unconfirmed transactions by nonce. They can be mined at any time, so they are never refilled.
    #[serde(default, rename = "feared")]
    reserved: BTreeMap<u64, Reservation>,
}

/// Only one version under a nonce can be mined, so they share a reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Reservation {
    /// The highest cost of any version.
    wei: u128,
    /// The most expensive is last.
    versions: Vec<B256>,
}

impl Spent {
    fn reserved_wei(&self) -> u128 {
        let all = self.reserved.values();
        all.fold(0, |sum, reserved| sum.saturating_add(reserved.wei))
    }
}

/// The daily limit for gas. Transferred ether, such as a refund, does not count.
pub struct Budget {
    /// The size of the budget, and what a day refills.
    pub wei_a_day: u128,
    /// The state that must survive a restart.
    pub spent: Spent,
    /// Persists the state. It is called before each broadcast.
    pub keep: Box<dyn Fn(Spent) + Send + Sync>,
}

impl Default for Budget {
    /// No limit.
    fn default() -> Self {
        Self {
            wei_a_day: u128::MAX,
            spent: Spent::default(),
            keep: Box::new(|_| {}),
        }
    }
}

impl Budget {
    /// What may be spent at `now` (Unix seconds).
    pub(crate) fn left(&self, now: u64) -> u128 {
        self.wei_a_day.saturating_sub(self.refilled(now).0)
    }

    /// Refills the whole budget, once for each adoption.
    pub(crate) fn adopted(&mut self, now: u64, number: u64) {
        let spent = &mut self.spent;
        if now / DAY_S > spent.refills.0 {
            spent.refills = (now / DAY_S, 0);
        }
        if number != spent.adoption && spent.refills.1 < REFILLS_A_DAY_MAX {
            let reserved = spent.reserved_wei();
            spent.refills.1 += u32::from(spent.wei > reserved);
            (spent.adoption, spent.wei) = (number, reserved);
            (self.keep)(self.spent.clone());
        }
    }

    /// The wei reserved under this nonce.
    pub(crate) fn reserved(&self, nonce: u64) -> u128 {
        let reserved = self.spent.reserved.get(&nonce);
        reserved.map_or(0, |reserved| reserved.wei)
    }

    /// Reserves `wei` under this nonce at `now` (Unix seconds). The error holds the extra wei needed and the wei left.
    pub(crate) fn reserve(&mut self, now: u64, nonce: u64, wei: u128) -> Result<(), (u128, u128)> {
        self.refill(now);
        let before = self.reserved(nonce);
        let more = wei.saturating_sub(before);
        let left = self.wei_a_day.saturating_sub(self.spent.wei);
        if more > left {
            return Err((more, left));
        }
        self.set_reserved(nonce, before.max(wei));
        while self.spent.reserved.len() > RESERVATIONS_MAX {
            self.spent.reserved.pop_first();
        }
        Ok(())
    }

    /// Like [`Self::reserve`], but half of the day's budget must remain afterwards.
    pub(crate) fn reserve_optional(
        &mut self,
        now: u64,
        nonce: u64,
        wei: u128,
    ) -> Result<(), (u128, u128)> {
        let more = wei.saturating_sub(self.reserved(nonce));
        let available = self.left(now).saturating_sub(self.wei_a_day.div_ceil(2));
        if more > available {
            return Err((more, available));
        }
        self.reserve(now, nonce, wei)
    }

    /// Records a signed version before its broadcast.
    pub(crate) fn send(&mut self, nonce: u64, version: B256) {
        if let Some(reserved) = self.spent.reserved.get_mut(&nonce) {
            reserved.versions.retain(|known| *known != version);
            reserved.versions.push(version);
            let more = reserved.versions.len().saturating_sub(VERSIONS_MAX);
            reserved.versions.drain(..more);
        }
        (self.keep)(self.spent.clone());
    }

    /// Lowers the reservation to `wei` after the latest version was rejected.
    pub(crate) fn release_to(&mut self, nonce: u64, wei: u128) {
        if self.spent.reserved.contains_key(&nonce) {
            self.set_reserved(nonce, wei);
            (self.keep)(self.spent.clone());
        }
    }

    /// Replaces the reservation with the real cost. Only the first report counts.
    pub(crate) fn pay(&mut self, now: u64, nonce: u64, wei: u128) {
        self.refill(now);
        if self.spent.reserved.contains_key(&nonce) {
            self.set_reserved(nonce, wei);
            self.spent.reserved.remove(&nonce);
            (self.keep)(self.spent.clone());
        }
    }

    /// Leaves the reservation counted as spent, because the real cost is unknown.
    pub(crate) fn forget(&mut self, nonce: u64) {
        self.spent.reserved.remove(&nonce);
        (self.keep)(self.spent.clone());
    }

    /// The nonces below `mined` that are still reserved, each with its versions, the most expensive first.
    pub(crate) fn unsettled(&self, mined: u64) -> impl Iterator<Item = (u64, Vec<B256>)> {
        let below = self.spent.reserved.range(..mined);
        below.map(|(nonce, reserved)| (*nonce, reserved.versions.iter().rev().copied().collect()))
    }

    fn set_reserved(&mut self, nonce: u64, wei: u128) {
        let reserved = self.spent.reserved.entry(nonce).or_default();
        let others = self.spent.wei.saturating_sub(reserved.wei);
        self.spent.wei = others.saturating_add(wei);
        reserved.wei = wei;
    }

    /// The wei that still count at `now`, and the time up to which they are refilled.
    fn refilled(&self, now: u64) -> (u128, u64) {
        let since = self
            .spent
            .day
            .saturating_mul(DAY_S)
            .saturating_add(self.spent.second);
        let elapsed_s = now.saturating_sub(since) / STEP_S * STEP_S;
        let earned = self.wei_a_day.saturating_mul(elapsed_s.into()) / u128::from(DAY_S);
        let (wei, reserved) = (
            self.spent.wei.saturating_sub(earned),
            self.spent.reserved_wei(),
        );
        match wei > reserved {
            true => (wei, since + elapsed_s),
            false => (reserved, since.max(now)),
        }
    }

    fn refill(&mut self, now: u64) {
        let (wei, at) = self.refilled(now);
        (self.spent.wei, self.spent.day, self.spent.second) = (wei, at / DAY_S, at % DAY_S);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_refills_everything_but_what_may_still_be_mined() {
        let kept = std::sync::Arc::new(std::sync::Mutex::new(Spent::default()));
        let shelf = std::sync::Arc::clone(&kept);
        let mut budget = Budget {
            wei_a_day: 100,
            spent: Spent {
                day: 1,
                second: 43_200,
                wei: 30,
                ..Spent::default()
            },
            keep: Box::new(move |spent| *shelf.lock().unwrap() = spent),
        };
        let noon = 86_400 + 43_200;
        assert_eq!(budget.reserve(noon, 7, 60), Ok(()));
        assert_eq!(budget.reserve(noon, 8, 11), Err((11, 10)));
        assert_eq!(budget.reserve(noon, 7, 70), Ok(()), "one of both is mined");
        budget.pay(noon, 7, 40);
        budget.pay(noon, 7, 40);
        assert_eq!((kept.lock().unwrap().wei, budget.left(noon)), (70, 30));
        assert_eq!(budget.reserve(noon, 8, 11), Ok(()));
        // a clock that goes back refills nothing
        assert_eq!(budget.reserve(noon - 86_400, 9, 20), Err((20, 19)));
        let tomorrow = noon + 86_400;
        assert_eq!(budget.left(tomorrow), 89);
        assert_eq!(budget.reserve(tomorrow, 9, 90), Err((90, 89)));
        budget.pay(tomorrow, 8, 1);
        assert_eq!(budget.reserve(tomorrow, 9, 99), Ok(()));
        assert_eq!((budget.spent.day, budget.spent.wei), (2, 100));
    }

    #[test]
    fn a_crash_loop_gets_the_daily_rate_and_adoptions_refill_three_times_a_day() {
        let mut budget = Budget {
            wei_a_day: 14_400,
            ..Budget::default()
        };
        let mut paid = 0;
        for now in (DAY_S - 1_800..=DAY_S + 1_800).step_by(9) {
            budget.spent =
                serde_json::from_str(&serde_json::to_string(&budget.spent).unwrap()).unwrap();
            if budget.reserve(now, now, 100).is_ok() {
                budget.pay(now, now, 100);
                paid += 100;
            }
        }
        assert_eq!(
            paid,
            14_400 + 600,
            "one budget and one hour, across midnight"
        );
        let now = DAY_S + 1_860;
        assert_eq!(budget.reserve(now, 1, 10), Ok(()));
        budget.adopted(now, 2);
        assert_eq!(budget.left(now), 14_390);
        budget.pay(now, 1, 10);
        for (seen, left) in [(2, 14_390), (u64::MAX, 14_400), (3, 14_400), (4, 14_390)] {
            budget.adopted(now, seen);
            assert_eq!(budget.left(now), left);
            assert_eq!(budget.reserve(now, 1, 10), Ok(()));
            budget.pay(now, 1, 10);
        }
    }

    #[test]
    fn optional_transactions_leave_half_of_the_budget() {
        let mut budget = Budget {
            wei_a_day: 100,
            ..Budget::default()
        };
        assert_eq!(budget.reserve_optional(0, 1, 51), Err((51, 50)));
        assert_eq!(budget.reserve_optional(0, 1, 40), Ok(()));
        assert_eq!(budget.reserve_optional(0, 1, 50), Ok(()), "a higher fee");
        assert_eq!(budget.reserve_optional(0, 1, 51), Err((1, 0)));
        assert_eq!(budget.reserve_optional(0, 2, 1), Err((1, 0)));
        assert_eq!(budget.reserve(0, 2, 50), Ok(()));
        budget.pay(0, 1, 50);
        budget.pay(0, 2, 50);
        assert_eq!(budget.reserve_optional(86_400, 3, 50), Ok(()));
    }

    #[test]
    fn spending_record_is_bounded_and_round_trips_through_json() {
        let mut budget = Budget {
            wei_a_day: u128::MAX,
            spent: Spent::default(),
            keep: Box::new(|_| {}),
        };
        for nonce in 0..100 {
            assert_eq!(budget.reserve(0, nonce, 10), Ok(()));
            (0..100).for_each(|version| budget.send(nonce, B256::repeat_byte(version)));
        }
        let text = serde_json::to_string(&budget.spent).unwrap();
        assert!(text.contains("\"feared\""), "the released key stays");
        assert!(text.len() < 32_768, "{} bytes", text.len());
        assert_eq!(serde_json::from_str::<Spent>(&text).unwrap(), budget.spent);
        assert_eq!(
            (budget.spent.wei, budget.spent.reserved_wei()),
            (1_000, 160)
        );
        let (nonce, versions) = budget.unsettled(100).next().unwrap();
        assert_eq!((nonce, versions[0]), (84, B256::repeat_byte(99)));
        // as the version before this one wrote it
        let old: Spent = serde_json::from_str(r#"{"day":2,"wei":5}"#).unwrap();
        assert_eq!((old.day, old.wei, old.reserved_wei()), (2, 5, 0));
    }
}
