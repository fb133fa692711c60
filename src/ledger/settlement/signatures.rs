//! A cache of verified signatures. A trade's two signatures are checked on receipt, when the leader writes the entry,
//! and when it is applied, for which a client waits. Validity depends only on the digest, the key and the signature, so
//! the cache changes no result. A node that missed the messages verifies them when it applies the entry.

use super::signed::Statement;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_wire::SessionPublic;

/// The size of each half of the cache. An entry takes about 130 bytes.
const REMEMBERED: usize = 1_024;

/// The whole digest, signature and key, so a false hit would require breaking ECDSA.
type Verified = ([u8; 32], [u8; 64], SessionPublic);

/// Any two caches are equal, and a clone starts empty.
#[derive(Debug, Default)]
pub(crate) struct SignatureCache(Mutex<Remembered>);

/// When the newer half is full, it replaces the older one.
#[derive(Debug, Default)]
struct Remembered {
    newer: BTreeSet<Verified>,
    older: BTreeSet<Verified>,
}

impl SignatureCache {
    /// Whether this key made the signature.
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
        // A forgery is verified each time, so it evicts nothing.
        if verifies {
            self.lock().remember(what);
        }
        verifies
    }

    fn lock(&self) -> MutexGuard<'_, Remembered> {
        // A panic cannot leave the sets inconsistent.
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

impl Clone for SignatureCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for SignatureCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SignatureCache {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broadcast::Envelope;
    use crate::settlement::Signed;
    use crate::{Accounts, Decision, Identity, Judgement, Ledger, Session, Settings, Settlement};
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
        accounts.signatures.lock().knows(what)
    }

    #[test]
    fn a_cached_signature_skips_verification_and_validates_no_other() {
        let (signatures, digest) = (SignatureCache::default(), [1; 32]);
        let good = (digest, key(1).sign(&digest), key(1).public());
        assert!(signatures.verify(good));
        let (mut text, mut signature, mut signer) = (good, good, good);
        text.0[0] ^= 1;
        signature.1[63] ^= 1;
        signer.2 = key(2).public();
        for forged in [text, signature, signer] {
            assert!(!signatures.verify(forged));
            assert!(
                !signatures.lock().knows(&forged),
                "only what verifies is kept"
            );
        }
        // An invalid signature passes once it is cached, so it was not verified again.
        signatures.lock().remember(verified(1));
        assert!(signatures.verify(verified(1)));
        assert!(
            !signatures.clone().verify(verified(1)),
            "a copy looks itself"
        );
    }

    #[test]
    fn the_cache_keeps_the_newest_signatures_within_its_bound() {
        let mut all = Remembered::default();
        for number in 0..5 * REMEMBERED as u64 {
            all.remember(verified(number));
            assert!(all.newer.len() + all.older.len() <= 2 * REMEMBERED);
            let oldest = (number + 1).saturating_sub(REMEMBERED as u64);
            assert!(all.knows(&verified(oldest)), "{oldest} of {number}");
        }
        assert!(!all.knows(&verified(0)));
    }

    fn record(accounts: &Accounts, [request, answer]: [Envelope<Signed>; 2]) {
        let me = Identity {
            token: Token(3),
            incarnation: FIRST,
            cluster: CLUSTER,
            session: key(3).into(),
        };
        Ledger::new(Settings::default(), me).step(0, accounts, |negotiation, cx| {
            assert_eq!(negotiation.trades.on_request(cx, &request), Ok(true));
            assert_eq!(negotiation.trades.on_answer(cx, &answer), Ok(true));
        });
    }

    /// A node that received the request and the answer has both signatures cached when it applies the entry.
    #[test]
    fn receiving_a_trade_caches_the_signatures_of_its_entry() {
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
        let messages = [
            (Token(1), Message::TradeRequest(request.clone())),
            (Token(2), Message::TradeConfirm(confirm.clone())),
        ];
        record(
            &accounts,
            messages.map(|(from, message)| {
                let body = Signed::of(&message).expect("a trade");
                Envelope { from, tick, body }
            }),
        );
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
