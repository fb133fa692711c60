//! What a wallet has under way, and what it may still spend today. Pure: told numbers, answers numbers.
//!
//! Rules: a nonce that nobody holds is used before a later one, so a transaction that got lost leaves no gap; whatever takes its
//! place pays enough to be taken; a day's spending has an end, whatever an endpoint or a peer makes us want. What may still be mined counts as spent, by
//! nonce, until a block has told what it cost: also after a restart, and when nobody waits for it any more.

use alloy::primitives::B256;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Price of a transaction, wei per gas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fees {
    /// At most, tip included.
    pub max: u128,
    /// For whoever makes the block.
    pub tip: u128,
}

impl Fees {
    /// What a replacement has to offer: nodes want a tenth more of both (geth's price bump), an eighth is enough.
    pub fn raised(self) -> Self {
        let more = |wei: u128| wei.saturating_add(wei / 8).saturating_add(1);
        Self {
            max: more(self.max),
            tip: more(self.tip),
        }
    }

    /// The dearer of both, part by part.
    pub fn or(self, other: Self) -> Self {
        Self {
            max: self.max.max(other.max),
            tip: self.tip.max(other.tip),
        }
    }

    /// The same, where neither part is above this.
    pub fn at_most(self, wei: u128) -> Self {
        Self {
            max: self.max.min(wei),
            tip: self.tip.min(wei),
        }
    }
}

/// Nonces that no block has yet.
#[derive(Debug, Default)]
pub struct Nonces(BTreeMap<u64, Slot>);

#[derive(Debug, Default)]
struct Slot {
    /// The dearest that was signed under it.
    signed: Option<Fees>,
    /// The same before the last signature.
    before: Option<Fees>,
    /// Somebody waits for it.
    held: bool,
}

impl Nonces {
    /// The first nonce from `mined` on that nobody holds, and what it has to offer if something was signed under it before.
    pub fn hold(&mut self, mined: u64) -> (u64, Option<Fees>) {
        // whoever waits for a receipt goes on waiting
        self.0.retain(|nonce, slot| *nonce >= mined || slot.held);
        let mut nonce = mined;
        while self.0.get(&nonce).is_some_and(|slot| slot.held) {
            nonce += 1;
        }
        let slot = self.0.entry(nonce).or_default();
        slot.held = true;
        (nonce, slot.signed.map(Fees::raised))
    }

    /// A transaction was signed under it.
    pub fn signed(&mut self, nonce: u64, fees: Fees) {
        let slot = self.0.entry(nonce).or_default();
        slot.before = slot.signed;
        slot.signed = Some(slot.signed.map_or(fees, |before| before.or(fees)));
    }

    /// Does somebody wait for it?
    pub fn is_held(&self, nonce: u64) -> bool {
        self.0.get(&nonce).is_some_and(|slot| slot.held)
    }

    /// The latest signature was rejected for a reason other than its fee, so the next one has nothing to outbid.
    /// Otherwise each attempt of an empty wallet would raise the fee.
    pub fn unpaid(&mut self, nonce: u64) {
        if let Some(slot) = self.0.get_mut(&nonce) {
            slot.signed = slot.before;
        }
    }

    /// A transaction with this nonce is mined, so there is nothing left to replace.
    pub fn mined(&mut self, nonce: u64) {
        if let Some(slot) = self.0.get_mut(&nonce) {
            slot.signed = None;
        }
    }

    /// The fee per gas that replaces any unconfirmed transaction; 0 if there is none.
    pub fn replacement_fee_wei(&self) -> u128 {
        let signed = self.0.values().filter_map(|slot| slot.signed);
        signed.map(|fees| fees.raised().max).max().unwrap_or(0)
    }

    /// Nobody waits for it any more; what was signed under it may still be mined.
    pub fn release(&mut self, nonce: u64) {
        if let Some(slot) = self.0.get_mut(&nonce) {
            slot.held = false;
            if slot.signed.is_none() {
                self.0.remove(&nonce);
            }
        }
    }
}

/// Nonces of which it is not known what they cost: several times what a wallet of ours has under way. Of more than that the first stay spent.
const FEARED_MAX: usize = 16;
/// Versions of one transaction that are remembered, the dearest.
const VERSIONS_MAX: usize = 16;

/// What was spent on a day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// Days since 1970, UTC.
    pub day: u64,
    /// Gas of that day, with what is feared.
    pub wei: u128,
    /// What is signed and in no block that we know of, by nonce. A block may take it on any day, so it counts on each until then.
    #[serde(default)]
    feared: BTreeMap<u64, Feared>,
}

