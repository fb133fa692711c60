//! The entry point: it routes a request, checks its token, and counts it.

mod starting;
mod users;

pub use users::Credential;

use crate::admission::Limit;
use crate::call::{Call, within};
use crate::duties;
use crate::error::{Error, Result};
use crate::leases::Lessor;
use crate::methods::{self, METHODS, Needs, Responding};
use crate::metrics::{Calls, MethodCount, Metrics, Outcome};
use crate::node::{Access, Denied, Node};
use crate::quotas::{self, QuotaObstacle};
use crate::services::admin::{CLUSTER_VERSION, SERVER_VERSION};
use crate::settings::{Retention, Settings};
use crate::shared::Shared;
use crate::store::Stores;
use crate::transport::{self, Protocol, Reader};
use axum::body::{Body, HttpBody};
use axum::http::request::Parts;
use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header,
};
use bytes::Bytes;
use futures_util::future::Either;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use synod_kv::{Action, Kv};
use synod_log::Handle;
use tonic::Code;

/// Serves etcd's v3 API on one node. Clones refer to the same services.
#[derive(Clone)]
pub struct Etcd(Arc<Server>);

struct Server {
    shared: Arc<Shared>,
    /// In the order of [`METHODS`].
    calls: Vec<Calls>,
}

impl Etcd {
    /// Requests that need the log fail as unavailable until [`Self::run`] supplies it.
    pub fn new(settings: Settings, node: Arc<dyn Node>) -> Self {
        Self(Arc::new(Server {
            shared: Arc::new(Shared::new(settings, node)),
            calls: METHODS.iter().map(|_| Default::default()).collect(),
        }))
    }

    /// The size of all namespaces for which every member has memory. `None` until the log is attached.
    pub fn apps_capacity_bytes(&self) -> Option<u64> {
        let shared = &self.0.shared;
        Some(shared.capacity.apps_bytes_max(&shared.log.get()?.shared))
    }

    /// Whether this node has yet to copy the deadlines of the leases. If another node restarts meanwhile, every lease
    /// can get its full time again.
    #[doc(hidden)]
    pub fn lacks_lease_deadlines(&self) -> bool {
        let lessor = self.0.shared.lessor.get();
        lessor.is_some_and(|it| it.lacks_deadlines())
    }

    /// Attaches the log, and then wakes watchers and does the leader's duties until [`Self::shutdown`]. Call it once.
    /// The log must have [`synod_kv::Namespaces`] too.
    pub async fn run(self, log: Handle<Kv>) {
        let shared = &self.0.shared;
        let stores = Stores {
            namespaces: log.handle(),
            shared: log,
        };
        shared.capacity.attach(&stores);
        let (lessor, serving) = Lessor::start(
            shared.settings.token,
            Arc::clone(&shared.node),
            stores.clone(),
            Arc::clone(&shared.capacity),
        );
        let lessor = shared.lessor.get_or_init(|| lessor);
        let stores = shared.log.get_or_init(|| stores);
        let mut health = shared.health.subscribe();
        tokio::select! {
            biased;
            _ = health.wait_for(|health| health.is_stopping) => {}
            () = shared.monitor() => {}
            () = quotas::follow(shared) => {}
            () = serving => {}
            () = shared.capacity.run(&stores.shared, |to, bytes| lessor.announce_capacity(to, bytes)) => {}
            () = duties::expiry::run(shared, stores, lessor) => {}
            () = duties::run(shared, &stores.shared) => {}
            () = duties::namespaces::run(shared, &stores.namespaces) => {}
            () = shared.scope.hub.run(stores.of(None)) => {}
            () = shared.apps.wake_watchers(stores) => {}
            () = shared.admission.reclaim(stores, shared.settings.stall_timeout) => {}
        }
    }

