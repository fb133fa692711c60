//! `GET /livez`: the process answers. `GET /readyz`: the node does its work; if not, the first part that is missing is named with its remedy.
//! `GET /readyz?verbose` lists all parts.

use super::query::Parameters;
use super::{Reader, Shared};
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use synod_api::errors::NOT_READY;
use synod_api::problem::Problem;

pub(super) async fn live() -> &'static str {
    "ok"
}

pub(super) async fn ready(
    State(backend): State<Shared>,
    Extension(reader): Extension<Reader>,
    uri: Uri,
) -> Result<Response, Problem> {
    let verbose = Parameters::of(&uri)?.all("verbose", |value| match value {
        "" => Ok(true),
        value => synod_input::boolean(value),
    })?;
    let parts = backend.readiness(reader);
    let missing = parts.iter().find(|part| !part.ok);
    if verbose.contains(&true) {
        let status = match missing {
            None => StatusCode::OK,
            Some(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        return Ok((status, Json(parts)).into_response());
    }
    match missing {
        None => Ok("ok".into_response()),
        Some(part) => {
            let remedy = match part.remedy.as_str() {
                "" => String::new(),
                remedy => format!(". {remedy}"),
            };
            Err(Problem::of(&NOT_READY)
                .detail(format!("{}: {}{remedy}", part.name, part.detail))
                .with("part", part.name.as_str().into())
                .retry_after(1))
        }
    }
}
