//! `GET /clock`: the vector clock of what was delivered here; 503 while muted.

use super::fresh::Answerable;
use super::{Shared, tag};
use axum::extract::State;
use axum::response::Response;
use synod_api::types;

pub(super) async fn show(
    State(backend): State<Shared>,
    Answerable(consistency): Answerable,
) -> Response {
    let clock = backend.clock();
    tag::json(&types::ClockView {
        consistency,
        ..clock
    })
}
