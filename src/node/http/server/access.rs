//! Authentication and authorization. A client presents an app's certificate, the operator's bearer token, a signature, or
//! nothing. The route's `Permission` says what is enough. Every admitted request counts against a rate limit, except an
//! operator's on a development chain.

use super::origin;
use super::rate_limit::{Permit, RateLimiter, Subject, Turn};
use super::signatures::{SCHEME, Signature, Verifier};
use crate::config::TokenHash;
use crate::http::backend::Shared;
use crate::http::request::{Client, idempotency, is_read, session, single_header};
use crate::http::table::{self, Permission, Route};
use crate::observe::events::Reader;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use synod_api::errors::{APP_FORBIDDEN, TOKEN_MISSING};
use synod_api::problem::Problem;
use synod_etcd::Etcd;
use synod_kv::Identity;
use synod_wire::Address;
use synod_wire::ballot::Domain;

/// Where requests can come from.
#[derive(Clone, Debug)]
pub enum Callers {
    /// From this machine, but not from a page of somebody else: these are the node's names besides `localhost`.
    Here(Vec<String>),
    /// From anywhere. Browsers add no `Authorization` by themselves, so other sites' pages count as unauthenticated.
    Anywhere,
}

/// The access policy of the API.
#[derive(Clone, Debug)]
pub struct Access {
    /// Where the API is reached from.
    pub from: Callers,
    /// Any client may write. This is for nodes on a development chain on the user's own machine.
    pub open: bool,
    /// The operator's.
    pub token: Option<TokenHash>,
    /// What signatures are made for.
    pub domain: Domain,
    /// Accounts besides the owner's that may sign.
    pub keys: BTreeSet<Address>,
    /// Requests a second of one key or address.
    pub rate: u32,
}

pub(super) struct Authorizer {
    access: Access,
    verifier: Verifier,
    limiter: Arc<RateLimiter>,
    /// Separate, because anybody can create apps under a public KMS.
    app_limiter: Arc<RateLimiter>,
    public: Vec<Route>,
    /// It knows the users.
    pub etcd: Option<Etcd>,
}

/// An admitted request. It counts as in progress until this is dropped.
pub(super) struct Admitted {
    pub permit: Option<Permit>,
    /// The request must wait for it before the handler runs.
    pub turn: Option<Turn>,
    /// Must pass [`Authorizer::verify`] before the handler runs.
    pub signature: Option<Signature>,
    pub reader: Reader,
    /// The etcd user whose permissions limit the request.
    pub user: Option<Identity>,
}

impl Admitted {
    pub(super) const TRUSTED: Self = Self {
        permit: None,
        turn: None,
        signature: None,
        reader: Reader::Own,
        user: None,
    };
}

impl Authorizer {
    pub(super) fn new(
        access: Access,
        app_rate: u32,
        routes: &[Route],
        backend: Shared,
        etcd: Option<Etcd>,
    ) -> Self {
        Self {
            etcd,
            verifier: Verifier::new(access.domain, access.keys.clone(), backend),
            limiter: Arc::new(RateLimiter::new(access.rate)),
            app_limiter: Arc::new(RateLimiter::new(app_rate)),
            public: routes.iter().filter(|r| r.is_public()).cloned().collect(),
            access,
        }
    }

    pub(super) fn policy(&self) -> &Access {
        &self.access
    }

    pub(super) fn check_origin<B>(
        &self,
        request: &Request<B>,
        client: &Client,
    ) -> Result<(), Problem> {
        match &self.access.from {
            Callers::Here(names) => origin::check(request, client, names),
            Callers::Anywhere => Ok(()),
        }
    }

    /// Counts a request without credentials. False if its address is over the rate limit.
    pub(super) fn count(&self, address: Option<IpAddr>) -> bool {
        self.limiter.take(Subject::of(address)).is_ok()
    }

    pub(super) fn queue_app(&self, app: Address) -> Turn {
        self.app_limiter.queue(Subject::App(app))
    }

    /// The caller, if the request's head proves who that is. It decides whose share is used, and grants no access.
    pub(super) fn caller<B>(&self, request: &Request<B>, client: &Client) -> Option<Subject> {
        let is_operator = || self.access.open || self.has_token(request.headers());
        client
            .app
            .map(Subject::App)
            .or_else(|| is_operator().then_some(Subject::Operator))
    }

    fn has_token(&self, headers: &HeaderMap) -> bool {
        self.access
            .token
            .as_ref()
            .is_some_and(|token| token.shown(authorization(headers)))
    }

    pub(super) fn is_api_token(&self, text: &str) -> bool {
        let token = self.access.token.as_ref();
        token.is_some_and(|token| token.shown(Some(("bearer", text))))
    }

    pub(super) fn take_anonymous(&self, client: &Client) -> Result<Permit, Problem> {
        self.limiter.take(Subject::of(client.address))
    }

    pub(super) fn admit_operator(&self) -> Result<Admitted, Problem> {
        Ok(Admitted {
            turn: Some(self.limiter.queue(Subject::Operator).if_soon()?),
            ..Admitted::TRUSTED
        })
    }

    /// On a development chain a user keeps what every caller may see.
    pub(super) fn admit_user(&self, user: Identity) -> Result<Admitted, Problem> {
        Ok(Admitted {
            permit: None,
            turn: Some(self.limiter.queue(Subject::user(user.name())).if_soon()?),
            signature: None,
            reader: match self.access.open {
                true => Reader::Own,
                false => Reader::Stranger,
            },
            user: Some(user),
        })
    }

