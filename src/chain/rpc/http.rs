//! One JSON-RPC request over HTTP, with a limit on the size of the response.

use super::fault::{Class, Fault};
use super::words;
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::error::Error;
use std::time::{Duration, SystemTime};

/// The largest response. A page of 100 members takes about 0.2 MB.
const RESPONSE_LEN_MAX: usize = 4 << 20;

/// A request that returned no result.
pub(crate) struct Failure {
    pub class: Class,
    pub why: String,
    /// Set if the endpoint processed the request and answered with a JSON-RPC error.
    pub fault: Option<Fault>,
    pub retry_after: Option<Duration>,
}

impl Failure {
    pub(crate) fn new(class: Class, why: impl ToString) -> Self {
        Self {
            class,
            why: why.to_string(),
            fault: None,
            retry_after: None,
        }
    }
}

#[derive(Deserialize)]
struct Response {
    #[serde(default)]
    result: Option<Box<RawValue>>,
    #[serde(default)]
    error: Option<Fault>,
}

/// The JSON text of a result; `None` is `null`.
pub(super) type Outcome = Result<Option<Box<RawValue>>, Failure>;

pub(super) async fn post(request: RequestBuilder, method: &'static str) -> Outcome {
    let mut response = request.send().await.map_err(broken)?;
    let retry_after = retry_after(response.headers(), SystemTime::now());
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(broken)? {
        if body.len() + chunk.len() > RESPONSE_LEN_MAX {
            let why = format!("it is larger than {RESPONSE_LEN_MAX} bytes");
            return Err(Failure::new(Class::Invalid, why));
        }
        body.extend_from_slice(&chunk);
    }
    decode(method, response.status(), &body).map_err(|failure| Failure {
        retry_after,
        ..failure
    })
}

fn decode(method: &str, status: StatusCode, body: &[u8]) -> Outcome {
    let by_status = |class| Err(Failure::new(class, format!("HTTP status {status}")));
    if status == StatusCode::TOO_MANY_REQUESTS {
        return by_status(Class::RateLimited);
    }
    let server_failed = status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT;
    let fault = match serde_json::from_slice::<Response>(body) {
        Ok(Response {
            error: Some(fault), ..
        }) => fault,
        _ if server_failed => return by_status(Class::Overloaded),
        Ok(Response { result, .. }) if status.is_success() => return Ok(result),
        Err(error) if status.is_success() => return Err(Failure::new(Class::Invalid, error)),
        Ok(_) | Err(_) => {
            let why = format!("HTTP status {status} without a JSON-RPC error");
            return Err(Failure::new(Class::Invalid, why));
        }
    };
    let class = fault.class(method);
    if server_failed && class == Class::Permanent && !fault.is_revert() {
        return by_status(Class::Overloaded);
    }
    let failure = Failure::new(class, words(&fault.message));
    // A rate limit says nothing about the request itself.
    let fault = (class != Class::RateLimited).then_some(fault);
    Err(Failure { fault, ..failure })
}

/// `Retry-After` in seconds or as a date (RFC 9110, section 10.2.3). A date is read by the server's clock if the
/// response shows it.
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = |text: &str| httpdate::parse_http_date(text).ok();
    let sent = headers.get(DATE).and_then(|sent| date(sent.to_str().ok()?));
    date(text)?.duration_since(sent.unwrap_or(now)).ok()
}

fn broken(error: reqwest::Error) -> Failure {
    if error.is_timeout() {
        Failure::new(Class::TimedOut, "timed out")
    } else if error.is_connect() {
        let why = format!("cannot connect: {}", innermost(&error));
        Failure::new(Class::Unreachable, why)
    } else {
        Failure::new(Class::Disconnected, "connection lost")
    }
}

/// The root cause, such as a refused port or an untrusted certificate. Unlike the outer errors it never holds the URL.
fn innermost(error: &dyn Error) -> String {
    let mut last = error;
    while let Some(cause) = last.source() {
        last = cause;
    }
    words(&last.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_read_as_seconds_or_as_a_date() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:30 GMT").unwrap();
        let read = |value: &'static str, date: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, value.parse().unwrap());
            headers.extend(date.map(|date| (DATE, date.parse().unwrap())));
            retry_after(&headers, now).map(|wait| wait.as_secs())
        };
        let later = "Sun, 06 Nov 1994 08:49:37 GMT";
        assert_eq!(read("10", None), Some(10));
        assert_eq!(read(later, None), Some(7));
        assert_eq!(read(later, Some("Sun, 06 Nov 1994 08:49:35 GMT")), Some(2));
        assert_eq!(read("Sun, 06 Nov 1994 08:00:00 GMT", None), None);
        assert_eq!(read("-1", None), None);
    }
}
