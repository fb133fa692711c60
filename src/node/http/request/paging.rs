//! Pagination of the append-only lists `/log`, `/trades` and `/proofs`, with `from`, `limit` and `next`.
//!
//! `next` is a position in the replicated log's order, and null on the last page. It is the same on every member and
//! across restarts, so a client can continue at any node.

use crate::http::request::query::Parameters;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use synod_api::problem::Problem;

/// Items of one page.
pub(crate) const LIMIT_MAX: u32 = 1_000;

pub(crate) struct Page(pub u64, pub u32);

impl<S: Sync> FromRequestParts<S> for Page {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let parameters = Parameters::of(&parts.uri)?;
        let from = parameters.single("from", synod_input::integer)?;
        let limit = parameters.single("limit", limit)?;
        Ok(Self(from.unwrap_or(0), limit.unwrap_or(LIMIT_MAX)))
    }
}

fn limit(text: &str) -> Result<u32, String> {
    let limit = synod_input::integer(text).map_err(|why| why.to_string())?;
    match u32::try_from(limit) {
        Ok(limit @ 1..=LIMIT_MAX) => Ok(limit),
        Ok(_) | Err(_) => Err(format!("the limit must be between 1 and {LIMIT_MAX}")),
    }
}
