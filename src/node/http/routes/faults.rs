//! `POST /control/faults`: the supervisor of `synod up` replaces this node's table of network faults.

use super::prelude::success;
use axum::Json;
use serde_json::Value;
use synod_api::errors::NO_ROUTE;
use synod_api::problem::Problem;
use synod_net::faults::{FAULTS, Table};

pub(super) async fn set(Json(table): Json<Table>) -> Result<Json<Value>, Problem> {
    let set = FAULTS.set(table);
    set.map_err(|why| Problem::of(&NO_ROUTE).detail(why.to_string()))?;
    Ok(success("The faults are set."))
}
