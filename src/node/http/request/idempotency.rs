//! Idempotency keys. A client sends one in the `Idempotency-Key` header (draft-ietf-httpapi-idempotency-key-header),
//! or as `"key"` in the body, where a signature covers it.

use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use synod_api::errors::BAD_KEY;
use synod_api::problem::Problem;

pub(crate) const HEADER: &str = "idempotency-key";
/// Longest key, in characters.
pub(crate) const KEY_LEN_MAX: usize = 200;

/// The key from the header or the body. Quotes around the header's value are optional.
pub(crate) fn key(headers: &HeaderMap, body: Option<String>) -> Result<Option<String>, Problem> {
    let mut all = headers.get_all(HEADER).iter();
    let text = match (all.next(), all.next(), body) {
        (None, _, None) => return Ok(None),
        (None, _, Some(key)) => key,
        (Some(one), None, None) => {
            let text = one
                .to_str()
                .map_err(|_| bad("The key contains characters that are not printable ASCII."))?;
            let inner = text.strip_prefix('"').and_then(|t| t.strip_suffix('"'));
            inner.unwrap_or(text).to_owned()
        }
        (Some(_), ..) => return Err(bad("More than one key was sent.")),
    };
    let len = text.chars().count();
    match (1..=KEY_LEN_MAX).contains(&len) {
        true => Ok(Some(text)),
        false => Err(bad(&format!("The key has {len} characters."))),
    }
}

pub(crate) fn bad(why: &str) -> Problem {
    Problem::of(&BAD_KEY).detail(format!(
        "{why} Send one key of 1 to {KEY_LEN_MAX} printable characters, and use a new one (such as a UUID) for \
         each request."
    ))
}

pub(crate) fn mark_hit(mut response: Response, before: bool) -> Response {
    if before {
        let hit = HeaderValue::from_static("true");
        response.headers_mut().insert("idempotency-hit", hit);
    }
    response
}
