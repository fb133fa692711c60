//! `POST /election`: the leader in office hands over to the highest id that keeps up, or is confirmed; answered when it is decided.

use super::Shared;
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use synod_api::errors::NO_ELECTION;
use synod_api::problem::Problem;

pub(super) async fn call(State(backend): State<Shared>) -> Result<Json<Value>, Problem> {
    match backend.call_election().await {
        Ok(message) => Ok(Json(json!({ "success": true, "message": message }))),
        Err(why) => Err(Problem::of(&NO_ELECTION)
            .error(&why)
            .detail(format!(
                "No election was called: {}",
                why.trim_start_matches("No election: ")
            ))
            .with("success", json!(false))),
    }
}