/// Of all that is signed under one nonce, one version can be mined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Feared {
    /// What the dearest may cost.
    wei: u128,
    /// The dearest last.
    versions: Vec<B256>,
}

impl Spent {
    fn fear(&self) -> u128 {
        let all = self.feared.values();
        all.fold(0, |sum, feared| sum.saturating_add(feared.wei))
    }
}

/// A day's limit for gas. What is sent along, such as a refund, does not count.
pub struct Budget {
    /// Most that a day may cost.
    pub wei_a_day: u128,
    /// What a restart must not forget.
    pub spent: Spent,
    /// Told before anything goes out.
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
    /// What may still be spent on the day of `now` (unix seconds).
    pub(crate) fn left(&self, now: u64) -> u128 {
        let spent = match now / 86_400 <= self.spent.day {
            true => self.spent.wei,
            false => self.spent.fear(),
        };
        self.wei_a_day.saturating_sub(spent)
    }

    /// What is signed under this nonce may cost so much.
    pub(crate) fn feared(&self, nonce: u64) -> u128 {
        let feared = self.spent.feared.get(&nonce);
        feared.map_or(0, |feared| feared.wei)
    }

    /// May something be signed under this nonce that costs up to `wei`, at `now` (unix seconds)? If not: how much more is needed, and how much is left.
    pub(crate) fn fear(&mut self, now: u64, nonce: u64, wei: u128) -> Result<(), (u128, u128)> {
        self.turn(now);
        let before = self.feared(nonce);
        let more = wei.saturating_sub(before);
        let left = self.wei_a_day.saturating_sub(self.spent.wei);
        if more > left {
            return Err((more, left));
        }
        self.count(nonce, before.max(wei));
        while self.spent.feared.len() > FEARED_MAX {
            self.spent.feared.pop_first();
        }
        Ok(())
    }

    /// Like [`Self::fear`], but half of the day's budget must remain afterwards.
    pub(crate) fn reserve_optional(
        &mut self,
        now: u64,
        nonce: u64,
        wei: u128,
    ) -> Result<(), (u128, u128)> {
        let more = wei.saturating_sub(self.feared(nonce));
        let available = self.left(now).saturating_sub(self.wei_a_day.div_ceil(2));
        if more > available {
            return Err((more, available));
        }
        self.fear(now, nonce, wei)
    }

    /// This was signed under the nonce, and goes out now.
    pub(crate) fn send(&mut self, nonce: u64, version: B256) {
        if let Some(feared) = self.spent.feared.get_mut(&nonce) {
            feared.versions.retain(|known| *known != version);
            feared.versions.push(version);
            let more = feared.versions.len().saturating_sub(VERSIONS_MAX);
            feared.versions.drain(..more);
        }
        (self.keep)(self.spent.clone());
    }

    /// Nobody took what was signed last: no more than this is feared again.
    pub(crate) fn calm(&mut self, nonce: u64, wei: u128) {
        if self.spent.feared.contains_key(&nonce) {
            self.count(nonce, wei);
            (self.keep)(self.spent.clone());
        }
    }

    /// A block has it, and it cost this. Whoever says so first is believed.
    pub(crate) fn pay(&mut self, now: u64, nonce: u64, wei: u128) {
        self.turn(now);
        if self.spent.feared.contains_key(&nonce) {
            self.count(nonce, wei);
            self.spent.feared.remove(&nonce);
            (self.keep)(self.spent.clone());
        }
    }

    /// Nobody can say what it cost: what was feared stays spent.
    pub(crate) fn forget(&mut self, nonce: u64) {
        self.spent.feared.remove(&nonce);
        (self.keep)(self.spent.clone());
    }

    /// What blocks have by now (nonces below `mined`), without a word about what it cost: its versions, the dearest first.
    pub(crate) fn untold(&self, mined: u64) -> impl Iterator<Item = (u64, Vec<B256>)> {
        let below = self.spent.feared.range(..mined);
        below.map(|(nonce, feared)| (*nonce, feared.versions.iter().rev().copied().collect()))
    }

    fn count(&mut self, nonce: u64, wei: u128) {
        let feared = self.spent.feared.entry(nonce).or_default();
        let others = self.spent.wei.saturating_sub(feared.wei);
        self.spent.wei = others.saturating_add(wei);
        feared.wei = wei;
    }

