//! Access control for the etcd API. It runs before any of a request's body is read.
//!
//! A request from another machine must be encrypted up to this process. It needs the API token, or a session token from
//! `Authenticate`, unless the API is open. Requests with a credential are not rate limited, and their connection
//! becomes trusted. The others are limited in rate, size and number.
//!
//! A certificate under `--http-client-ca` takes the place of the token.
//!
//! Once users and roles are enforced, only the API token and the control socket may do everything. Every other caller
//! gets an [`Identity`], whose permissions the API checks.
//!
//! An attested app needs no token. It is rate limited, and reaches only its own namespace.

mod tokens;

use super::access::Authorizer;
use super::guard::with_common_headers;
use super::slots::{Slot, hold_until_sent};
use crate::clock::unix_seconds;
use crate::http::request::Client;
use crate::observe::refusals::Refusal;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, Request, Version, header};
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::Limited;
use hyper::body::Incoming;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use synod_etcd::{Access, Attested, Connection, Denied, Etcd, Open};
use synod_kv::Identity;
use tokens::{Credential, Tokens};

/// The body of a request without a credential. A login has a name and at most 512 bytes of password.
pub(crate) const ANONYMOUS_BODY_LEN_MAX: usize = 4 << 10;
const LOGIN_PATHS: [&str; 3] = [
    "/etcdserverpb.Auth/Authenticate",
    "/v3/auth/authenticate",
    "/v3beta/auth/authenticate",
];
const HEALTH_SERVICE: &str = "/grpc.health.v1.Health/";
/// etcd's JSON gateway passes a header with this prefix on as gRPC metadata.
static TOKEN_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static("token"),
    header::AUTHORIZATION,
    HeaderName::from_static("grpc-metadata-token"),
];
const NOT_ENCRYPTED: &str = "the etcd API needs TLS that ends inside the node, but this request arrived unencrypted. \
    Run the node with --http-tls cluster and use https://. Behind a dstack gateway, use the passthrough name, which has \
    an s after the port. If the request contained the API token, replace that token";
const FOREIGN_ORIGIN: &str = "cross-site requests are not allowed, and the host name must be an IP address, localhost \
    or a name in --http-names";
const NO_API_TOKEN: &str = "the etcd API needs a credential, but this node has no password. Start the node with \
    --http-token, or present a certificate under its --http-client-ca";

type Responding = BoxFuture<'static, Result<Response, Infallible>>;

pub(super) struct EtcdGuard {
    etcd: Etcd,
    /// `None` on the control socket, where the file mode controls access.
    authorizer: Option<Arc<Authorizer>>,
    tokens: Option<Tokens>,
}

impl EtcdGuard {
    pub(super) fn new(etcd: Etcd, authorizer: Option<Arc<Authorizer>>) -> Arc<Self> {
        let access = authorizer.as_deref().map(Authorizer::policy);
        let tokens = access.and_then(|it| Some(Tokens::new(it.token.clone()?, it.domain)));
        Arc::new(Self {
            etcd,
            authorizer,
            tokens,
        })
    }

    pub(super) fn respond(
        self: &Arc<Self>,
        mut request: Request<Incoming>,
        client: &Client,
        slot: &Arc<Slot>,
        connection: &Arc<dyn Connection>,
    ) -> Responding {
        if self.authorizer.is_none() || client.app.is_some() {
            request.extensions_mut().insert(Arc::clone(connection));
        }
        let Some(authorizer) = &self.authorizer else {
            // Watches must not use up the control socket's few connections.
            slot.trust();
            return self.handle(request, Arc::new(Open));
        };
        if let Err(why) = check_transport(authorizer, &request, client) {
            return refuse(&request, why, slot);
        }
        if let Some(app) = client.app {
            return match slot.trust_app(app) {
                true => self.handle(request, Arc::new(Attested(app))),
                false => refuse(&request, Denied::TooManyConnections, slot),
            };
        }
        if let Some(response) = self.etcd.divert_write(&request) {
            return refuse_with(&request, response, slot);
        }
        self.identify(authorizer, request, client, slot, connection)
    }

