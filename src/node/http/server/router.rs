//! Builds the axum router from the route table.

use super::access::Authorizer;
use super::guard::{self, Guard};
use crate::http::backend::Shared;
use crate::http::request::truncate;
use crate::http::table::{self, Route};
use axum::Router;
use axum::extract::State;
use axum::handler::Handler;
use axum::http::{Method, Uri};
use axum::middleware::from_fn_with_state;
use axum::routing::MethodRouter;
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_api::errors::{NO_ROUTE, WRONG_METHOD};
use synod_api::problem::Problem;

/// Each path has its own guard, so the match that selects the handler also selects the access rule. The guard is the
/// only layer, because each layer costs about a dozen allocations per request.
pub(super) fn build(
    backend: &Shared,
    routes: &[Route],
    authorizer: Option<&Arc<Authorizer>>,
) -> Router {
    let guard = |routes| {
        let authorizer = authorizer.cloned();
        from_fn_with_state(Arc::new(Guard { authorizer, routes }), guard::check)
    };
    let list: Arc<str> = table::list(routes).into();
    let mut by_path: BTreeMap<&str, Vec<Route>> = BTreeMap::new();
    for route in routes {
        by_path.entry(route.path).or_default().push(route.clone());
    }
    let fallback = not_found.with_state(Arc::clone(&list));
    let mut router = Router::new()
        .fallback_service(fallback)
        .layer(guard(Vec::new()));
    for (path, rows) in by_path {
        let handlers = rows.iter().map(|row| row.handler.clone());
        let mut methods = handlers.fold(MethodRouter::new(), MethodRouter::merge);
        if rows.iter().all(|row| row.method.is_some()) {
            methods = methods.fallback_service(wrong_method.with_state(Arc::clone(&list)));
        }
        router = router.route(path, methods.layer(guard(rows)));
    }
    router.with_state(Arc::clone(backend))
}

async fn not_found(State(list): State<Arc<str>>, uri: Uri) -> Problem {
    let path = truncate(uri.path(), 80);
    Problem::of(&NO_ROUTE).detail(format!("{path:?} is not a route. Available routes: {list}"))
}

async fn wrong_method(State(list): State<Arc<str>>, method: Method, uri: Uri) -> Problem {
    let (method, path) = (truncate(method.as_str(), 20), truncate(uri.path(), 80));
    Problem::of(&WRONG_METHOD).detail(format!(
        "{path} does not support {method}. Available routes: {list}"
    ))
}
