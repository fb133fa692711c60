//! What most handlers need.

pub(super) use crate::clock::{unix_seconds, wall_seconds};
pub(super) use crate::http::backend::{Backend, Pending, Shared};
pub(super) use crate::http::node::{Node, NodeBackend, RETRY_AFTER_S, Registered, instance_id};
pub(super) use crate::http::request::body::{Field, Object, decode};
pub(super) use crate::http::request::consistency::ReadBarrier;
pub(super) use crate::http::request::paging::Page;
pub(super) use crate::http::request::query::Parameters;
pub(super) use crate::http::request::{Client, etag, idempotency, not_now};
pub(super) use crate::observe::events::Reader;
pub(super) use crate::observe::status::StatusSnapshot;
pub(super) use axum::body::Bytes;
pub(super) use axum::extract::rejection::PathRejection;
pub(super) use axum::extract::{Path, State};
pub(super) use axum::http::{HeaderMap, StatusCode, Uri, header};
pub(super) use axum::response::{IntoResponse, Response};
pub(super) use axum::{Extension, Json};
pub(super) use futures_util::future::{FutureExt, ready};
pub(super) use serde_json::{Value, json};
pub(super) use std::sync::Arc;
pub(super) use std::time::Duration;
pub(super) use synod_api::{problem::Problem, types};
pub(super) use synod_wire::Token;

pub(super) fn success(message: &str) -> Json<Value> {
    Json(json!({ "success": true, "message": message }))
}
