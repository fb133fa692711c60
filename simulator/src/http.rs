//! The guest agent's HTTP/1.1 layer: routing, content negotiation and responses.
//!
//! Routes, verbs, status codes, headers and the web framework's error pages match recordings of a real agent. Version
//! 0.5.11 has no `/v0/` or `/v1/`, so those follow dstack 0.6.

use crate::{
    api::{self, Arguments, CallError, messages::Failure, query::percent_decode},
    instance::Instance,
    pcs,
};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body, Buf as _, Bytes},
    header::{ACCEPT, CONTENT_TYPE, HeaderValue},
};
use prost::Message as _;
use std::{error::Error, pin::pin, time::Duration};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Body limit of the real agent.
pub(crate) const BODY_MAX: usize = 10 * 1024 * 1024;
/// A body must be complete within this time.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time spent discarding the body of an unroutable request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer bodies count as large. Processing a body takes many times its length in memory.
const BODY_SMALL_MAX: usize = 256 * 1024;
/// Limit on concurrent large bodies in the whole process. Reading of further ones pauses until one is answered.
const LARGE_BODIES_MAX: usize = 2;
static LARGE_BODIES: Semaphore = Semaphore::const_new(LARGE_BODIES_MAX);

type BoxError = Box<dyn Error + Send + Sync>;

/// Which of an agent's sockets a request came through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surface {
    /// `dstack.sock`: guest API v0 at `/` and `/v0/`, and v1 at `/v1/`.
    Dstack,
    /// `tappd.sock`, for old clients: methods at `/prpc/`, with or without `Tappd.` before their names.
    Tappd,
}

/// The set of methods that a path belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    V0,
    V1,
    Tappd,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Json,
    Protobuf,
}

/// Handles one request.
pub(crate) async fn respond<B>(
    instance: &Instance,
    surface: Surface,
    request: Request<B>,
) -> Response<Full<Bytes>>
where
    B: Body,
    B::Error: Into<BoxError>,
{
    if let Some(given) = collateral(instance, surface, &request) {
        return given;
    }
    let routed = match route(surface, request.method(), request.uri().path()) {
        Ok((Service::V1, _)) if !instance.world.has_api_v1 => Err(StatusCode::NOT_FOUND),
        routed => routed,
    };
    let (service, method) = match routed {
        Ok(routed) => routed,
        Err(status) => {
            let prefers_json = prefers_json(request.headers());
            // A client that is still writing when the connection closes would miss the error page.
            drain(request.into_body()).await;
            return page(status, prefers_json);
        }
    };
    let query = request.uri().query().unwrap_or_default().to_owned();
    if request.method() != Method::POST {
        let answer = call(instance, service, &method, Arguments::Query(&query)).await;
        return answered(Encoding::Json, answer);
    }
    let flagged = json_flag(&query);
    let typed = is_json(request.headers());
    let body = match read_body(request.into_body()).await {
        Ok(body) => body,
        // A real agent checks the content type only after it has read the body.
        Err(error) => {
            return answered(
                if flagged {
                    Encoding::Json
                } else {
                    Encoding::Protobuf
                },
                Err(error.into()),
            );
        }
    };
    let (encoding, arguments) = match flagged || typed {
        true => (Encoding::Json, Arguments::Json(&body.bytes)),
        false => (Encoding::Protobuf, Arguments::Protobuf(&body.bytes)),
    };
    answered(encoding, call(instance, service, &method, arguments).await)
}

/// Serves the PCS routes, which `tappd.sock` does not have.
fn collateral<B>(
    instance: &Instance,
    surface: Surface,
    request: &Request<B>,
) -> Option<Response<Full<Bytes>>> {
    let asks = matches!(*request.method(), Method::GET | Method::HEAD);
    match (surface, asks) {
        (Surface::Dstack, true) => {
            let query = request.uri().query().unwrap_or_default();
            pcs::answer(&instance.world, request.uri().path(), query)
        }
        (Surface::Dstack, false) | (Surface::Tappd, _) => None,
    }
}

async fn call(
    instance: &Instance,
    service: Service,
    method: &str,
    arguments: Arguments<'_>,
) -> Result<Vec<u8>, CallError> {
    match service {
        Service::V0 => Ok(api::call(instance, method, arguments).await?),
        Service::V1 => api::v1::call(instance, method, arguments).await,
        Service::Tappd => Ok(api::tappd::call(instance, method, arguments).await?),
    }
}

/// Maps a path to a method, or to the status of an error page. Empty segments are ignored, except the last.
fn route(surface: Surface, verb: &Method, path: &str) -> Result<(Service, String), StatusCode> {
    if !matches!(*verb, Method::GET | Method::POST | Method::HEAD) {
        return Err(StatusCode::NOT_FOUND);
    }
    let mut segments: Vec<&str> = path
        .split('/')
        .filter(|segment| !segment.is_empty())
        .collect();
    if path.ends_with('/') {
        segments.push("");
    }
    let (service, name) = match (surface, &segments[..]) {
        (Surface::Dstack, [name] | ["v0", name]) => (Service::V0, name),
        (Surface::Dstack, ["v1", name]) => (Service::V1, name),
        (Surface::Tappd, ["prpc", name]) => (Service::Tappd, name),
        _ => return Err(StatusCode::NOT_FOUND),
    };
    if name.is_empty() {
        return Err(StatusCode::UNPROCESSABLE_ENTITY);
    }
    let name = String::from_utf8_lossy(&percent_decode(name.as_bytes())).into_owned();
    Ok(match surface {
        Surface::Dstack => (service, name),
        Surface::Tappd => (service, name.trim_start_matches("Tappd.").to_owned()),
    })
}

