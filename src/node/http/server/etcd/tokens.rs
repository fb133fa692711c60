//! Session tokens for etcd clients: `<expiry in Unix seconds>.<HMAC-SHA256 in hex>`.
//!
//! The key depends only on the API token and the cluster. So a node stores nothing, and every node with the same API
//! token accepts a session token, also after a restart. Changing the API token revokes all of them.
//!
//! A session does not expire. Some clients log in only once and later move to any node, which cannot know whether the
//! session was in use elsewhere. Only nodes of release 0.2.0 act on the expiry.

use crate::config::TokenHash;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use synod_wire::ballot::Domain;

/// What release 0.2.0 accepts.
const LIFETIME_S: u64 = 24 * 3_600;

/// What a request presents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential {
    Valid,
    Missing,
    Invalid,
}

pub(super) struct Tokens {
    api_token: TokenHash,
    /// Keyed, and already fed with everything but the expiry.
    mac: Hmac<Sha256>,
}

impl Tokens {
    pub(super) fn new(api_token: TokenHash, domain: Domain) -> Self {
        let mac = api_token
            .mac()
            .chain_update(b"synod etcd session v1")
            .chain_update(domain.chain_id.to_be_bytes())
            .chain_update(domain.contract.0);
        Self { api_token, mac }
    }

    /// A session token, if the password is the API token.
    pub(super) fn issue(&self, password: &str, now_s: u64) -> Option<String> {
        self.is_api_token(password).then(|| {
            let expiry_s = now_s.saturating_add(LIFETIME_S);
            let tag = self.mac_of(expiry_s).finalize().into_bytes();
            format!("{expiry_s}.{}", hex::encode(tag))
        })
    }

    /// Accepts a session token, or the API token itself. Neither comparison leaks a secret through its duration.
    pub(super) fn check(&self, token: Option<&str>) -> Credential {
        let Some(token) = token else {
            return Credential::Missing;
        };
        match self.expiry_s(token) {
            Some(_) => Credential::Valid,
            None if self.is_api_token(token) => Credential::Valid,
            None => Credential::Invalid,
        }
    }

    /// `None` unless the token is a genuine session token.
    fn expiry_s(&self, token: &str) -> Option<u64> {
        let (expiry_s, digits) = token.split_once('.')?;
        let (expiry_s, mut tag) = (expiry_s.parse().ok()?, [0; 32]);
        hex::decode_to_slice(digits, &mut tag).ok()?;
        self.mac_of(expiry_s).verify_slice(&tag).ok()?;
        Some(expiry_s)
    }

    fn mac_of(&self, expiry_s: u64) -> Hmac<Sha256> {
        self.mac.clone().chain_update(expiry_s.to_be_bytes())
    }

    fn is_api_token(&self, text: &str) -> bool {
        self.api_token.shown(Some(("bearer", text)))
    }
}

#[cfg(test)]
mod tests {
    use super::Credential::{Invalid, Missing, Valid};
    use super::*;
    use synod_wire::Address;

    const PASSWORD: &str = "0123456789abcdef0123456789abcdef";
    const NOW: u64 = 1_800_000_000;

    fn node(password: &str, chain_id: u64) -> Tokens {
        let contract = Address([7; 20]);
        let domain = Domain { chain_id, contract };
        Tokens::new(TokenHash::of(password).unwrap(), domain)
    }

    #[test]
    fn a_session_of_any_age_works_on_every_node_with_the_same_api_token() {
        let token = node(PASSWORD, 1).issue(PASSWORD, 0).unwrap();
        let check = |node: Tokens| node.check(Some(&token));
        assert_eq!(check(node(PASSWORD, 1)), Valid);
        assert_eq!(check(node(PASSWORD, 2)), Invalid);
        assert_eq!(check(node(&"x".repeat(32), 1)), Invalid);
    }

    #[test]
    fn a_session_cannot_be_altered_or_used_as_a_password() {
        let node = node(PASSWORD, 1);
        let token = node.issue(PASSWORD, NOW).unwrap();
        let (_, tag) = token.split_once('.').unwrap();
        let extended = format!("{}.{tag}", NOW + LIFETIME_S + 1);
        for forged in [&extended, &token[..token.len() - 2], "", ".", tag] {
            assert_eq!(node.check(Some(forged)), Invalid, "{forged}");
        }
        assert_eq!(node.issue(&token, NOW), None);
        assert_eq!(node.issue("", NOW), None);
        assert_eq!(node.check(Some(PASSWORD)), Valid);
        assert_eq!(node.check(None), Missing);
    }
}