    /// Checks everything that does not need the body. `permission` is `None` if no route has the path.
    pub(super) fn admit<B>(
        &self,
        request: &Request<B>,
        client: &Client,
        permission: Option<Permission>,
    ) -> Result<Admitted, Problem> {
        let (access, headers) = (&self.access, request.headers());
        self.check_origin(request, client)?;
        if let Some(app) = client.app {
            let admitted = Admitted {
                permit: None,
                turn: Some(self.queue_app(app).if_soon()?),
                signature: None,
                reader: Reader::Stranger,
                user: None,
            };
            return check_app_route(permission).map(|()| admitted);
        }
        // A signature is verified even where none is required.
        if let Some(signature) = signature(headers) {
            let signature = Signature::read(signature)?;
            if headers.contains_key(idempotency::HEADER) {
                return Err(idempotency::bad(
                    "A signature does not cover the Idempotency-Key header. Put \"key\" in the body instead.",
                ));
            }
            if session::HEADERS
                .iter()
                .any(|name| headers.contains_key(*name))
            {
                return Err(session::bad(
                    "A signature does not cover headers, so the session must be in the body.",
                ));
            }
            return self.limit(Subject::of(client.address), Some(signature));
        }
        if access.open {
            return Ok(Admitted::TRUSTED);
        }
        if self.has_token(headers) && permission != Some(Permission::Owner) {
            return self.admit_operator();
        }
        let reads = is_read(request.method());
        if reads && client.is_local() && permission == Some(Permission::HealthCheck) {
            return self.limit(Subject::HealthCheck, None);
        }
        // Rejected requests count too, which slows down the guessing of tokens.
        let admitted = self.limit(Subject::of(client.address), None)?;
        let here = matches!(access.from, Callers::Here(_));
        let allowed = match permission {
            Some(Permission::SelfSigned | Permission::ApprovedUpload) => true,
            Some(Permission::HealthCheck | Permission::Public) => reads,
            Some(Permission::Protected | Permission::ProtectedOrApp | Permission::Owner) => {
                reads && here
            }
            Some(Permission::Namespaced | Permission::App | Permission::ControlSocket) => false,
            None => reads && (here || self.is_below_public(request.uri().path())),
        };
        match allowed {
            true => Ok(admitted),
            false => Err(Problem::of(&TOKEN_MISSING).detail(self.expected())),
        }
    }

    /// Verifies a signature over the whole request, and applies the rate limit of its key.
    pub(super) fn verify(
        &self,
        signature: &Signature,
        request: &Parts,
        body: &[u8],
        permission: Option<Permission>,
    ) -> Result<(Address, Turn), Problem> {
        let method = request.method.as_str();
        let path = request.uri.path_and_query().map_or("", |it| it.as_str());
        let signer = self.verifier.check(signature, method, path, body)?;
        if permission == Some(Permission::Owner) {
            self.verifier.is_owner(signer)?;
        }
        Ok((signer, self.limiter.queue(Subject::Key(signer)).if_soon()?))
    }

    /// A mistyped path below a public route, such as `/members/1`, gets 404 instead of 401.
    fn is_below_public(&self, path: &str) -> bool {
        let mut patterns = self.public.iter().filter_map(|r| r.path.split_once('{'));
        patterns.any(|(prefix, _)| path.starts_with(prefix))
    }

    fn limit(&self, subject: Subject, signature: Option<Signature>) -> Result<Admitted, Problem> {
        let reader = match signature.is_some() {
            true => Reader::Own,
            false => Reader::Stranger,
        };
        Ok(Admitted {
            turn: None,
            permit: Some(self.limiter.take(subject)?),
            signature,
            reader,
            user: None,
        })
    }

    fn expected(&self) -> String {
        let bearer = match self.access.token {
            Some(_) => "Bearer with the operator's token, or ",
            None => "",
        };
        let open = match self.access.from {
            Callers::Here(_) => "everything except named counters can be read".to_owned(),
            Callers::Anywhere => {
                format!(
                    "only these routes are available: {}",
                    table::list(&self.public)
                )
            }
        };
        format!(
            "Send an Authorization header: {bearer}{SCHEME} with a signature of the node's owner (see synod \
             request). Without it, {open}."
        )
    }
}

/// An app's other credentials are ignored. A path that no route has gets 404.
fn check_app_route(permission: Option<Permission>) -> Result<(), Problem> {
    use Permission::*;
    match permission {
        None | Some(HealthCheck | Public | ProtectedOrApp | Namespaced | App) => Ok(()),
        Some(Protected | SelfSigned | ApprovedUpload | Owner | ControlSocket) => Err(Problem::of(
            &APP_FORBIDDEN,
        )
        .detail(
            "This route is for operators. Connect without the app's client certificate to use it.",
        )),
    }
}

pub(super) fn authorization(headers: &HeaderMap) -> Option<(&str, &str)> {
    single_header(headers, header::AUTHORIZATION)?.split_once(' ')
}

/// The credentials, if they are a signature.
pub(super) fn signature(headers: &HeaderMap) -> Option<&str> {
    let (scheme, credentials) = authorization(headers)?;
    scheme.eq_ignore_ascii_case(SCHEME).then_some(credentials)
}
