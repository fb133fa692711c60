//! `GET /openapi.json`: this API for programs (OpenAPI 3.1). The document is made by a test from the types and the catalogue and compared with the
//! routes (`tests/openapi.rs`), so the node holds text and nothing that could make it.

use super::tag;
use axum::response::Response;

/// `OPENAPI=write cargo test -p synod-node openapi` writes it.
pub(super) const DOCUMENT: &str = include_str!("openapi.json");

pub(super) async fn show() -> Response {
    tag::written(DOCUMENT)
}