    /// Finds out who calls the shared keyspace.
    fn identify(
        self: &Arc<Self>,
        authorizer: &Authorizer,
        request: Request<Incoming>,
        client: &Client,
        slot: &Arc<Slot>,
        connection: &Arc<dyn Connection>,
    ) -> Responding {
        let token = presented(request.headers());
        let caller = |identity| Caller {
            guard: Arc::clone(self),
            connection: Arc::clone(connection),
            address: client.address,
            identity,
        };
        if self
            .tokens
            .as_ref()
            .is_some_and(|it| it.check(token) == Credential::Valid)
        {
            return self.respond_to(caller(Ok(None)), request, slot);
        }
        // As in etcd, a user's token takes precedence over a certificate.
        let without_token = client
            .certified
            .clone()
            .or(authorizer.policy().open.then_some(Identity::Anonymous));
        let ignores_token =
            without_token.is_some() && (token.is_none() || !self.etcd.enforces_roles());
        // Before `auth enable`, a session must not take away what a caller has without it.
        let claim = token.and_then(|token| match without_token {
            Some(_) => Etcd::claim(token),
            None => Etcd::claim(token),
        });
        if let Some(claim) = claim {
            match self.etcd.check_session(&claim) {
                Ok(()) => return self.respond_to(caller(Ok(Some(claim))), request, slot),
                Err(Denied::InvalidToken) if ignores_token => {}
                Err(why) => {
                    return self.respond_after_catching_up(caller(Err(why)), claim, request, slot);
                }
            }
        }
        if ignores_token {
            return self.respond_to(caller(Ok(without_token)), request, slot);
        }
        let path = request.uri().path();
        let is_public = path.starts_with(HEALTH_SERVICE) || LOGIN_PATHS.contains(&path);
        if self.tokens.is_none() && !is_public && !self.etcd.enforces_roles() {
            return refuse(&request, Denied::Forbidden(NO_API_TOKEN.to_owned()), slot);
        }
        let why = token.map_or(Denied::NoToken, |_| Denied::InvalidToken);
        self.respond_to(caller(Err(why)), request, slot)
    }

    /// Another node may have issued the session. The request counts as anonymous until this node can tell.
    fn respond_after_catching_up(
        self: &Arc<Self>,
        mut caller: Caller,
        claim: Identity,
        request: Request<Incoming>,
        slot: &Arc<Slot>,
    ) -> Responding {
        let Some(permit) = slot.anonymous_request().filter(|_| caller.is_within_rate()) else {
            return self.respond_to(caller, request, slot);
        };
        let (guard, slot) = (Arc::clone(self), Arc::clone(slot));
        Box::pin(async move {
            caller.identity = guard
                .etcd
                .confirm_session(&claim)
                .await
                .map(|()| Some(claim));
            drop(permit);
            guard.respond_to(caller, request, &slot).await
        })
    }

    fn respond_to(&self, caller: Caller, request: Request<Incoming>, slot: &Slot) -> Responding {
        match caller.authorize(None) {
            Ok(()) => {
                slot.trust();
                self.handle(request, Arc::new(caller))
            }
            Err(why) => self.respond_anonymously(request, caller, why, slot),
        }
    }

    fn handle(&self, request: Request<Incoming>, access: Arc<dyn Access>) -> Responding {
        let version = request.version();
        let response = self.etcd.handle(request, access);
        Box::pin(response.map(move |response| Ok(finish(response, version))))
    }

    /// Serves the calls that precede a login, and tells other callers to log in.
    fn respond_anonymously(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        why: Denied,
        slot: &Slot,
    ) -> Responding {
        // Behind a gateway all clients share one rate limit. Its exhaustion must not keep a valid client from logging in.
        let is_login = LOGIN_PATHS.contains(&request.uri().path());
        if !is_login && !caller.is_within_rate() {
            // Users reconnect all at once to a node that is starting, and give up a watch after any other error.
            let why = if why == Denied::NotReady {
                why
            } else {
                Denied::TooManyRequests
            };
            return refuse(&request, why, slot);
        }
        let Some(permit) = slot.anonymous_request() else {
            Refusal::AnonymousRequests.count();
            let why = if is_login {
                Denied::TooManyRequests
            } else {
                why
            };
            return refuse(&request, why, slot);
        };
        let version = request.version();
        let request = request.map(|body| Body::new(Limited::new(body, ANONYMOUS_BODY_LEN_MAX)));
        let response = self.etcd.handle(request, Arc::new(caller));
        Box::pin(response.map(move |response| {
            Ok(match version {
                Version::HTTP_2 => hold_until_sent(finish(response, version), permit),
                _ => finish(response, version),
            })
        }))
    }
}

