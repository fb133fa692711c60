//! `GET /log?from=&limit=`: the newest applied increments, oldest first, in pages. Whoever asks for older ones than are told in detail gets the page
//! from `first` on.

use super::fresh::Answerable;
use super::paging::page;
use super::{Shared, tag};
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use synod_api::problem::Problem;
use synod_api::types;

pub(super) async fn show(
    State(backend): State<Shared>,
    Answerable(consistency): Answerable,
    uri: Uri,
) -> Result<Response, Problem> {
    let (from, limit) = page(&uri)?;
    let log = backend.log(from, limit);
    Ok(tag::json(&types::LogPage { consistency, ..log }))
}
