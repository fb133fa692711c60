//! The HTTP server. A request passes `connection`, `router` and `guard` before it reaches its handler. The guard calls
//! `access`, which uses `origin`, `signatures` and `rate_limit`, and `users` for etcd's users. Plain increments take
//! `fast_path` instead of the router. etcd's requests have their own guard in `etcd`. `slots` limits the connections.

pub(super) mod access;
pub(super) mod connection;
pub mod control;
pub(super) mod etcd;
pub(super) mod fast_path;
pub(super) mod guard;
#[cfg(feature = "demo")]
pub(super) mod local;
mod origin;
mod rate_limit;
mod router;
pub(super) mod signatures;
mod slots;
mod ticket;
pub(super) mod users;

use crate::http::backend::Backend;
use crate::http::node::Node;
use crate::http::routes;
use crate::http::table::{Permission, Route};
use access::{Access, Authorizer, Callers};
use connection::Served;
use etcd::EtcdGuard;
use fast_path::FastPath;
use slots::Slots;
use std::io;
use std::sync::Arc;
use synod_etcd::Etcd;
use synod_net::certificate::Certificates;
use tokio::net::TcpListener;

/// Requests without a credential that may be in progress, at the usual rate limit.
const REQUESTS_MAX: u32 = 192;
/// The same at the highest rate.
const REQUESTS_MOST: u32 = 8_192;

/// Serves the API with the `extra` routes until `shutdown` completes, then finishes the responses in progress. The etcd
/// API's streams are ended at shutdown, and when this future is dropped.
pub(crate) async fn serve_node(
    listener: TcpListener,
    certificate: Option<Certificates>,
    backend: Arc<dyn Backend>,
    extra: Vec<Route>,
    etcd: Option<Etcd>,
    access: Access,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let streams = EndStreams(etcd.clone());
    let shutdown = async move {
        shutdown.await;
        drop(streams);
    };
    let address = listener.local_addr()?;
    // The configuration rejects every other combination.
    assert!(
        address.ip().is_loopback() || !access.open && matches!(access.from, Callers::Anywhere),
        "without a token the API listens on loopback only, not on {address}"
    );
    let requests_max = (access.rate / 4).clamp(REQUESTS_MAX, REQUESTS_MOST);
    let mut routes = [routes::all(), extra].concat();
    routes.retain(|route| route.permission != Permission::ControlSocket);
    let apps = certificate.as_ref().and_then(Certificates::apps);
    let app_rate = apps.map_or(0, |apps| apps.rate);
    let authorizer = Authorizer::new(
        access,
        app_rate,
        &routes,
        Arc::clone(&backend),
        etcd.clone(),
    );
    let authorizer = Arc::new(authorizer);
    let health_checks = routes
        .iter()
        .filter(|route| route.permission == Permission::HealthCheck);
    let router = router::build(&backend, &routes, Some(&authorizer));
    let served = Served {
        health_paths: health_checks.map(|route| route.path).collect(),
        speaks_http2: true,
        node: Node::of(&backend).ok().map(|Node(node)| node),
        app: None,
        authorizer: Some(Arc::clone(&authorizer)),
        router,
        etcd: etcd.map(|etcd| EtcdGuard::new(etcd, Some(Arc::clone(&authorizer)))),
        fast_path: FastPath::new(backend, &routes, authorizer),
        certificate,
    };
    connection::run(listener, served, Slots::for_machine(requests_max), shutdown).await;
    Ok(())
}

struct EndStreams(Option<Etcd>);

impl Drop for EndStreams {
    fn drop(&mut self) {
        self.0.iter().for_each(Etcd::shutdown);
    }
}