fn check_transport(
    authorizer: &Authorizer,
    request: &Request<Incoming>,
    client: &Client,
) -> Result<(), Denied> {
    if !client.encrypted && !client.is_local() {
        return Err(Denied::Forbidden(NOT_ENCRYPTED.to_owned()));
    }
    let same_origin = authorizer.check_origin(request, client);
    same_origin.map_err(|_| Denied::Forbidden(FOREIGN_ORIGIN.to_owned()))
}

/// Over HTTP/2 a refusal has a body only if the connection has room to buffer it. gRPC needs none.
fn refuse(request: &Request<Incoming>, why: Denied, slot: &Slot) -> Responding {
    refuse_with(request, Etcd::refuse(request, why), slot)
}

fn refuse_with(request: &Request<Incoming>, response: Response, slot: &Slot) -> Responding {
    let mut response = finish(response, request.version());
    response = match (request.version(), slot.anonymous_request()) {
        (Version::HTTP_2, Some(permit)) => hold_until_sent(response, permit),
        (Version::HTTP_2, None) => {
            response.headers_mut().remove(header::CONTENT_LENGTH);
            response.map(|_| Body::empty())
        }
        _ => response,
    };
    Box::pin(std::future::ready(Ok(response)))
}

/// Browsers get HTTP/1.1, so gRPC does without the headers that are meant for them.
fn finish(response: Response, version: Version) -> Response {
    match version {
        Version::HTTP_2 => response,
        _ => with_common_headers(response),
    }
}

/// Go's client sends `token`, Patroni sends a bare `Authorization`, and curl sends `Authorization: Bearer`.
fn presented(headers: &HeaderMap) -> Option<&str> {
    let value = TOKEN_HEADERS.iter().find_map(|name| headers.get(name))?;
    let text = value.to_str().unwrap_or_default();
    Some(match text.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token,
        _ => text,
    })
}

/// The sender of one request, whose credential has been checked.
struct Caller {
    guard: Arc<EtcdGuard>,
    connection: Arc<dyn Connection>,
    address: Option<IpAddr>,
    /// `Ok(None)` is the operator.
    identity: Result<Option<Identity>, Denied>,
}

impl Caller {
    /// Counts a request against the rate limit of its address.
    fn is_within_rate(&self) -> bool {
        let authorizer = self.guard.authorizer.as_ref();
        authorizer.is_none_or(|authorizer| authorizer.count(self.address))
    }
}

impl Access for Caller {
    fn authorize(&self, _: Option<&[u8]>) -> Result<(), Denied> {
        self.identity.as_ref().map(drop).map_err(Denied::clone)
    }

    fn connection(&self) -> Option<Arc<dyn Connection>> {
        Some(Arc::clone(&self.connection))
    }

    fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref().ok()?.as_ref()
    }

    /// The API token is a password for any name.
    fn authenticate(&self, _: &str, password: &str) -> Result<String, Denied> {
        let tokens = self.guard.tokens.as_ref();
        match tokens.and_then(|tokens| tokens.issue(password, unix_seconds())) {
            Some(token) => Ok(token),
            None if tokens.is_none() && self.identity.is_ok() => Err(Denied::AuthNotEnabled),
            None if !self.is_within_rate() => Err(Denied::TooManyRequests),
            None if tokens.is_none() => Err(Denied::AuthNotEnabled),
            None => Err(Denied::BadPassword),
        }
    }

    fn is_enabled(&self) -> bool {
        self.guard
            .authorizer
            .as_ref()
            .is_some_and(|it| !it.policy().open)
    }
}
