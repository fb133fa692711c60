//! Checks the wallet's key chain against the statement and the policy's KMS root.
//!
//! The purpose and the app come from the statement and the event log, not from the chain. Without a KMS root, the check
//! is shown as not configured.

use crate::checks::{Checklist, Line, Trust};
use crate::parse::report_data::Binding;
use crate::parse::{Evidence, KeyChain, keychain};
use crate::policy::Policy;
use crate::policy::guest::Guest;
use crate::text::printable;

const PART: &str = "keys";

/// `bound` says whether the statement is proven. `guest` comes from the event log.
pub(crate) fn verify(
    checks: &mut Checklist,
    bound: Trust,
    guest: Option<&Guest>,
    evidence: &Evidence<'_>,
    policy: &Policy,
) {
    let root = policy
        .kms_root
        .map(|root| format!("0x{}", hex::encode(root)));
    let Some(chain) = evidence.key_chain else {
        let line =
            |expected: String| Line::new(PART, "key chain", expected, "none in the evidence");
        match root {
            None => checks.unset(line("nothing".to_owned())),
            Some(root) => {
                let line = line(format!("a chain to KMS root {root}"));
                checks.record(Trust::Proven, line, false);
            }
        }
        return;
    };
    match evidence.statement {
        Some(statement) => wallet(checks, bound, chain, &statement.binding),
        None => {
            let found = printable(&chain.purpose);
            checks.unset(Line::new(PART, "key purpose", "nothing", found));
            let found = wallet_of(chain);
            checks.unset(Line::new(PART, "wallet's key", "nothing", found));
        }
    }
    match guest {
        None => {
            let expected = root.map_or("nothing".to_owned(), |root| format!("KMS root {root}"));
            checks.unreached(Line::new(PART, "key chain", expected, "unknown app"));
        }
        Some(guest) => kms_root(checks, guest, chain, policy),
    }
}

/// Checks that the key was derived for this member's purpose, and that it is the wallet's.
fn wallet(checks: &mut Checklist, bound: Trust, chain: &KeyChain, binding: &Binding) {
    let purpose = format!(
        "synod-v1:{}:0x{}:{}",
        binding.chain_id,
        hex::encode(binding.contract),
        hex::encode(binding.instance_id)
    );
    let found = printable(&chain.purpose);
    let same = chain.purpose == purpose;
    checks.record(bound, Line::new(PART, "key purpose", purpose, found), same);
    let expected = format!("0x{}", hex::encode(binding.wallet));
    let line = Line::new(PART, "wallet's key", expected, wallet_of(chain));
    checks.equal(bound, line);
}

fn wallet_of(chain: &KeyChain) -> String {
    keychain::address_of(&chain.derived_public).map_or_else(
        || "an invalid key".to_owned(),
        |address| format!("0x{}", hex::encode(address)),
    )
}

