//! The fast path for a plain `POST /increment`, which has no body, key, signature or trace context. It may name
//! a session in its headers.
//!
//! A busy leader gets thousands of these a second, and the router would cost more than the rest of the request. The fast
//! path uses the same access check and the same handler code. A test compares the responses of both paths.

use super::access::{Authorizer, signature};
use super::guard::{ANSWER_MAX, with_common_headers, with_timeout};
use crate::http::backend::Shared;
use crate::http::request::{Client, session};
use crate::http::routes::counter::increment_by_one;
use crate::http::table::{Permission, Route};
use axum::http::{HeaderName, Method, Request, header};
use axum::response::{IntoResponse, Response};
use hyper::body::{Body, Incoming};
use std::convert::Infallible;
use std::sync::Arc;

const PATH: &str = "/increment";

#[derive(Clone)]
pub(super) struct FastPath {
    backend: Shared,
    authorizer: Arc<Authorizer>,
    permission: Permission,
}

impl FastPath {
    pub(super) fn new(
        backend: Shared,
        routes: &[Route],
        authorizer: Arc<Authorizer>,
    ) -> Option<Self> {
        let permission = routes.iter().find(|route| route.path == PATH)?.permission;
        Some(Self {
            backend,
            authorizer,
            permission,
        })
    }

    /// Returns `None` if the request needs the router. The future does not borrow the request, so hyper can reuse its
    /// read buffer instead of allocating 8 KiB for each request.
    pub(super) fn respond(
        &self,
        request: &Request<Incoming>,
        client: &Client,
    ) -> Option<impl Future<Output = Result<Response, Infallible>> + use<>> {
        if !is_eligible(request) {
            return None;
        }
        let sequenced = session::from_headers(request.headers()).ok()?;
        let admitted = self
            .authorizer
            .admit(request, client, Some(self.permission));
        let backend = Arc::clone(&self.backend);
        Some(async move {
            Ok(with_common_headers(match admitted {
                Err(problem) => problem.into_response(),
                Ok(admitted) => {
                    assert!(admitted.signature.is_none(), "only the guard verifies");
                    if let Some(turn) = admitted.turn {
                        turn.wait().await;
                    }
                    with_timeout(ANSWER_MAX, increment_by_one(&backend, sequenced)).await
                }
            }))
        })
    }
}

pub(crate) fn is_eligible<B: Body>(request: &Request<B>) -> bool {
    let uri = request.uri();
    request.method() == Method::POST
        && uri.path() == PATH
        && uri.query().is_none()
        && request.body().is_end_stream()
        && request.headers().keys().all(is_plain_header)
        && signature(request.headers()).is_none()
}

/// Headers that no handler reads, and those of a session. Any other header might matter to the route.
fn is_plain_header(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::HOST
            | header::CONTENT_LENGTH
            | header::CONNECTION
            | header::USER_AGENT
            | header::ACCEPT
            | header::ACCEPT_ENCODING
            | header::AUTHORIZATION
    ) || session::HEADERS.contains(&name.as_str())
}
