//! Whether an identified application may use the node. The contract owner's decision in the log overrides `--app-ids`.

use crate::http::backend::Backend;
use crate::http::node::{NodeBackend, RETRY_AFTER_S};
use crate::http::request::not_now;
use axum::http::Request;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use std::time::Duration;
use synod_api::errors::APP_FORBIDDEN;
use synod_api::problem::Problem;
use synod_etcd::{Denied, Etcd};
use synod_kv::Namespaces;
use synod_wire::Address;

/// The streams of a removed application end within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const NOT_ADMITTED: &str = "This app is not in the node's --app-ids, was removed, or has a certificate from before a key \
    rotation. See synod app list. Ask the contract's owner to run synod app admit, or reboot the app's CVM after a rotation.";

#[derive(Clone)]
pub(in crate::http::server) struct AppAccess {
    pub app: Address,
    pub is_listed: bool,
    /// The root epoch and the app epoch of its certificate.
    pub key_epoch: (u32, u32),
    /// `None` if the server has another backend.
    pub node: Option<Arc<NodeBackend>>,
}

impl AppAccess {
    pub(crate) fn is_admitted(&self) -> bool {
        let log = self.node.as_ref().and_then(|node| node.replica());
        let decided = log.and_then(|log| {
            log.handle::<Namespaces>()
                .read_local(|all| Some(all.admission(self.app)?.admits(self.key_epoch)))
        });
        decided.unwrap_or(self.is_listed)
    }

    /// The response to an application that is not admitted. A node that is catching up may not know better yet.
    pub(crate) fn refuse<B>(&self, request: &Request<B>) -> Response {
        let readable = self.node.as_ref().map_or(Ok(()), |node| node.readable());
        let is_grpc = request
            .headers()
            .get("content-type")
            .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
        match readable {
            Ok(()) if is_grpc => Etcd::refuse(request, Denied::Forbidden(NOT_ADMITTED.to_owned())),
            Ok(()) => app_not_allowed().into_response(),
            Err(_) if Etcd::accepts(request) => Etcd::refuse(request, Denied::NotReady),
            Err(why) => not_now(why, RETRY_AFTER_S).into_response(),
        }
    }

    /// Ends when a connection that has been served belongs to a removed application.
    pub(crate) async fn revoked(&self, was_served: impl Fn() -> bool) {
        while !was_served() || self.is_admitted() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

pub(crate) fn app_not_allowed() -> Problem {
    Problem::of(&APP_FORBIDDEN).detail(NOT_ADMITTED)
}
