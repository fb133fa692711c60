//! What the services need from the node that mounts them: the state of the cluster, and decisions about access.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use std::sync::Arc;
use synod_wire::{Address, Token};

/// This node's view of the cluster.
pub trait Node: Send + Sync + 'static {
    /// Whether this process has caught up after its start, and its state can be trusted. Every request calls it.
    fn is_readable(&self) -> bool;

    /// The leader, if this node believes that one is alive. A leader names itself only while it has a quorum.
    fn leader(&self) -> Option<Token>;

    /// Whether this node sees the cluster commit. A follower can hear a leader that has lost its quorum.
    fn sees_commits(&self) -> bool {
        self.leader().is_some()
    }

    /// Asks this leader to hand over to a voter. Returns `false` if the node does not support that.
    fn move_leader(&self, _to: Token) -> bool {
        false
    }

    /// The file for `etcdctl snapshot save`, if the node makes backups. An incomplete one ends with an error.
    fn backup(&self) -> Option<BoxStream<'static, Result<Bytes, String>>> {
        None
    }

    /// Like [`Self::backup`], for a user, whose download must not hold back an operator's.
    fn backup_for_user(&self) -> Option<BoxStream<'static, Result<Bytes, String>>> {
        self.backup()
    }

    /// Says why this node's memory or disk is too small for these quotas.
    fn check_quotas(&self, _shared_bytes: u64, _all_apps_bytes: u64) -> Result<(), String> {
        Ok(())
    }

    /// Called once the node has caught up, and whenever the owner's quotas of the shared keyspace and of all namespaces
    /// change. Returns the memory that they leave to clients, or `None` to keep it.
    fn follow_quotas(&self, _decided_bytes: Option<(u64, u64)>) -> Option<u64> {
        None
    }

    /// The members, or none while the node does not know them. `authority` is the host and port that the client has dialled.
    fn members(&self, authority: Option<&str>) -> Vec<Member>;
}

/// An extension of requests that arrived over TLS. Their member list has only `https://` URLs.
#[derive(Clone, Copy, Debug)]
pub struct Encrypted;

/// An entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The token, which is also the member id.
    pub token: Token,
    /// The name that clients show.
    pub name: String,
    /// The addresses for other nodes.
    pub peer_urls: Vec<String>,
    /// The URLs of its API. Some clients dial them.
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
}

impl Member {
    /// A voter without addresses.
    pub fn new(token: Token) -> Self {
        Self {
            token,
            name: format!("synod-{}", token.0),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: false,
        }
    }
}

/// The connection of a request. A server may put an `Arc<dyn Connection>` into the request's extensions.
pub trait Connection: Send + Sync + 'static {
    /// Waits until the client's rate limit allows another call. Keep-alives skip this.
    fn pace(&self) -> BoxFuture<'_, ()>;

    /// Closes the connection, to free the responses that its client has not read.
    fn close(&self);

    /// Means the same as the request extension [`crate::Encrypted`].
    fn is_encrypted(&self) -> bool {
        false
    }
}

/// Checks the credentials of one connection.
pub trait Access: Send + Sync + 'static {
    /// Checks the token of a request, or of a stream when it opens. `/version`, `MemberList`, `Authenticate` and
    /// `AuthStatus` skip this, because clients call them before they log in.
    fn authorize(&self, token: Option<&[u8]>) -> Result<(), Denied>;

    /// Checks a name and password, and returns a token. If it fails, the cluster's users are tried.
    fn authenticate(&self, name: &str, password: &str) -> Result<String, Denied>;

    /// Whether clients need a token.
    fn is_enabled(&self) -> bool;

    /// The caller whose permissions limit a request to the shared keyspace. With `None`, it may do everything.
    fn identity(&self) -> Option<&synod_kv::Identity> {
        None
    }

    /// The application whose namespace the connection uses, or `None` for the shared keyspace.
    fn app(&self) -> Option<Address> {
        None
    }

    /// The request's connection. Passing it in the request's extensions takes three allocations.
    fn connection(&self) -> Option<Arc<dyn Connection>> {
        None
    }
}

/// Admits every request.
#[derive(Clone, Copy, Debug)]
pub struct Open;

impl Access for Open {
    fn authorize(&self, _: Option<&[u8]>) -> Result<(), Denied> {
        Ok(())
    }

    fn authenticate(&self, _: &str, _: &str) -> Result<String, Denied> {
        Err(Denied::AuthNotEnabled)
    }

    fn is_enabled(&self) -> bool {
        false
    }
}

/// Admits every request of a connection that has proved this app id, and confines it to that application's namespace.
#[derive(Clone, Copy)]
pub struct Attested(pub Address);

impl Access for Attested {
    fn authorize(&self, _: Option<&[u8]>) -> Result<(), Denied> {
        Ok(())
    }

    fn authenticate(&self, _: &str, _: &str) -> Result<String, Denied> {
        Err(Denied::AuthNotEnabled)
    }

    fn is_enabled(&self) -> bool {
        false
    }

    fn app(&self) -> Option<Address> {
        Some(self.0)
    }
}

/// Why a request is refused. Clients get etcd's error for each reason, and act on it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Denied {
    /// There is no token. Clients then log in.
    NoToken,
    /// The token is wrong or has expired. Clients then log in again.
    InvalidToken,
    /// The name or the password is wrong.
    BadPassword,
    /// No login is needed. Clients then go on without a token.
    AuthNotEnabled,
    /// The client exceeds a rate limit.
    TooManyRequests,
    /// The client has used up its share of the connections.
    TooManyConnections,
    /// Any other reason, with the text for the client.
    Forbidden(String),
    /// The node cannot decide until it has caught up.
    NotReady,
}
