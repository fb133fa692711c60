//! Serves the console of `synod up` with the connection limits and browser checks of an API on loopback.

use super::connection::{self, Served};
use super::guard::{ANSWER_MAX, read_body, with_common_headers, with_timeout};
use super::slots::Slots;
use super::{REQUESTS_MAX, origin};
use crate::http::request::Client;
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use synod_api::problem::Problem;
use tokio::net::TcpListener;

/// Serves `router` until the future is dropped. It checks no credentials, so `listener` must be on loopback.
pub async fn serve_local(listener: TcpListener, router: Router) {
    let served = Served {
        router: router.layer(from_fn(guard)),
        ..Served::default()
    };
    connection::run(
        listener,
        served,
        Slots::for_machine(REQUESTS_MAX),
        std::future::pending(),
    )
    .await;
}

async fn guard(Extension(client): Extension<Client>, request: Request, next: Next) -> Response {
    let checked = async move {
        origin::check(&request, &client, &[])?;
        let (parts, body) = request.into_parts();
        // A transaction may hold a large value. The proxy streams it to a node, which applies its own limit.
        let body = match parts.uri.path().ends_with("/v3/kv/txn") {
            true => body,
            false => Body::from(read_body(body).await?),
        };
        let request = Request::from_parts(parts, body);
        Ok::<_, Problem>(with_timeout(ANSWER_MAX, next.run(request)).await)
    };
    with_common_headers(checked.await.into_response())
}