    /// Ends all streams, waiting calls and [`Self::run`]. Other calls finish their current attempt.
    pub fn shutdown(&self) {
        let health = &self.0.shared.health;
        health.send_modify(|health| health.is_stopping = true);
    }

    /// Asks every voter whether its memory and disk allow these quotas.
    pub async fn check_quotas(
        &self,
        shared_bytes: u64,
        all_apps_bytes: u64,
    ) -> std::result::Result<(), QuotaObstacle> {
        quotas::check(&self.0.shared, shared_bytes, all_apps_bytes).await
    }

    /// Whether a request is for this API.
    pub fn accepts<B>(request: &Request<B>) -> bool {
        let path = request.uri().path();
        Protocol::of(request.headers()) == Protocol::Grpc
            || methods::gateway_path(path).is_some()
            || path == "/version"
    }

    /// Serves a request. Dropping the future or the response's body cancels the call. It needs no timeout around it:
    /// locks and streams last as long as the client wants, and everything else has its own.
    pub fn handle<B>(
        &self,
        request: Request<B>,
        access: Arc<dyn Access>,
    ) -> impl Future<Output = Response<Body>> + Send + 'static + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        let (request, body) = request.into_parts();
        Arc::clone(&self.0).respond(&request, Body::new(body), access)
    }

    /// The error for a request that the caller refuses itself, in the request's protocol.
    pub fn refuse<B>(request: &Request<B>, why: Denied) -> Response<Body> {
        transport::failure(Protocol::of(request.headers()), why.into())
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &Shared {
        &self.0.shared
    }

    /// The current counters and gauges.
    pub fn metrics(&self) -> Metrics {
        let shared = &self.0.shared;
        let count = |(method, calls): (&methods::Method, &Calls)| MethodCount {
            method: method.name,
            total: calls.total.get(),
            failed: calls.failed.get(),
            grpc_path: method.grpc_path,
            grpc_type: method.grpc_type(),
            codes: calls.codes(),
            latency: calls.latency(),
        };
        let mut metrics = Metrics {
            requests: METHODS.iter().zip(&self.0.calls).map(count).collect(),
            streams: shared.admission.streams.used(),
            waiting: shared.admission.waiting(),
            refused: shared.admission.refusals(),
            watchers: shared.watchers.load(Ordering::Relaxed),
            buffered_bytes: shared.admission.response_bytes.used(),
            events_sent: shared.events_sent.get(),
            slow_watchers: shared.admission.refused(Limit::SlowReader),
            leases_expired: shared.leases_expired.get(),
            compactions: shared.compactions.get(),
            has_leader: shared.working_leader().is_some(),
            leader_changes: shared.leader_changes.get(),
            proposals_failed: shared.proposals_failed.get(),
            capacity_bytes: shared.capacity.limit().bytes,
            ..Metrics::default()
        };
        if let Some(stores) = shared.log.get() {
            metrics.state_bytes = stores.shared.with_state(synod_log::State::size_bytes);
            metrics.full_member = shared.capacity.full_member(&stores.shared);
            stores.namespaces.read_local(|all| {
                metrics.namespaces = all.count();
                let are_all_full = all.used_bytes() >= all.quota_bytes();
                let full = all.changed_after(0).filter(|app| {
                    are_all_full || all.get(*app).alarm() || all.has_full_volume(*app)
                });
                metrics.namespaces_no_space = full.count() as u64;
                metrics.namespaces_size_bytes = all.used_bytes();
                metrics.namespaces_quota_bytes = all.quota_bytes();
            });
            stores.shared.read_local(|kv| {
                metrics.revision = u64::try_from(kv.revision()).unwrap_or(0);
                metrics.compacted_revision = u64::try_from(kv.compacted_revision()).unwrap_or(0);
                (metrics.keys, metrics.leases) = (kv.key_count(), kv.lease_count());
                (metrics.size_bytes, metrics.quota_bytes) = (kv.used_bytes(), kv.quota_bytes());
                metrics.retained_bytes = match shared.settings.retention {
                    Retention::Off => kv.used_bytes(),
                    _ => kv.used_bytes() - kv.history_bytes(),
                };
                metrics.no_space = kv.alarm();
            });
        }
        metrics
    }
}

