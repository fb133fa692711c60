//! Requests that may be sent again: by a name that the client gives them, in the header `Idempotency-Key`
//! (draft-ietf-httpapi-idempotency-key-header) or as `"key"` in the body, which a signature covers.

use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use synod_api::errors::BAD_KEY;
use synod_api::problem::Problem;

/// The header that brings one.
pub(super) const HEADER: &str = "idempotency-key";
/// Longest one, in characters.
pub(super) const KEY_LEN_MAX: usize = 200;

/// From the header or from the body, any text; whoever quotes it in the header says the same as whoever does not.
pub(super) fn key(headers: &HeaderMap, body: Option<String>) -> Result<Option<String>, Problem> {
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

pub(super) fn bad(why: &str) -> Problem {
    Problem::of(&BAD_KEY).detail(format!(
        "{why} Send one key of 1 to {KEY_LEN_MAX} printable characters, and use a new one (such as a UUID) for \
         each request."
    ))
}

/// An answer says whether it was given before, under the same key.
pub(super) fn again(mut response: Response, before: bool) -> Response {
    if before {
        let hit = HeaderValue::from_static("true");
        response.headers_mut().insert("idempotency-hit", hit);
    }
    response
}