fn kms_root(checks: &mut Checklist, guest: &Guest, chain: &KeyChain, policy: &Policy) {
    let KeyChain {
        purpose,
        derived_public,
        signatures,
    } = chain;
    let app = &guest.identity.app_id;
    let signer = keychain::signer(derived_public, purpose, app, signatures);
    let end = signer.map(|(key, _)| keychain::address(&key));
    let found = match &end {
        Ok(address) => format!("0x{}", hex::encode(address)),
        Err(refused) => refused.to_string(),
    };
    let Some(root) = policy.kms_root else {
        checks.unset(Line::new(PART, "key chain", "nothing", found));
        return;
    };
    let holds = end == Ok(root);
    let expected = format!("KMS root 0x{}", hex::encode(root));
    let line = Line::new(PART, "key chain", expected, found);
    checks.record(guest.trust, line, holds);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::{Outcome, Reason};
    use crate::parse::Statement;
    use crate::parse::event_log::Identity;
    use crate::parse::report_data::Nonce;
    use k256::ecdsa::SigningKey;
    use sha3::{Digest as _, Keccak256};

    fn key(byte: u8) -> SigningKey {
        SigningKey::from_slice(&[byte; 32]).unwrap()
    }

    fn public(key: &SigningKey) -> [u8; 33] {
        let point = key.verifying_key().to_encoded_point(true);
        point.as_bytes().try_into().unwrap()
    }

    fn sign(key: &SigningKey, message: &[u8]) -> Vec<u8> {
        let hash = Keccak256::digest(message);
        let (signature, recovery) = key.sign_prehash_recoverable(&hash).unwrap();
        [&signature.to_bytes()[..], &[recovery.to_byte()]].concat()
    }

    /// KMS 1, app 2, wallet 3: the case that a test may spoil.
    struct Case {
        chain: Option<KeyChain>,
        statement: Statement,
        app_id: [u8; 20],
        policy: Policy,
    }

    fn check(change: impl FnOnce(&mut Case)) -> Checklist {
        let (kms, app, wallet) = (key(1), key(2), key(3));
        let app_id = [0x22; 20];
        let contract = "11".repeat(20);
        let purpose = format!("synod-v1:31337:0x{contract}:{}", "33".repeat(20));
        let claim = format!("{purpose}:{}", hex::encode(public(&wallet)));
        let issued = [&b"dstack-kms-issued:"[..], &app_id, &public(&app)].concat();
        let mut case = Case {
            chain: Some(KeyChain {
                purpose,
                derived_public: public(&wallet),
                signatures: vec![sign(&app, claim.as_bytes()), sign(&kms, &issued)],
            }),
            statement: Statement {
                binding: Binding {
                    chain_id: 31337,
                    contract: [0x11; 20],
                    token: 1,
                    instance_id: [0x33; 20],
                    wallet: keychain::address(wallet.verifying_key()),
                    session_public: [4; 33],
                    tls_spki: [5; 32],
                },
                nonce: Nonce::Challenge([6; 32]),
            },
            app_id,
            policy: Policy {
                kms_root: Some(keychain::address(kms.verifying_key())),
                ..Policy::default()
            },
        };
        change(&mut case);
        let guest = Guest {
            trust: Trust::Proven,
            identity: Identity {
                app_id: case.app_id,
                compose_hash: [0; 32],
                instance_id: None,
                key_provider: String::new(),
            },
        };
        let evidence = Evidence {
            quote: &[],
            event_log: "",
            compose: None,
            vm_config: None,
            statement: Some(&case.statement),
            key_chain: case.chain.as_ref(),
        };
        let mut checks = Checklist::default();
        let trust = Trust::Proven;
        verify(&mut checks, trust, Some(&guest), &evidence, &case.policy);
        checks
    }

    #[test]
    fn a_chain_for_this_member_that_ends_at_the_root_passes() {
        let checks = check(|_| ());
        assert_eq!(checks.reason, None);
        let passed = |check: &crate::Check| check.outcome == Outcome::Passed;
        assert!(checks.list.len() == 3 && checks.list.iter().all(passed));
    }

    #[test]
    fn chain_for_another_member_app_or_root_is_rejected() {
        let reason = |change: fn(&mut Case)| check(change).reason;
        let purpose = Some(Reason::Check("key purpose"));
        assert_eq!(reason(|c| c.statement.binding.chain_id = 1), purpose);
        assert_eq!(reason(|c| c.statement.binding.contract[0] ^= 1), purpose);
        assert_eq!(reason(|c| c.statement.binding.instance_id[0] ^= 1), purpose);
        let wallet = Some(Reason::Check("wallet's key"));
        assert_eq!(reason(|c| c.statement.binding.wallet[0] ^= 1), wallet);
        let chain = Some(Reason::Check("key chain"));
        assert_eq!(reason(|c| c.app_id[0] ^= 1), chain);
        assert_eq!(reason(|c| c.policy.kms_root = Some([9; 20])), chain);
        assert_eq!(reason(|c| c.chain = None), chain);
        let unsigned = |c: &mut Case| {
            let chain = c.chain.as_mut().unwrap();
            chain.signatures[1].clear();
        };
        assert_eq!(check(unsigned).reason, chain);
    }

    #[test]
    fn chain_is_shown_as_not_configured_without_a_root() {
        let checks = check(|case| case.policy.kms_root = None);
        let line = checks.list.iter().find(|check| check.name == "key chain");
        assert_eq!(line.unwrap().outcome, Outcome::NotConfigured);
        assert_eq!(checks.reason, None);
    }
}
