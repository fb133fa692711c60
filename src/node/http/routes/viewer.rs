//! Which keys and operations a caller may see in receipts and signed reads.

use super::prelude::*;
use crate::http::request::requester::Requester;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use std::convert::Infallible;
use synod_kv::{Action, Identity, KeyRange, Kv};
use synod_proof::{KvChange, Operation, ReadRequest};
use synod_wire::Address;

pub(super) const KEYS_NEED: &str = "what the etcd API needs: a user, the API token or an app's certificate, and TLS \
    from another machine";

pub(super) struct Viewer {
    /// The namespace. `None` is the shared keyspace.
    pub app: Option<Address>,
    keys: Keys,
}

enum Keys {
    None,
    /// All of its namespace.
    All,
    /// All, until users and roles are enforced. A development node asks for no credential.
    UntilEnforced,
    OfUser(Identity),
}

impl FromRequestParts<Shared> for Viewer {
    type Rejection = Infallible;

    /// The etcd API's rule: keys need an encrypted connection, and a wallet's signature gives no access to them.
    async fn from_request_parts(parts: &mut Parts, backend: &Shared) -> Result<Self, Infallible> {
        let requester = Requester::from_request_parts(parts, backend).await?;
        let client = parts.extensions.get::<Client>();
        let is_open = Node::of(backend).is_ok_and(|Node(node)| node.config.http_token.is_none());
        let keys = match requester {
            Requester::User => {
                let user = parts.extensions.get::<Identity>().cloned();
                Keys::OfUser(user.expect("the guard adds a user's identity"))
            }
            _ if !client.is_some_and(|it| it.encrypted || it.is_local()) => Keys::None,
            Requester::Signer(_) => Keys::None,
            Requester::Address(Some(_)) if is_open => Keys::UntilEnforced,
            Requester::App(_) | Requester::Address(_) => Keys::All,
        };
        let app = requester.app();
        Ok(Self { app, keys })
    }
}

/// `store` is the shared keyspace, which has the users.
impl Viewer {
    pub(super) fn is_user(&self) -> bool {
        matches!(self.keys, Keys::OfUser(_))
    }

    /// Whether its credential is one that can open keys.
    pub(super) fn may_see_keys(&self, store: &Kv) -> bool {
        self.may(store, Action::AsUser)
    }

    pub(super) fn may_read(&self, store: &Kv, request: &ReadRequest) -> bool {
        self.may_read_range(store, &request.key, &request.range_end)
    }

    /// A receipt shows its whole operation, so a user must be allowed to read every key in it.
    pub(super) fn may_see(&self, store: &Kv, operation: &Operation) -> bool {
        operation.app() == self.app
            && match operation {
                Operation::Kv(write) => {
                    let mut changes = write.changes.iter();
                    self.may_see_keys(store) && changes.all(|it| self.may_see_change(store, it))
                }
                Operation::Read(read) => self.may_read(store, &read.request),
                _ => !self.is_user() || self.may(store, Action::AsRoot),
            }
    }

    fn may_see_change(&self, store: &Kv, change: &KvChange) -> bool {
        match change {
            KvChange::Put { key, .. } => self.may_read_range(store, key, &[]),
            KvChange::Delete { key, end, .. } => self.may_read_range(store, key, end),
            // The end of a lease does not say which keys it has deleted.
            _ => self.may(store, Action::Read(&KeyRange::prefix(""))),
        }
    }

    fn may_read_range(&self, store: &Kv, key: &[u8], end: &[u8]) -> bool {
        let range = KeyRange::new(key.to_vec(), end.to_vec());
        self.may(store, Action::Read(&range))
    }

    fn may(&self, store: &Kv, action: Action) -> bool {
        match &self.keys {
            Keys::None => false,
            Keys::All => true,
            Keys::UntilEnforced => !store.auth().is_enabled(),
            Keys::OfUser(user) => store.authorize(user, action).is_ok(),
        }
    }
}
