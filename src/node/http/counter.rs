//! `GET /counter`: the value, as fresh as `fresh` says; 503 while muted.

use super::fresh::Answerable;
use super::{Shared, tag};
use axum::extract::State;
use axum::response::Response;
use synod_api::types;

pub(super) async fn show(
    State(backend): State<Shared>,
    Answerable(consistency): Answerable,
) -> Response {
    let counter = backend.counter();
    tag::json(&types::Counter {
        consistency,
        ..counter
    })
}
