//! `GET /peers`, `/info`, `/wallet-info`: what `/status` and `/members` say, in the prototype's shapes; and `/proofs?from=&limit=`.

use super::paging::page;
use super::{Shared, tag};
use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use synod_api::problem::Problem;
use synod_api::types;

pub(super) async fn peers(State(backend): State<Shared>) -> Json<types::Peers> {
    Json(backend.peers())
}

pub(super) async fn proofs(State(backend): State<Shared>, uri: Uri) -> Result<Response, Problem> {
    let (from, limit) = page(&uri)?;
    Ok(tag::json(&backend.proofs(from, limit)))
}

pub(super) async fn info(State(backend): State<Shared>) -> Json<types::Info> {
    Json(backend.info())
}

pub(super) async fn wallet_info(State(backend): State<Shared>) -> Json<types::WalletInfo> {
    Json(backend.wallet_info())
}
