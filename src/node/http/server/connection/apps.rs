//! Whether an identified application may use the node. The contract owner's decision in the log overrides `--app-ids`.

use super::socket::WriteCheck;
use crate::http::backend::Backend;
use crate::http::node::{NodeBackend, RETRY_AFTER_S};
use crate::http::request::not_now;
use axum::http::Request;
use axum::response::{IntoResponse, Response};
use rustls::ServerConnection;
use std::sync::Arc;
use std::time::Duration;
use synod_api::errors::APP_FORBIDDEN;
use synod_api::problem::Problem;
use synod_etcd::{Denied, Etcd};
use synod_kv::Namespaces;
use synod_net::certificate::{AppPolicy, Certificates};
use synod_wire::{Address, Hash};

/// The streams of a removed application end within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const NOT_ADMITTED: &str = "This app is not in the node's --app-ids, was removed, or has a certificate from another KMS \
    or from before a key rotation. See synod app list. Ask the contract's owner to run synod app admit, or \
    reboot the app's CVM after a rotation.";

#[derive(Clone)]
pub(in crate::http::server) struct AppAccess {
    app: Address,
    policy: Arc<AppPolicy>,
    /// The KMS root of its certificate.
    root: Hash,
    /// The app epoch of its certificate.
    app_epoch: u32,
    /// `None` if the server has another backend.
    node: Option<Arc<NodeBackend>>,
}

impl AppAccess {
    /// `certificates` must have identified the session's client as `app`.
    pub(super) fn new(
        app: Address,
        certificates: &Certificates,
        session: &ServerConnection,
        node: Option<Arc<NodeBackend>>,
    ) -> Self {
        let (policy, root) = certificates
            .app_root(session)
            .expect("an app's chain ends in a listed root");
        let app_epoch = certificates.app_epoch(session);
        if let Some(node) = &node {
            node.app_epochs.record(app, app_epoch);
        }
        Self {
            app,
            policy,
            root,
            app_epoch,
            node,
        }
    }

    pub(crate) fn is_admitted(&self) -> bool {
        // An old disk may lack the decision that has given this app id to another KMS.
        let is_behind = || self.node.as_ref().is_some_and(|it| it.readable().is_err());
        if !self.policy.named_roots.is_empty() && is_behind() {
            return false;
        }
        let log = self.node.as_ref().and_then(|node| node.replica());
        let decided = log.and_then(|log| {
            log.handle::<Namespaces>().read_local(|all| {
                let admission = all.admission(self.app)?;
                Some(
                    admission.admits((0, self.app_epoch)) && self.is_from(admission.kms.as_deref()),
                )
            })
        });
        decided.unwrap_or_else(|| self.policy.allows(self.app) && self.is_from(None))
    }

    fn is_from(&self, kms: Option<&str>) -> bool {
        let roots = self.policy.roots_of(kms.unwrap_or(AppPolicy::DEFAULT_KMS));
        roots.is_some_and(|it| it.contains(&self.root))
    }

    /// Returns a check that fails from the next cold start or recovery on. A client verifies these counts once for each
    /// connection, so the connection must not carry anything from a later state.
    pub(super) fn history_check(&self) -> WriteCheck {
        let node = self.node.clone();
        let history = move || {
            let log = node.as_ref()?.replica()?;
            Some(log.read_local(|state| (state.log.cold_starts, state.log.recoveries)))
        };
        let first = history();
        Box::new(move || history() == first)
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
