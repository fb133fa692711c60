//! `POST /recovery`: a cold start lacks something, and the token's owner accepts that (`access` lets nobody else in). It serves this boot, once.

use super::Shared;
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use synod_api::errors::NOTHING_TO_ACCEPT;
use synod_api::problem::Problem;

pub(super) async fn accept(State(backend): State<Shared>) -> Result<Json<Value>, Problem> {
    match backend.recover().await {
        Ok(message) => Ok(Json(json!({ "success": true, "message": message }))),
        Err(why) => Err(Problem::of(&NOTHING_TO_ACCEPT).detail(why)),
    }
}
