//! A row of the route table: method, path, access rule, query parameters and handler.

use crate::http::backend::Shared;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;

/// Who may call a route over TCP without credentials. The control socket allows every route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    /// Like `Public`, and still served when other clients have used up the connections or the rate limit.
    HealthCheck,
    /// Anybody may read.
    Public,
    /// Reads need credentials unless the API listens on loopback. Writes need them except on a development chain.
    Protected,
    /// Like `Protected`, and attested apps may call it too. The handler must keep each in its own namespace.
    ProtectedOrApp,
    /// Like `ProtectedOrApp`, but an operator's read needs the credentials of a write.
    Namespaced,
    /// For attested apps, and the body is streamed. The handler must refuse other callers, and limit the body and the time.
    App,
    /// Anybody may write, because the body carries the owner's signature.
    SelfSigned,
    /// Anybody may write, and the body is streamed without limits. The handler must check an earlier approval first.
    ApprovedUpload,
    /// Like `Protected`, but only the owner's signature counts: not the operator's token, and not a listed key.
    Owner,
    /// Not served over TCP.
    ControlSocket,
}

/// The etcd users who may call a route, besides the callers that its [`Permission`] admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Users {
    /// Every user, even one without a role. A handler that shows keys must check the user's permissions itself.
    Any,
    /// Those who may read every key of the shared keyspace.
    ReadingEveryKey,
    /// Those with the role `root`.
    Root,
}

/// One method of one path.
#[derive(Clone)]
pub struct Route {
    /// `None` matches every method, and keeps the route out of the route lists.
    pub(super) method: Option<Method>,
    pub(super) path: &'static str,
    /// Replaces `path` in the route lists.
    pub(super) listed_as: Option<&'static str>,
    pub(super) permission: Permission,
    pub(super) users: Option<Users>,
    pub(super) query: &'static [&'static str],
    pub(super) handler: MethodRouter<Shared>,
    #[cfg(test)]
    pub(super) operation: Option<fn() -> super::tests::openapi::operations::Operation>,
}

impl Route {
    /// A route for an axum handler with its own state. A `GET` has the access rule of `GET /counter`, and any other
    /// method has that of `POST /increment`. The limits on rate, body size and time apply. `path` is in axum's syntax.
    ///
    /// # Panics
    /// If `method` is not a standard HTTP method. The server panics at its start if two routes conflict.
    pub fn new<T: 'static, S: Clone + Send + Sync + 'static>(
        method: Method,
        path: &'static str,
        handler: impl Handler<T, S>,
        state: S,
    ) -> Self {
        let handler = on(filter(&method), handler).with_state(state);
        Self::row(Some(method), path, Permission::Protected, handler)
    }

    /// Like [`Self::new`], for a handler that takes a [`Replicated`](super::Replicated) instead of its own state.
    pub fn replicated<T: 'static>(
        method: Method,
        path: &'static str,
        handler: impl Handler<T, Shared>,
    ) -> Self {
        let handler = on(filter(&method), handler);
        Self::row(Some(method), path, Permission::Protected, handler)
    }

    /// Sets the query parameters that the route accepts. Any other parameter gets 400.
    #[must_use]
    pub fn query(self, query: &'static [&'static str]) -> Self {
        Self { query, ..self }
    }

    pub(super) fn built_in(
        method: Method,
        path: &'static str,
        permission: Permission,
        handler: BuiltIn,
    ) -> Self {
        let handler = on(filter(&method), handler);
        Self::row(Some(method), path, permission, handler)
    }

    pub(super) fn row(
        method: Option<Method>,
        path: &'static str,
        permission: Permission,
        handler: MethodRouter<Shared>,
    ) -> Self {
        Self {
            method,
            path,
            listed_as: None,
            permission,
            users: None,
            query: &[],
            handler,
            #[cfg(test)]
            operation: None,
        }
    }

    pub(super) fn is_public(&self) -> bool {
        matches!(
            self.permission,
            Permission::HealthCheck | Permission::Public
        )
    }
}

/// A handler of the built-in table. All have this one type, so that axum's wrappers are compiled once.
#[derive(Clone, Copy)]
pub(super) struct BuiltIn(pub fn(Request, Shared) -> BoxFuture<'static, Response>);

impl Handler<(), Shared> for BuiltIn {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, backend: Shared) -> Self::Future {
        self.0(request, backend)
    }
}

fn filter(method: &Method) -> MethodFilter {
    MethodFilter::try_from(method.clone()).expect("a route has a standard HTTP method")
}

/// The routes as text for error messages, such as `GET /a /b/<id> and POST /c`.
pub(super) fn list<'a>(routes: impl IntoIterator<Item = &'a Route>) -> String {
    let mut by_method = BTreeMap::new();
    for route in routes {
        let Some(method) = &route.method else {
            continue;
        };
        let path = route.listed_as.unwrap_or(route.path);
        let line = by_method
            .entry(method.as_str())
            .or_insert_with(|| method.to_string());
        *line += &format!(" {}", path.replace('{', "<").replace('}', ">"));
    }
    by_method.into_values().collect::<Vec<_>>().join(" and ")
}
