//! The evidence that this node has verified, its own included. Receipts and clients need it to trust a signer.

use std::collections::BTreeMap;
use std::sync::Arc;
use synod_receipt::Evidence;
use synod_wire::{SessionPublic, Token};

/// A checkpoint can still name a member's previous boot while the next one is being admitted.
const BOOTS_MAX: usize = 2;
/// Twice the most voters. The member that was verified longest ago is dropped first.
const MEMBERS_MAX: usize = 128;

/// Each member's boots, oldest first.
#[derive(Default)]
pub(super) struct VerifiedEvidence(BTreeMap<Token, Vec<Arc<Evidence>>>);

fn session(evidence: &Evidence) -> SessionPublic {
    SessionPublic(evidence.document.statement.binding.session_public)
}

impl VerifiedEvidence {
    pub(super) fn add(&mut self, evidence: Evidence) {
        let token = Token(evidence.document.statement.binding.token);
        if self.0.len() == MEMBERS_MAX && !self.0.contains_key(&token) {
            let members = self.0.iter();
            let oldest = members.min_by_key(|(_, boots)| boots.last().map(|it| it.verified_at));
            let oldest = oldest.map(|(token, _)| *token);
            self.0.retain(|token, _| Some(*token) != oldest);
        }
        let boots = self.0.entry(token).or_default();
        boots.retain(|it| session(it) != session(&evidence));
        if boots.len() == BOOTS_MAX {
            boots.remove(0);
        }
        boots.push(Arc::new(evidence));
    }

    pub(super) fn newest(&self, token: Token) -> Option<Arc<Evidence>> {
        self.0.get(&token)?.last().cloned()
    }

    pub(super) fn find(&self, key: &SessionPublic) -> Option<Arc<Evidence>> {
        let mut all = self.0.values().flatten();
        all.find(|it| session(it) == *key).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_attest::report_data::{Binding, Nonce};
    use synod_attest::{Document, KeyChain, Statement};

    fn key(token: u8, boot: u8) -> SessionPublic {
        let mut key = [token; 33];
        key[0] = boot;
        SessionPublic(key)
    }

    fn evidence(token: u8, boot: u8, verified_at: u64) -> Evidence {
        let binding = Binding {
            chain_id: 1,
            contract: [1; 20],
            token: token.into(),
            instance_id: [token; 20],
            wallet: [token; 20],
            session_public: key(token, boot).0,
            tls_spki: [boot; 32],
        };
        let nonce = Nonce::Challenge([0; 32]);
        let document = Document {
            statement: Statement { binding, nonce },
            quote: Vec::new(),
            event_log: String::new(),
            compose: String::new(),
            vm_config: String::new(),
            key_chain: KeyChain {
                purpose: String::new(),
                derived_public: [0; 33],
                signatures: Vec::new(),
            },
            endorsements: None,
        };
        Evidence::new(verified_at, document)
    }

    #[test]
    fn a_renewal_replaces_its_boot_and_restarts_keep_two_boots() {
        let mut store = VerifiedEvidence::default();
        for (token, boot, at) in [(1, 1, 1), (2, 1, 2), (2, 2, 3), (2, 3, 4), (2, 3, 5)] {
            store.add(evidence(token, boot, at));
        }
        let at = |token, boot| store.find(&key(token, boot)).map(|it| it.verified_at);
        let kept = [at(1, 1), at(2, 1), at(2, 2), at(2, 3)];
        assert_eq!(kept, [Some(1), None, Some(3), Some(5)]);
        assert_eq!(store.newest(Token(2)).unwrap().verified_at, 5);
    }

    #[test]
    fn a_full_store_drops_the_member_that_was_verified_longest_ago() {
        let mut store = VerifiedEvidence::default();
        for token in 1..=MEMBERS_MAX as u8 {
            store.add(evidence(token, 1, token.into()));
        }
        store.add(evidence(1, 1, 500));
        store.add(evidence(200, 1, 501));
        assert_eq!(store.0.len(), MEMBERS_MAX);
        assert!(store.newest(Token(1)).is_some() && store.newest(Token(2)).is_none());
    }
}
