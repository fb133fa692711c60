//! Signatures of trades that have verified here. The same two are looked at when their messages are heard, when a leader writes the settlement and when it is
//! applied, and somebody waits for the last of these. Whether a signature verifies depends on digest, key and signature alone, so what has verified once is
//! not worked out again. Whoever heard nothing of a trade works it out when its entry is applied: a judgement is the same with this and without it.

use crate::signed::Statement;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_wire::SessionPublic;

/// The newest signatures that are remembered; up to twice as many are. Some 130 bytes each.
const REMEMBERED: usize = 1_024;

/// Digest, signature and key, whole: who finds another one that is taken for it has broken ECDSA.
type Verified = ([u8; 32], [u8; 64], SessionPublic);

/// See the head of this file. Two of them are always equal, and a copy begins empty.
#[derive(Debug, Default)]
pub(crate) struct Checked(Mutex<Remembered>);

/// When the newer half is full it becomes the older one, which is forgotten.
#[derive(Debug, Default)]
struct Remembered {
    newer: BTreeSet<Verified>,
    older: BTreeSet<Verified>,
}

impl Checked {
    /// Did this key sign this?
    pub(crate) fn is_signed(&self, (digest, signature): Statement, key: SessionPublic) -> bool {
        self.verify((digest, signature.0, key))
    }

    /// Remembers a signature that this node has just made, or has verified as part of a frame.
    pub(crate) fn trust(&self, (digest, signature): Statement, key: SessionPublic) {
        self.lock().remember((digest, signature.0, key));
    }

    fn verify(&self, what: Verified) -> bool {
        if self.lock().knows(&what) {
            return true;
        }
        let (digest, signature, key) = &what;
        let verifies = key.verify(digest, signature);
        // a forgery is worked out each time, and takes nobody's place
        if verifies {
            self.lock().remember(what);
        }
        verifies
    }

    fn lock(&self) -> MutexGuard<'_, Remembered> {
        // sets are whole whoever panicked
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Remembered {
    fn knows(&self, what: &Verified) -> bool {
        self.newer.contains(what) || self.older.contains(what)
    }

    fn remember(&mut self, what: Verified) {
        if self.newer.len() >= REMEMBERED {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(what);
    }
}

impl Clone for Checked {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Checked {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Checked {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signed::Signed;
    use crate::trades::{Bounds, Trades};
    use crate::{Accounts, Decision, Judgement, Session, Settlement};
    use synod_wire::message::{TradeConfirm, TradeRequest};
    use synod_wire::trade::{Answer, Reply, Side};
    use synod_wire::{
        Clock, ClusterId, Hash, Incarnation, Message, Offer, SessionKey, Terms, Tick, Token,
        TradeId, Wh,
    };

    const CLUSTER: ClusterId = ClusterId(Hash([7; 32]));
    const FIRST: Incarnation = Incarnation(1);

    fn key(token: u8) -> SessionKey {
        SessionKey::from_bytes(&[token; 32]).expect("a key")
    }

    fn verified(number: u64) -> Verified {
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&number.to_be_bytes());
        (digest, [0; 64], SessionPublic([2; 33]))
    }

    fn knows(accounts: &Accounts, what: &Verified) -> bool {
        accounts.checked.lock().knows(what)
    }

    #[test]
    fn what_has_verified_is_not_worked_out_again_and_counts_for_nothing_else() {
        let (checked, digest) = (Checked::default(), [1; 32]);
        let good = (digest, key(1).sign(&digest), key(1).public());
        assert!(checked.verify(good));
        let (mut text, mut signature, mut signer) = (good, good, good);
        text.0[0] ^= 1;
        signature.1[63] ^= 1;
        signer.2 = key(2).public();
        for forged in [text, signature, signer] {
            assert!(!checked.verify(forged));
            assert!(!checked.lock().knows(&forged), "only what verifies is kept");
        }
        // no signature at all: that it passes shows that nobody looked at it
        checked.lock().remember(verified(1));
        assert!(checked.verify(verified(1)));
        assert!(!checked.clone().verify(verified(1)), "a copy looks itself");
    }

    #[test]
    fn the_newest_are_remembered_and_never_more_than_twice_as_many() {
        let mut all = Remembered::default();
        for number in 0..5 * REMEMBERED as u64 {
            all.remember(verified(number));
            assert!(all.newer.len() + all.older.len() <= 2 * REMEMBERED);
            let oldest = (number + 1).saturating_sub(REMEMBERED as u64);
            assert!(all.knows(&verified(oldest)), "{oldest} of {number}");
        }
        assert!(!all.knows(&verified(0)));
    }

    /// The entry is applied by whoever has heard request and answer: it finds both signatures checked.
    #[test]
    fn whoever_heard_a_trade_has_checked_its_entry_before_it_is_applied() {
        let mut accounts = Accounts::default();
        accounts.genesis(CLUSTER, Wh(1_000));
        let session = |token: u8| Session {
            incarnation: FIRST,
            key: key(token).public(),
        };
        let listed = [1_u8, 2].map(|token| (Token(token.into()), session(token)));
        assert!(accounts.members(listed.into_iter()));
        let tick = Tick {
            incarnation: FIRST,
            sequence: 1,
        };
        let offer = Offer {
            id: TradeId {
                proposer: Token(1),
                incarnation: FIRST,
                sequence: 1,
            },
            side: Side::Sell,
            with: Token(2),
            amount: Wh(10),
            expires_ms: 1_000,
            first: None,
            terms: Terms::default(),
        };
        let request = TradeRequest {
            clock: Clock::default(),
            offer,
            signature: offer.sign(CLUSTER, &key(1)),
        };
        let confirm = TradeConfirm {
            clock: Clock::default(),
            offer,
            offered: request.signature,
            answer: Answer::sign(CLUSTER, &key(2), &offer, FIRST, Reply::Accepted),
        };
        let bounds = Bounds {
            open_max: 1,
            expires_max_ms: 1_000,
        };
        let mut trades = Trades::default();
        let signed = Signed::of(&Message::TradeRequest(request.clone())).expect("a trade");
        let heard = trades.hear(&accounts, bounds, Token(1), tick, &signed);
        assert_eq!(heard, Ok(true));
        let signed = Signed::of(&Message::TradeConfirm(confirm.clone())).expect("a trade");
        let heard = trades.answered(&accounts, bounds, Token(2), tick, &signed);
        assert_eq!(heard, Ok(true));
        let answer = confirm.answer;
        let signatures = [
            (offer.digest(CLUSTER), request.signature.0, key(1).public()),
            (
                answer.digest(CLUSTER, &offer),
                answer.signature.0,
                key(2).public(),
            ),
        ];
        assert!(signatures.iter().all(|what| knows(&accounts, what)));
        let settlement = Settlement {
            offer,
            offered: request.signature,
            answer: Some(answer),
        };
        let judged = accounts.settle(1, 500, &settlement);
        assert_eq!(judged, Judgement::Decided(Decision::Settled));
    }
}
