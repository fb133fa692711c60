//! Checks a leader's queued entries again just before they are written. The ledger repeats an entry that is dropped
//! here for as long as it is needed.

use crate::accounts::is_due;
use crate::{Accounts, Ledger, Settlement};
use synod_wire::batch::Batch;
use synod_wire::{Incarnation, Token};

impl Accounts {
    /// Whether to write a settlement at `now_ms`, in Unix milliseconds. A duplicate would delay trades that may expire
    /// meanwhile. An expiry that is written too early raises an alarm about the leader.
    pub fn awaits(&self, settlement: &Settlement, now_ms: u64) -> bool {
        settlement.is_due(now_ms) && !self.is_decided(&settlement.offer.id)
    }

    /// [`Self::awaits`] for a batch.
    pub fn awaits_batch(&self, batch: &Batch, now_ms: u64) -> bool {
        let (expires_ms, is_answered) = (batch.offers()[0].expires_ms, batch.answerer().is_some());
        is_due(expires_ms, is_answered, now_ms) && !batch.ids().all(|id| self.is_decided(&id))
    }

    /// Whether this session may be closed. One that is not listed yet must wait, and an older one needs no closing.
    pub fn may_close(&self, token: Token, incarnation: Incarnation) -> bool {
        let session = self.session(token);
        session.is_some_and(|session| session.incarnation == incarnation)
    }
}

impl Ledger {
    /// If this node needs a new session to trade: the members whose sessions are closed, in ascending order.
    pub fn closed_sessions(&self, accounts: &Accounts) -> Option<Vec<Token>> {
        let sessions = accounts.sessions();
        let closed = sessions.filter(|(t, s)| accounts.closed(*t, s.incarnation).is_some());
        let ours = self.is_closed(accounts) && self.is_listed(accounts);
        ours.then(|| closed.map(|(token, _)| token).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, Session, Settings};
    use std::sync::Arc;
    use synod_wire::trade::Side;
    use synod_wire::{ClusterId, Hash, Offer, SessionKey, Terms, TradeId, Wh};

    const CLUSTER: ClusterId = ClusterId(Hash::ZERO);
    const BOOT: Incarnation = Incarnation(1);

    fn key() -> SessionKey {
        SessionKey::from_bytes(&[7; 32]).expect("a key")
    }

    fn accounts() -> Accounts {
        let session = Session {
            incarnation: BOOT,
            key: key().public(),
        };
        let mut accounts = Accounts::default();
        accounts.genesis(CLUSTER, Wh(10));
        accounts.members((1..=3).map(|token| (Token(token), session)));
        accounts
    }

    #[test]
    fn an_expiry_is_written_once_and_not_early() {
        let offer = Offer {
            id: TradeId {
                proposer: Token(1),
                incarnation: BOOT,
                sequence: 1,
            },
            side: Side::Sell,
            with: Token(2),
            amount: Wh(1),
            expires_ms: 1_000,
            first: None,
            terms: Terms::default(),
        };
        let expiry = Settlement {
            offer,
            offered: offer.sign(CLUSTER, &key()),
            answer: None,
        };
        let mut accounts = accounts();
        assert!(!accounts.awaits(&expiry, 1_000));
        assert!(accounts.awaits(&expiry, 1_001));
        accounts.settle(5, 1_001, &expiry);
        assert!(!accounts.awaits(&expiry, 1_002));
    }

    #[test]
    fn only_listed_sessions_are_closed_and_only_their_owners_restart() {
        let me = Identity {
            token: Token(2),
            incarnation: BOOT,
            cluster: CLUSTER,
            session: Arc::new(key()),
        };
        let (ledger, mut accounts) = (Ledger::new(Settings::default(), me), accounts());
        assert!(accounts.may_close(Token(3), BOOT));
        assert!(!accounts.may_close(Token(3), Incarnation(2)));
        assert!(!accounts.may_close(Token(4), BOOT));
        accounts.close(Token(3), BOOT, 0);
        assert_eq!(ledger.closed_sessions(&accounts), None);
        accounts.close(Token(2), BOOT, 0);
        let closed = ledger.closed_sessions(&accounts);
        assert_eq!(closed, Some(vec![Token(2), Token(3)]));
    }
}