    fn turn(&mut self, now: u64) {
        let day = now / 86_400;
        if day > self.spent.day {
            (self.spent.day, self.spent.wei) = (day, self.spent.fear());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHEAP: Fees = Fees { max: 80, tip: 8 };

    #[test]
    fn nobody_gets_a_nonce_that_another_holds_and_a_lost_one_is_used_first() {
        let mut nonces = Nonces::default();
        assert_eq!(nonces.hold(5), (5, None));
        assert_eq!(nonces.hold(5), (6, None));
        nonces.signed(5, CHEAP);
        nonces.signed(6, CHEAP);
        nonces.release(5); // given up: no block had it
        let (nonce, least) = nonces.hold(5);
        assert_eq!((nonce, least), (5, Some(Fees { max: 91, tip: 10 })));
        assert_eq!(nonces.hold(5), (7, None));
        assert_eq!(nonces.hold(7), (8, None), "5 and 6 are mined");
    }

    #[test]
    fn what_its_sender_could_not_pay_makes_the_next_one_no_dearer() {
        let mut nonces = Nonces::default();
        for _ in 0..100 {
            assert_eq!(nonces.hold(5), (5, None));
            nonces.signed(5, CHEAP);
            nonces.unpaid(5);
            nonces.release(5);
        }
        // what somebody may have is outbid all the same
        nonces.signed(5, CHEAP);
        nonces.signed(5, CHEAP.raised());
        nonces.unpaid(5);
        assert_eq!(nonces.hold(5), (5, Some(CHEAP.raised())));
    }

    #[test]
    fn what_was_never_signed_leaves_nothing_behind() {
        let mut nonces = Nonces::default();
        assert_eq!(nonces.hold(0), (0, None));
        nonces.release(0);
        assert_eq!(nonces.hold(0), (0, None));
    }

    #[test]
    fn a_day_has_an_end_and_the_next_one_begins_with_what_may_still_be_mined() {
        let kept = std::sync::Arc::new(std::sync::Mutex::new(Spent::default()));
        let shelf = std::sync::Arc::clone(&kept);
        let mut budget = Budget {
            wei_a_day: 100,
            spent: Spent {
                day: 1,
                wei: 30,
                ..Spent::default()
            },
            keep: Box::new(move |spent| *shelf.lock().unwrap() = spent),
        };
        let noon = 86_400 + 43_200;
        assert_eq!(budget.fear(noon, 7, 60), Ok(()));
        assert_eq!(budget.fear(noon, 8, 11), Err((11, 10)));
        assert_eq!(budget.fear(noon, 7, 70), Ok(()), "one of both is mined");
        budget.pay(noon, 7, 40);
        budget.pay(noon, 7, 40);
        assert_eq!((kept.lock().unwrap().wei, budget.left(noon)), (70, 30));
        assert_eq!(budget.fear(noon, 8, 11), Ok(()));
        // a clock that goes back begins no new day
        assert_eq!(budget.fear(noon - 86_400, 9, 20), Err((20, 19)));
        let tomorrow = noon + 86_400;
        assert_eq!(budget.left(tomorrow), 89);
        assert_eq!(budget.fear(tomorrow, 9, 90), Err((90, 89)));
        budget.pay(tomorrow, 8, 1);
        assert_eq!(budget.fear(tomorrow, 9, 99), Ok(()));
        assert_eq!((budget.spent.day, budget.spent.wei), (2, 100));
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
        assert_eq!(budget.fear(0, 2, 50), Ok(()));
        budget.pay(0, 1, 50);
        budget.pay(0, 2, 50);
        assert_eq!(budget.reserve_optional(86_400, 3, 50), Ok(()));
    }

    #[test]
    fn what_is_remembered_of_a_day_has_an_end_and_comes_back_from_its_text() {
        let mut budget = Budget {
            wei_a_day: u128::MAX,
            spent: Spent::default(),
            keep: Box::new(|_| {}),
        };
        for nonce in 0..100 {
            assert_eq!(budget.fear(0, nonce, 10), Ok(()));
            (0..100).for_each(|version| budget.send(nonce, B256::repeat_byte(version)));
        }
        let text = serde_json::to_string(&budget.spent).unwrap();
        assert!(text.len() < 32_768, "{} bytes", text.len());
        assert_eq!(serde_json::from_str::<Spent>(&text).unwrap(), budget.spent);
        assert_eq!((budget.spent.wei, budget.spent.fear()), (1_000, 160));
        let (nonce, versions) = budget.untold(100).next().unwrap();
        assert_eq!((nonce, versions[0]), (84, B256::repeat_byte(99)));
        // as the version before this one wrote it
        let old: Spent = serde_json::from_str(r#"{"day":2,"wei":5}"#).unwrap();
        assert_eq!((old.day, old.wei, old.fear()), (2, 5, 0));
    }
}
