//! JSON-RPC errors and their classes. Providers share no error codes (-32005 is a rate limit, a range limit or a
//! disabled method), so the message decides.

use super::GET_LOGS;
use alloy::primitives::Bytes;
use serde::Deserialize;
use serde_json::Value;

/// "Method not found" in JSON-RPC 2.0, and "method not supported" in EIP-1474.
const NO_METHOD_CODES: [i64; 2] = [-32_601, -32_004];

const RATE_LIMITED: &[&str] = &[
    "rate limit",
    "rate exceeded",
    "too many requests",
    "request limit",
    "credits limited",
    "per second",
];
const LAGGING: &[&str] = &[
    "header not found",
    "header for hash not found",
    "block not found",
    "unknown block",
    "no such block",
    "beyond current head",
];
const RANGE_TOO_LARGE: &[&str] = &[
    "range",
    "more than",
    "too many",
    "too large",
    "max results",
    "response size",
    "limit exceeded",
];
const UNSUPPORTED: &[&str] = &[
    "not found",
    "not supported",
    "unsupported",
    "not available",
    "not allowed",
    "not whitelisted",
    "disabled",
];
const DEFERRED: &[&str] = &["indexing is in progress", "quota", "request count exceeded"];
const OVERLOADED: &[&str] = &[
    "internal error",
    "try again",
    "temporar",
    "timeout",
    "timed out",
    "busy",
];

/// A JSON-RPC error object.
#[derive(Clone, Deserialize)]
pub(crate) struct Fault {
    /// 3 = reverted.
    #[serde(default)]
    pub code: i64,
    /// The endpoint's text.
    #[serde(default)]
    pub message: String,
    /// What the contract returned, usually as hex text.
    #[serde(default)]
    data: Option<Box<Value>>,
}

/// Why a request failed, which decides whether it is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// The endpoint wants fewer requests.
    RateLimited,
    /// The backend that got the request does not have the block yet.
    Lagging,
    /// A server error, such as HTTP 502.
    Overloaded,
    /// It will pass, but not within the seconds that retries cover: a daily quota, an unfinished index.
    Deferred,
    /// No connection could be made.
    Unreachable,
    /// The connection was lost before the response.
    Disconnected,
    TimedOut,
    /// The endpoint does not serve the method.
    Unsupported,
    /// `eth_getLogs` covered too many blocks or results.
    RangeTooLarge,
    /// The response is not JSON-RPC.
    Invalid,
    /// The same request would fail again: a revert, a rejected transaction, pruned state.
    Permanent,
}

impl Class {
    /// The `outcome` label of the request metric.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::RateLimited => "rate_limited",
            Self::Lagging => "lagging",
            Self::Overloaded | Self::Deferred => "server_error",
            Self::Unreachable | Self::Disconnected => "unreachable",
            Self::TimedOut => "timeout",
            Self::Unsupported => "unsupported",
            Self::RangeTooLarge => "range_too_large",
            Self::Invalid => "invalid",
            Self::Permanent => "rejected",
        }
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_transient(self) -> bool {
        match self {
            Self::RateLimited
            | Self::Lagging
            | Self::Overloaded
            | Self::Deferred
            | Self::Unreachable
            | Self::Disconnected
            | Self::TimedOut => true,
            Self::Unsupported | Self::RangeTooLarge | Self::Invalid | Self::Permanent => false,
        }
    }
}

impl Fault {
    /// The bytes that a reverted call returned, if the endpoint shows them.
    pub(crate) fn returned(&self) -> Option<Bytes> {
        let text = self.data.as_ref()?.as_str()?;
        text.get(text.find("0x")?..)?.parse().ok()
    }

    /// Whether the contract ran and reverted.
    pub(crate) fn is_revert(&self) -> bool {
        self.code == 3 || self.message.contains("revert")
    }

    /// The class of this error as a response to `method`.
    pub(crate) fn class(&self, method: &str) -> Class {
        let text = self.message.to_lowercase();
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
        let names_method = says(&["method", &method.to_lowercase()]);
        if self.is_revert() {
            Class::Permanent
        } else if self.code == 429 || says(RATE_LIMITED) {
            Class::RateLimited
        } else if says(LAGGING) {
            Class::Lagging
        } else if says(DEFERRED) {
            Class::Deferred
        } else if method == GET_LOGS && says(RANGE_TOO_LARGE) {
            Class::RangeTooLarge
        } else if NO_METHOD_CODES.contains(&self.code) || names_method && says(UNSUPPORTED) {
            Class::Unsupported
        } else if text == "limit exceeded" {
            Class::RateLimited
        } else if says(OVERLOADED) {
            Class::Overloaded
        } else {
            Class::Permanent
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Class::*;
    use super::*;

    #[test]
    fn errors_are_classified_by_message_and_method() {
        let (call, send) = ("eth_call", "eth_sendRawTransaction");
        let cases = [
            (call, -32_016, "over rate limit", RateLimited),
            (call, -32_005, "limit exceeded", RateLimited),
            (GET_LOGS, -32_005, "Too Many Requests", RateLimited),
            (GET_LOGS, -32_005, "limit exceeded", RangeTooLarge),
            (GET_LOGS, -32_005, "more than 10000 results", RangeTooLarge),
            (GET_LOGS, -32_602, "range is beyond current head", Lagging),
            (GET_LOGS, -32_000, "eth_getLogs is disabled", Unsupported),
            (call, -32_601, "", Unsupported),
            (call, -32_000, "header not found", Lagging),
            (call, -32_000, "daily quota", Deferred),
            (call, -32_603, "Internal error", Overloaded),
            (call, 3, "execution reverted: rate limit", Permanent),
            (call, -32_000, "old state is not available", Permanent),
            (send, -32_000, "transaction type not supported", Permanent),
        ];
        for (method, code, text, class) in cases {
            let (message, data) = (text.to_owned(), None);
            let fault = Fault {
                code,
                message,
                data,
            };
            assert_eq!(fault.class(method), class, "{method}: {text}");
        }
    }
}
