//! `POST /leave`, with `{"refund":true}` if the rest of the gas shall go to the token's owner: the registration ends, then the process does.

use super::Shared;
use super::object::{self, Field, Object};
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use serde_json::{Value, json};
use synod_api::errors::{BAD_FAREWELL, NOT_LEFT};
use synod_api::problem::Problem;

pub(super) async fn leave(
    State(backend): State<Shared>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let refund = read_refund(&body).map_err(|why| {
        Problem::of(&BAD_FAREWELL).detail(format!(
            r#"{why}. Send an empty body, or {{"refund":true}}."#
        ))
    })?;
    match backend.leave(refund).await {
        Ok(message) => Ok(Json(json!({ "success": true, "message": message }))),
        Err(why) => Err(Problem::of(&NOT_LEFT).detail(why)),
    }
}

fn read_refund(body: &[u8]) -> Result<bool, String> {
    let body = object::decode(body)?;
    let fields = Object::parse(&body, &["refund"])?;
    fields.get("refund").map_or(Ok(false), Field::boolean)
}
