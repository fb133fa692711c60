//! JSON-RPC over HTTP or HTTPS with limits: one time limit for a whole call, one length limit for an answer.
//!
//! Who is believed, and by which way it is reached: `tls`.

use crate::error::ChainError;
use crate::tls::{Roots, SCHEMES};
use alloy::primitives::Bytes;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::error::Error;
use std::time::Duration;

/// Longest answer: a page of 100 members takes about 0.2 MB.
pub const ANSWER_LEN_MAX: usize = 4 << 20;
/// A kept connection is given up before the other side (usually 30 s and more) gives it up.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Longest text of theirs that we repeat.
const WORDS_LEN_MAX: usize = 300;

/// One endpoint.
#[derive(Clone)]
pub struct Rpc {
    client: Client,
    url: Url,
    shown: String,
}

/// JSON-RPC's own error.
#[derive(Deserialize)]
pub struct Fault {
    /// 3 = reverted.
    #[serde(default)]
    pub code: i64,
    /// For people.
    #[serde(default)]
    pub message: String,
    /// What the contract returned, usually as hex text.
    #[serde(default)]
    data: Option<Value>,
}

impl Fault {
    /// The bytes that a reverted call returned, if the endpoint shows them.
    pub fn returned(&self) -> Option<Bytes> {
        let text = self.data.as_ref()?.as_str()?;
        text.get(text.find("0x")?..)?.parse().ok()
    }

    /// Did the code run and say no?
    pub fn is_revert(&self) -> bool {
        self.code == 3 || self.message.contains("revert")
    }
}

#[derive(Deserialize)]
struct Answer<'a> {
    #[serde(borrow, default)]
    result: Option<&'a RawValue>,
    #[serde(default)]
    error: Option<Fault>,
}

/// Scheme, host and port of an address; of a text that is none, what stands in their place. Path and credentials are often secret.
pub fn shown(address: &str) -> String {
    let origin = Url::parse(address).map(|url| url.origin().ascii_serialization());
    // an opaque origin has no host
    origin
        .ok()
        .filter(|origin| origin != "null")
        .unwrap_or_else(|| {
            let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
            let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
            let host = host.rsplit('@').next().unwrap_or_default();
            match scheme {
                "" => host.to_owned(),
                scheme => format!("{scheme}://{host}"),
            }
        })
}

impl Rpc {
    /// Check the address; nothing is sent yet.
    pub fn new(address: &str, roots: &Roots, timeout: Duration) -> Result<Self, ChainError> {
        let refused = |found: String, why: String| ChainError::RpcAddress { found, why };
        let shown = shown(address);
        let url = Url::parse(address).map_err(|error| refused(shown.clone(), error.to_string()))?;
        if !SCHEMES.contains(&url.scheme()) {
            let why = format!("this build supports only {}", SCHEMES.join(" and "));
            return Err(refused(shown, why));
        }
        let client = roots.client().and_then(|client| {
            let client = client.timeout(timeout).connect_timeout(timeout);
            let client = client.pool_idle_timeout(IDLE_MAX);
            client.build().map_err(|error| error.to_string())
        });
        let client = client.map_err(|why| refused(shown.clone(), why))?;
        Ok(Self { client, url, shown })
    }

    /// Scheme, host and port: what may be shown.
    pub fn shown(&self) -> String {
        self.shown.clone()
    }

    /// Ask; an error of the endpoint is an error.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        method: &'static str,
        params: Value,
    ) -> Result<T, ChainError> {
        self.try_ask(method, params)
            .await?
            .map_err(|fault| self.refused(method, &fault))
    }

    /// Ask; an error of the endpoint is the inner result.
    pub async fn try_ask<T: DeserializeOwned>(
        &self,
        method: &'static str,
        params: Value,
    ) -> Result<Result<T, Fault>, ChainError> {
        let body = self.post(method, params).await?;
        let answer: Answer<'_> =
            serde_json::from_slice(&body).map_err(|error| self.nonsense(method, error))?;
        if let Some(fault) = answer.error {
            return Ok(Err(fault));
        }
        let result = answer.result.map_or("null", RawValue::get);
        serde_json::from_str(result)
            .map(Ok)
            .map_err(|error| self.nonsense(method, error))
    }

    async fn post(&self, method: &'static str, params: Value) -> Result<Vec<u8>, ChainError> {
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .body(call.to_string());
        let mut response = request
            .send()
            .await
            .map_err(|error| self.unavailable(method, &error))?;
        let status = response.status();
        if status.is_server_error() || status.as_u16() == 429 {
            let why = format!("HTTP status {status}");
            return Err(ChainError::Unavailable {
                rpc: self.shown(),
                method,
                why,
            });
        }
        // Other statuses may carry a JSON-RPC error: the body decides.
        let mut body = Vec::new();
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| self.unavailable(method, &error))?
        {
            if body.len() + chunk.len() > ANSWER_LEN_MAX {
                return Err(
                    self.nonsense(method, format!("it is larger than {ANSWER_LEN_MAX} bytes"))
                );
            }
            body.extend_from_slice(&chunk);
        }
        if !status.is_success() && serde_json::from_slice::<Answer<'_>>(&body).is_err() {
            return Err(self.nonsense(
                method,
                format!("HTTP status {status} without a JSON-RPC error"),
            ));
        }
        Ok(body)
    }

    fn unavailable(&self, method: &'static str, error: &reqwest::Error) -> ChainError {
        let why = if error.is_timeout() {
            "timed out".to_owned()
        } else if error.is_connect() {
            format!("cannot connect: {}", innermost(error))
        } else {
            "connection lost".to_owned()
        };
        ChainError::Unavailable {
            rpc: self.shown(),
            method,
            why,
        }
    }

    /// An answer that cannot be.
    pub fn nonsense(&self, method: &'static str, why: impl ToString) -> ChainError {
        ChainError::BadAnswer {
            rpc: self.shown(),
            method,
            why: words(&why.to_string()),
        }
    }

    /// The endpoint's error as ours.
    pub fn refused(&self, method: &'static str, fault: &Fault) -> ChainError {
        ChainError::Refused {
            rpc: self.shown(),
            method,
            code: fault.code,
            message: words(&fault.message),
        }
    }
}

/// The last cause says what happened (a refused port, a certificate nobody vouches for); it never holds the address.
fn innermost(error: &dyn Error) -> String {
    let mut last = error;
    while let Some(cause) = last.source() {
        last = cause;
    }
    words(&last.to_string())
}

/// Somebody else's text, fit for a log: short, on one line, and without signs that nobody sees (they turn the direction of writing, for example).
pub fn words(text: &str) -> String {
    let is_seen = |char: char| ['"', '\'', '\\'].contains(&char) || char.escape_debug().len() == 1;
    text.chars()
        .take(WORDS_LEN_MAX)
        .map(|char| if is_seen(char) { char } else { ' ' })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_endpoint_says_stays_on_its_line_and_steers_no_terminal() {
        let evil = "a\u{1b}[2J\r\nb\u{202e}\u{9b}\"c\" d\\e 'ü'";
        assert_eq!(words(evil), "a [2J  b  \"c\" d\\e 'ü'");
        assert_eq!(words(&"x".repeat(9_999)).len(), WORDS_LEN_MAX);
    }
}
