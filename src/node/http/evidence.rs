//! `GET /evidence`: the document whose SHA-256 the contract keeps, to the byte. What it proves is for the reader to judge
//! (`synod verify`); the `ETag` is that hash.

use super::Shared;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use synod_api::errors::NOT_REGISTERED;
use synod_api::problem::Problem;

pub(super) async fn show(State(backend): State<Shared>) -> Result<Response, Problem> {
    let document = backend.evidence().ok_or_else(|| {
        Problem::of(&NOT_REGISTERED)
            .detail("This node is starting and has not registered its evidence yet. GET /status shows what it is \
                waiting for.")
            .retry_after(1)
    })?;
    let head = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::ETAG, format!("\"{}\"", document.hash)),
    ];
    Ok((head, document.json).into_response())
}
