//! Allocates nonces. The lowest free one is used first, so a lost transaction leaves no gap. Its replacement must
//! outbid it.

use crate::write::Fees;
use std::collections::BTreeMap;

/// The nonces that are not mined yet.
#[derive(Debug, Default)]
pub(super) struct Nonces(BTreeMap<u64, Slot>);

#[derive(Debug, Default)]
struct Slot {
    /// The highest fees signed under this nonce.
    signed: Option<Fees>,
    /// The same before the last signature.
    before: Option<Fees>,
    /// A sender is waiting for it.
    held: bool,
}

impl Nonces {
    /// Takes the first free nonce from `mined` on. Also returns the fees needed to replace an earlier use of it.
    pub(super) fn hold(&mut self, mined: u64) -> (u64, Option<Fees>) {
        // A sender that still waits for its receipt keeps its slot.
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
    pub(super) fn signed(&mut self, nonce: u64, fees: Fees) {
        let slot = self.0.entry(nonce).or_default();
        slot.before = slot.signed;
        slot.signed = Some(slot.signed.map_or(fees, |before| before.or(fees)));
    }

    /// Whether a sender is waiting for it.
    pub(super) fn is_held(&self, nonce: u64) -> bool {
        self.0.get(&nonce).is_some_and(|slot| slot.held)
    }

    /// The latest signature was rejected for a reason other than its fee, so the next one has nothing to outbid.
    /// Otherwise each attempt of an empty wallet would raise the fee.
    pub(super) fn rejected(&mut self, nonce: u64) {
        if let Some(slot) = self.0.get_mut(&nonce) {
            slot.signed = slot.before;
        }
    }

    /// A transaction with this nonce is mined, so there is nothing left to replace.
    pub(super) fn mined(&mut self, nonce: u64) {
        if let Some(slot) = self.0.get_mut(&nonce) {
            slot.signed = None;
        }
    }

    /// The fee per gas that replaces any unconfirmed transaction; 0 if there is none.
    pub(super) fn replacement_fee_wei(&self) -> u128 {
        let signed = self.0.values().filter_map(|slot| slot.signed);
        signed.map(|fees| fees.raised().max).max().unwrap_or(0)
    }

    /// Frees the nonce. A transaction signed under it may still be mined.
    pub(super) fn release(&mut self, nonce: u64) {
        if let Some(slot) = self.0.get_mut(&nonce) {
            slot.held = false;
            if slot.signed.is_none() {
                self.0.remove(&nonce);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHEAP: Fees = Fees { max: 80, tip: 8 };

    #[test]
    fn held_nonces_are_unique_and_an_abandoned_one_is_reused_first() {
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
    fn rejected_transaction_does_not_raise_the_next_fee() {
        let mut nonces = Nonces::default();
        for _ in 0..100 {
            assert_eq!(nonces.hold(5), (5, None));
            nonces.signed(5, CHEAP);
            nonces.rejected(5);
            nonces.release(5);
        }
        // what somebody may have is outbid all the same
        nonces.signed(5, CHEAP);
        nonces.signed(5, CHEAP.raised());
        nonces.rejected(5);
        assert_eq!(nonces.hold(5), (5, Some(CHEAP.raised())));
    }

    #[test]
    fn unsigned_transaction_leaves_no_state() {
        let mut nonces = Nonces::default();
        assert_eq!(nonces.hold(0), (0, None));
        nonces.release(0);
        assert_eq!(nonces.hold(0), (0, None));
    }
}