/// Whether the real agent's web framework treats the content type as JSON. Malformed parameters mean that it does not.
fn is_json(headers: &HeaderMap) -> bool {
    let kind = text(headers.get(CONTENT_TYPE));
    let (kind, mut rest) = kind.split_at(kind.find(';').unwrap_or(kind.len()));
    while let Some(parameter) = rest.strip_prefix(';') {
        let Some(after) = after_parameter(parameter) else {
            return false;
        };
        rest = after;
    }
    rest.is_empty() && kind.eq_ignore_ascii_case("application/json")
}

/// Skips `token=token` or `token="text"` and the whitespace around it.
fn after_parameter(text: &str) -> Option<&str> {
    const BLANKS: [char; 2] = [' ', '\t'];
    let value = after_token(text.trim_start_matches(BLANKS))?.strip_prefix('=')?;
    let rest = match value.strip_prefix('"') {
        Some(quoted) => after_quote(quoted)?,
        None => after_token(value)?,
    };
    Some(rest.trim_start_matches(BLANKS))
}

fn after_token(text: &str) -> Option<&str> {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`{|}~".contains(&byte);
    let end = text.bytes().position(|byte| !is_part(byte));
    let (token, rest) = text.split_at(end.unwrap_or(text.len()));
    (!token.is_empty()).then_some(rest)
}

/// Returns the text after the first unescaped quotation mark.
fn after_quote(text: &str) -> Option<&str> {
    let mut escaped = false;
    let end = text.bytes().position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })?;
    text.get(end + 1..)
}

/// Whether the query's first `json` parameter is true.
fn json_flag(query: &str) -> bool {
    query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .find(|(name, _)| *name == "json")
        .is_some_and(|(_, value)| matches!(value, "" | "1" | "true"))
}

/// Whether the first of the highest-weighted types in the `Accept` header is JSON.
fn prefers_json(headers: &HeaderMap) -> bool {
    let mut best = (0.0, false);
    for range in text(headers.get(ACCEPT)).split(',') {
        let mut parts = range.split(';').map(str::trim);
        let is_json = parts
            .next()
            .is_some_and(|kind| kind.eq_ignore_ascii_case("application/json"));
        let weight = parts
            .find_map(|part| part.strip_prefix("q="))
            .map_or(Ok(1.0), str::parse::<f32>);
        if let Ok(weight) = weight
            && weight > best.0
        {
            best = (weight, is_json);
        }
    }
    best.1
}

fn text(header: Option<&HeaderValue>) -> &str {
    header
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// A request body. A large one holds a permit from `LARGE_BODIES`.
#[derive(Default)]
struct Received {
    bytes: Vec<u8>,
    place: Option<SemaphorePermit<'static>>,
}

async fn receive<B>(body: B) -> Result<Received, BoxError>
where
    B: Body,
    B::Error: Into<BoxError>,
{
    let mut body = pin!(Limited::new(body, BODY_MAX));
    let mut received = Received::default();
    while let Some(frame) = body.frame().await {
        let Ok(mut data) = frame?.into_data() else {
            continue; // no method uses trailers
        };
        if received.place.is_none() && received.bytes.len() + data.remaining() > BODY_SMALL_MAX {
            let place = LARGE_BODIES.acquire().await;
            received.place = Some(place.expect("nobody closes this semaphore"));
        }
        let data = data.copy_to_bytes(data.remaining());
        received.bytes.extend_from_slice(&data);
    }
    Ok(received)
}

/// Reads and discards a body, within the time and size limits.
async fn drain<B>(body: B)
where
    B: Body,
    B::Error: Into<BoxError>,
{
    let all = async {
        let mut body = pin!(Limited::new(body, BODY_MAX));
        while let Some(Ok(_)) = body.frame().await {}
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, all).await; // send the error page either way
}

async fn read_body<B>(body: B) -> Result<Received, String>
where
    B: Body,
    B::Error: Into<BoxError>,
{
    match tokio::time::timeout(BODY_TIMEOUT, receive(body)).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err("failed to read data: payload too large".into())
        }
        Ok(Err(error)) => Err(format!(
            "failed to read data: failed to read data: {}",
            chain(error.as_ref())
        )),
        Err(_) => Err(format!(
            "failed to read data: no complete body within {} s",
            BODY_TIMEOUT.as_secs()
        )),
    }
}

/// Formats an error and its sources.
fn chain(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {}", chain(source)),
        None => error.to_string(),
    }
}

fn answered(encoding: Encoding, answer: Result<Vec<u8>, CallError>) -> Response<Full<Bytes>> {
    let kind = match encoding {
        Encoding::Json => "application/json",
        Encoding::Protobuf => "application/octet-stream",
    };
    match (answer, encoding) {
        (Ok(body), _) => reply(StatusCode::OK, kind, body),
        (Err(CallError { status, message }), Encoding::Json) => {
            let quoted = serde_json::Value::String(message);
            reply(
                status,
                kind,
                format!("{{\n  \"error\": {quoted}\n}}").into_bytes(),
            )
        }
        (Err(CallError { status, message }), Encoding::Protobuf) => {
            reply(status, kind, Failure { message }.encode_to_vec())
        }
    }
}

/// The generic error pages of Rocket, the real agent's web framework.
fn page(status: StatusCode, prefers_json: bool) -> Response<Full<Bytes>> {
    let (code, reason) = (
        status.as_u16(),
        status.canonical_reason().unwrap_or_default(),
    );
    let description = match status {
        StatusCode::UNPROCESSABLE_ENTITY => {
            "The request was well-formed but was unable to be followed due to semantic errors."
        }
        _ => "The requested resource could not be found.",
    };
    if prefers_json {
        let body = format!(
            "{{\n  \"error\": {{\n    \"code\": {code},\n    \"reason\": \"{reason}\",\n    \
             \"description\": \"{description}\"\n  }}\n}}"
        );
        return reply(status, "application/json", body.into_bytes());
    }
    let body = format!(
        r#"<!DOCTYPE html>
<html lang="en">
<head>
    <meta charset="utf-8">
    <meta name="color-scheme" content="light dark">
    <title>{code} {reason}</title>
</head>
<body align="center">
    <div role="main" align="center">
        <h1>{code}: {reason}</h1>
        <p>{description}</p>
        <hr />
    </div>
    <div role="contentinfo" align="center">
        <small>Rocket</small>
    </div>
</body>
</html>"#
    );
    reply(status, "text/html; charset=utf-8", body.into_bytes())
}

fn reply(status: StatusCode, kind: &'static str, body: Vec<u8>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    for (name, value) in [
        ("content-type", kind),
        ("server", "dstack Simulator"),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "SAMEORIGIN"),
        ("permissions-policy", "interest-cohort=()"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_routed_at_root_v0_and_prpc() {
        let dstack = |verb, path| route(Surface::Dstack, &verb, path);
        for path in [
            "/GetKey",
            "//GetKey",
            "/%47etKey",
            "/v0/GetKey",
            "/v0//GetKey",
        ] {
            assert_eq!(
                dstack(Method::GET, path),
                Ok((Service::V0, "GetKey".into())),
                "{path}"
            );
        }
        for path in [
            "/GetKey/",
            "/prpc/GetKey",
            "/v0/GetKey/",
            "/v2/GetKey",
            "/a/v0/GetKey",
        ] {
            assert_eq!(
                dstack(Method::POST, path),
                Err(StatusCode::NOT_FOUND),
                "{path}"
            );
        }
        for path in ["/", "//", "/v0/"] {
            assert_eq!(
                dstack(Method::GET, path),
                Err(StatusCode::UNPROCESSABLE_ENTITY),
                "{path}"
            );
        }
        assert_eq!(dstack(Method::PUT, "/GetKey"), Err(StatusCode::NOT_FOUND));

        let tappd = |path| route(Surface::Tappd, &Method::POST, path);
        assert_eq!(
            tappd("/prpc/Tappd.Info"),
            Ok((Service::Tappd, "Info".into()))
        );
        assert_eq!(tappd("/prpc/Info"), Ok((Service::Tappd, "Info".into())));
        assert_eq!(tappd("/Info"), Err(StatusCode::NOT_FOUND));
        assert_eq!(tappd("/"), Err(StatusCode::NOT_FOUND));
        assert_eq!(tappd("/v0/Info"), Err(StatusCode::NOT_FOUND));
    }

    #[test]
    fn invalid_percent_escapes_are_left_unchanged() {
        for (text, decoded) in [
            ("a%2Fb", "a/b"),
            ("%", "%"),
            ("%4", "%4"),
            ("%zz%41", "%zzA"),
            ("+", "+"),
        ] {
            assert_eq!(
                percent_decode(text.as_bytes()),
                decoded.as_bytes(),
                "{text}"
            );
        }
    }

    #[test]
    fn the_first_json_field_of_a_query_counts() {
        for (query, on) in [
            ("json", true),
            ("json=", true),
            ("a&json=1", true),
            ("json=false&json", false),
            ("", false),
        ] {
            assert_eq!(json_flag(query), on, "{query}");
        }
    }

    #[test]
    fn accept_header_selects_json_by_weight_then_order() {
        for (accept, json) in [
            ("application/json", true),
            ("text/html, application/json", false),
            ("text/html;q=0.5, application/json", true),
            ("*/*", false),
            ("application/json;q=x", false),
        ] {
            let headers = [(ACCEPT, HeaderValue::from_static(accept))]
                .into_iter()
                .collect();
            assert_eq!(prefers_json(&headers), json, "{accept}");
        }
    }
}
