//! `GET /errors` and `/errors/<code>`: what a problem's `type` leads to, from the catalogue.

use super::tag;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::response::Response;
use synod_api::errors;
use synod_api::errors::{Fault, NO_ROUTE};
use synod_api::problem::Problem;
use synod_api::types;

pub(super) async fn list() -> Response {
    let all: Vec<types::Refusal> = errors::ALL.iter().map(told).collect();
    tag::json(&all)
}

pub(super) async fn one(code: Result<Path<String>, PathRejection>) -> Result<Response, Problem> {
    let found = code.ok().and_then(|Path(code)| errors::find(&code));
    let fault = found.ok_or_else(|| {
        Problem::of(&NO_ROUTE).detail("Unknown error code. GET /errors lists all codes.")
    })?;
    Ok(tag::json(&told(fault)))
}

fn told(fault: &Fault) -> types::Refusal {
    types::Refusal {
        code: fault.code.to_owned(),
        status: fault.status,
        title: fault.title.to_owned(),
        meaning: fault.meaning.to_owned(),
        remedy: fault.remedy.to_owned(),
    }
}