impl Server {
    /// The future does not keep the request's head, so that a waiting call holds little memory.
    fn respond(
        self: Arc<Self>,
        request: &Parts,
        body: Body,
        access: Arc<dyn Access>,
    ) -> impl Future<Output = Response<Body>> + Send + use<> {
        let call = Call::new(Arc::clone(&self.shared), access, request);
        let (protocol, deadline) = (call.protocol, call.deadline);
        let at_once = |response| Either::Left(std::future::ready(response));
        if protocol == Protocol::Json && request.uri.path() == "/version" {
            return at_once(version(&request.method));
        }
        let index = match methods::find(protocol, request.uri.path()) {
            Ok(_) if request.method != Method::POST => {
                return at_once(only_allow("POST", protocol));
            }
            Ok(index) => index,
            Err(why) => return at_once(transport::failure(protocol, why)),
        };
        self.calls[index].total.add(1);
        let divert = starting::divert_login(METHODS[index].name, &request.headers);
        let started = start(&METHODS[index], call, request, body);
        Either::Right(async move {
            let began = METHODS[index].is_timed().then(tokio::time::Instant::now);
            let outcome = Outcome::pending(&self.calls[index], began);
            let served = match started {
                Ok(serving) => within(deadline, serving).await,
                Err(why) => Err(why),
            };
            outcome.set(served.as_ref().map_or_else(|why| why.code, |_| Code::Ok));
            served.unwrap_or_else(|why| transport::failure(protocol, divert(why)))
        })
    }
}

fn start(
    method: &methods::Method,
    mut call: Call,
    request: &Parts,
    body: Body,
) -> Result<Responding> {
    call.serves_stream = method.is_stream() || method.name == "Auth.Authenticate";
    if method.needs != Needs::Nothing {
        call.access.authorize(token(&request.headers))?;
    } else if call.access.authorize(token(&request.headers)).is_err() {
        call.ticket.mark_anonymous();
    }
    call.check_leader()?;
    let input = Reader::new(body, call.protocol, Arc::clone(&call.ticket));
    let needs = method.needs;
    if matches!(needs, Needs::Nothing | Needs::Permissions) || call.access.identity().is_none() {
        return Ok((method.serve)(call, input, request));
    }
    let (checked, serving) = (call.detached(), (method.serve)(call, input, request));
    Ok(Box::pin(async move {
        checked.ticket.admit_call()?;
        match needs == Needs::User {
            true => checked.require(Action::AsUser).await?,
            false => checked.require_now(Action::AsRoot).await?,
        }
        serving.await
    }))
}

fn token(headers: &HeaderMap) -> Option<&[u8]> {
    static TOKEN: HeaderName = HeaderName::from_static("token");
    let value = headers
        .get(&TOKEN)
        .or_else(|| headers.get(header::AUTHORIZATION))?;
    Some(match value.as_bytes().split_at_checked("Bearer ".len()) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"Bearer ") => token,
        _ => value.as_bytes(),
    })
}

fn version(method: &Method) -> Response<Body> {
    if method != Method::GET {
        return only_allow("GET", Protocol::Json);
    }
    let body = format!(r#"{{"etcdserver":"{SERVER_VERSION}","etcdcluster":"{CLUSTER_VERSION}"}}"#);
    transport::json(StatusCode::OK, body)
}

fn only_allow(method: &'static str, protocol: Protocol) -> Response<Body> {
    let why = Error::new(Code::Unimplemented, "Method Not Allowed");
    let mut response = transport::failure(protocol, why);
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    let allow = HeaderValue::from_static(method);
    response.headers_mut().insert(header::ALLOW, allow);
    response
}
