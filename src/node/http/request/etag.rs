//! Conditional requests with `ETag` and `If-None-Match` (RFC 9110, sections 8.8.3 and 13.1.2).
//! A client that polls gets 304 while the response is unchanged.

use crate::http::request::is_read;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use sha2::{Digest, Sha256};

/// Bytes of the hash in a tag.
const TAG_LEN: usize = 16;

pub(crate) fn json(value: &impl Serialize) -> Response {
    json_text(to_json(value))
}

/// Like [`json`], for a body that is already serialized.
pub(crate) fn json_text(body: impl AsRef<[u8]> + IntoResponse) -> Response {
    tagged(format!("\"{}\"", digest(body.as_ref())), body)
}

/// A JSON response with a weak tag. `stable` is `value` without the fields that change on an idle node.
pub(crate) fn json_weak(value: &impl Serialize, stable: &impl Serialize) -> Response {
    tagged(
        format!("W/\"{}\"", digest(&to_json(stable))),
        to_json(value),
    )
}

pub(crate) fn tagged(tag: String, body: impl IntoResponse) -> Response {
    let head = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::ETAG, tag),
    ];
    (head, body).into_response()
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the API's types are text, numbers and lists of them")
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..TAG_LEN])
}

/// Runs the handler, and replaces its response with 304 if the client already has it.
pub(crate) async fn compare(request: Request, next: Next) -> Response {
    let known = request.headers().get_all(header::IF_NONE_MATCH).iter();
    let known: Vec<HeaderValue> = known.cloned().collect();
    let reads = is_read(request.method());
    let response = next.run(request).await;
    let tag = response.headers().get(header::ETAG).cloned();
    match tag.filter(|tag| reads && response.status() == StatusCode::OK && contains(&known, tag)) {
        Some(tag) => (StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response(),
        None => response,
    }
}

/// Uses the weak comparison. Our tags contain no comma.
fn contains(lists: &[HeaderValue], tag: &HeaderValue) -> bool {
    let opaque = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
    let tag = opaque(tag.to_str().unwrap_or_default());
    let lists = lists.iter().filter_map(|list| list.to_str().ok());
    let mut tags = lists.flat_map(|list| list.split(','));
    tags.any(|known| known.trim() == "*" || opaque(known) == tag)
}
