//! The client whose quota of idempotency keys and sessions a request uses: its app, its signer or its address.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use std::convert::Infallible;
use std::net::IpAddr;
use synod_counter::ClientId;
use synod_net::quota::client_key;
use synod_wire::Address;

/// The server adds it to the extensions of a request, after it has verified any signature.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requester {
    /// An attested caller.
    App(Address),
    Signer(Address),
    /// One of etcd's users. The extensions also have its [`synod_kv::Identity`].
    User,
    /// `None` on the control socket.
    Address(Option<IpAddr>),
}

impl Requester {
    /// The namespace that the request may see. `None` is the one that operators share.
    pub(crate) fn app(self) -> Option<Address> {
        match self {
            Self::App(app) => Some(app),
            Self::Signer(_) | Self::User | Self::Address(_) => None,
        }
    }

    pub(crate) fn id(self) -> ClientId {
        ClientId::of(&match self {
            Self::App(app) => format!("app {app}"),
            Self::Signer(account) => format!("account {account}"),
            Self::Address(Some(address)) => format!("address {}", client_key(address)),
            Self::User => "user".to_owned(),
            Self::Address(None) => "control socket".to_owned(),
        })
    }
}

impl<S: Sync> FromRequestParts<S> for Requester {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(*parts
            .extensions
            .get()
            .expect("the guard precedes every handler"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_an_account_an_ipv4_address_or_an_ipv6_network() {
        let at = |text: &str| Requester::Address(Some(text.parse().unwrap())).id();
        assert_eq!(at("2001:db8:1:2::1"), at("2001:db8:1:2:ffff::9"));
        let signer = |byte| Requester::Signer(Address([byte; 20])).id();
        let all = [
            at("10.0.0.1"),
            at("10.0.0.2"),
            at("2001:db8::1"),
            signer(1),
            signer(2),
        ];
        assert_eq!(std::collections::BTreeSet::from(all).len(), all.len());
    }
}
