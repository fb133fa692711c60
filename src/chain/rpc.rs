//! The request layer for one endpoint. It paces requests, retries transient failures and remembers the endpoint's
//! limits. `quorum` adds failover and agreement across endpoints.

mod fault;
mod health;
mod http;
mod network;
mod outage;
mod pacer;
mod priority;
mod quorum;

pub(crate) use fault::{Class, Fault};
pub(crate) use health::LOG_RANGES;
pub(crate) use network::Network;
pub use network::Pace;
pub use outage::waiting_out_outages;
pub use priority::urgent;
pub(crate) use quorum::{Endpoints, both_ok, expect_chain};

use crate::error::ChainError;
use crate::tls::{Roots, SCHEMES};
use alloy::primitives::U64;
use futures_util::future::BoxFuture;
use health::Health;
use http::{Failure, Outcome};
use priority::Priority;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Url};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) const GET_LOGS: &str = "eth_getLogs";
pub(crate) const SEND: &str = "eth_sendRawTransaction";

/// An idle connection is closed before the server closes it, which usually takes 30 s or more.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// The longest text of an endpoint that is quoted.
const WORDS_LEN_MAX: usize = 300;
/// No attempt starts later than this many timeouts after the request was made.
const RETRY_TIMEOUTS: u32 = 3;
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(800);
/// The same for a command that waits out an outage.
const OUTAGE_BACKOFF_MAX: Duration = Duration::from_secs(4);
/// A command tells the user about a request that takes this long.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
/// Attempts after a server error or on a lagging backend: about three seconds.
const ATTEMPTS_MAX: u32 = 8;
/// Attempts without a connection. They are few, so that an endpoint that is down is reported at once.
const CONNECT_ATTEMPTS_MAX: u32 = 3;

/// A JSON-RPC result that is not decoded yet, or a JSON-RPC error.
type RawResult = Result<Option<Box<RawValue>>, Fault>;

/// One endpoint. Clones share connections and limits.
#[derive(Clone)]
pub(crate) struct Rpc {
    shared: Arc<Shared>,
    /// Overrides how long a request may spend waiting and retrying.
    retry_for: Option<Duration>,
}

/// What a request does when the endpoint is down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outage {
    Report,
    WaitOut,
}

struct Shared {
    client: Client,
    url: Url,
    shown: String,
    timeout: Duration,
    health: Mutex<Health>,
    /// Requests of one priority take their slots in order of arrival.
    routine_queue: tokio::sync::Mutex<()>,
    urgent_queue: tokio::sync::Mutex<()>,
}

/// How many requests of one method to one endpoint had one outcome. Every retry counts as a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequestCount {
    /// The endpoint's position in the configured list, from 1. URLs may be secret, and two may share a host.
    pub endpoint: usize,
    /// The JSON-RPC method.
    pub method: &'static str,
    /// `ok`, or the class of the failure, such as `rate_limited`.
    pub outcome: &'static str,
    /// The number of requests.
    pub count: u64,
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
    /// Checks the address. Nothing is sent yet.
    pub(crate) fn new(address: &str, roots: &Roots, timeout: Duration) -> Result<Self, ChainError> {
        let refused = |found: String, why: String| ChainError::RpcAddress { found, why };
        let shown = shown(address);
        let url = Url::parse(address).map_err(|error| refused(shown.clone(), error.to_string()))?;
        if !SCHEMES.contains(&url.scheme()) {
            let why = format!("this build supports only {}", SCHEMES.join(" and "));
            return Err(refused(shown, why));
        }
        let client = roots
            .client()
            .map_err(|why| why.to_string())
            .and_then(|client| {
                let client = client.timeout(timeout).connect_timeout(timeout);
                let client = client.pool_idle_timeout(IDLE_MAX);
                client.build().map_err(|error| error.to_string())
            });
        let client = client.map_err(|why| refused(shown.clone(), why))?;
        let shared = Shared {
            client,
            url,
            shown,
            timeout,
            health: Mutex::new(Health::new(Instant::now())),
            routine_queue: tokio::sync::Mutex::default(),
            urgent_queue: tokio::sync::Mutex::default(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            retry_for: None,
        })
    }

    /// The same endpoint with another limit on waiting and retrying.
    pub(crate) fn retrying_for(&self, retry_for: Duration) -> Self {
        let shared = Arc::clone(&self.shared);
        let retry_for = Some(retry_for);
        Self { shared, retry_for }
    }

    /// Whether both are the same entry of the endpoint list.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Scheme, host and port, without the secret parts of the URL.
    pub(crate) fn shown(&self) -> String {
        self.shared.shown.clone()
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        let health = self.shared.health.lock();
        health.unwrap_or_else(PoisonError::into_inner)
    }

    /// False while the endpoint is failing or has told us to wait.
    pub(crate) fn is_ready(&self) -> bool {
        self.health().is_ready(Instant::now())
    }

    /// Makes a request. A JSON-RPC error is an error.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        method: &'static str,
        params: Value,
    ) -> Result<T, ChainError> {
        self.try_ask(method, params)
            .await?
            .map_err(|fault| self.refused(method, &fault))
    }

    /// Makes a request. A JSON-RPC error that outlasts the retries is the inner result, unless it is a rate limit.
    pub(crate) async fn try_ask<T: DeserializeOwned>(
        &self,
        method: &'static str,
        params: Value,
    ) -> Result<Result<T, Fault>, ChainError> {
        match self.try_ask_raw(method, params).await? {
            Ok(result) => serde_json::from_str(result.as_deref().map_or("null", RawValue::get))
                .map(Ok)
                .map_err(|error| self.nonsense(method, error)),
            Err(fault) => Ok(Err(fault)),
        }
    }

    /// Boxed, because every caller's future would otherwise grow by the size of this one.
    fn try_ask_raw(
        &self,
        method: &'static str,
        params: Value,
    ) -> BoxFuture<'_, Result<RawResult, ChainError>> {
        Box::pin(async move {
            let missing = self.health().missing(Instant::now(), method);
            if let Some(fault) = missing {
                return Ok(Err(fault));
            }
            let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
            match self.request(method, &call.to_string()).await {
                Ok(result) => Ok(Ok(result)),
                Err(failure) => match failure.fault {
                    Some(fault) => Ok(Err(fault)),
                    None if failure.class == Class::Invalid => {
                        Err(self.nonsense(method, failure.why))
                    }
                    None => Err(self.unavailable(method, failure.why)),
                },
            }
        })
    }

    /// Which chain the endpoint is on.
    pub(crate) async fn chain_id(&self) -> Result<u64, ChainError> {
        let id: U64 = self.ask("eth_chainId", Value::Array(Vec::new())).await?;
        Ok(id.to())
    }

    /// The logs of the newest part of `blocks` that one request may cover, and the first block of that part.
    pub(crate) async fn newest_logs<T: DeserializeOwned>(
        &self,
        filter: &Value,
        blocks: RangeInclusive<u64>,
    ) -> Result<(Vec<T>, u64), ChainError> {
        let (oldest, last) = blocks.into_inner();
        let mut range = u64::MAX;
        // Ends because the range shrinks in every round.
        loop {
            range = range.min(self.health().log_range(Instant::now()));
            let first = oldest.max(last.saturating_sub(range - 1));
            let mut filter = filter.clone();
            filter["fromBlock"] = json!(U64::from(first));
            filter["toBlock"] = json!(U64::from(last));
            let fault = match self.try_ask(GET_LOGS, json!([filter])).await? {
                Ok(logs) => return Ok((logs, first)),
                Err(fault) => fault,
            };
            let (now, mut health) = (Instant::now(), self.health());
            if fault.class(GET_LOGS) == Class::RangeTooLarge
                && health.missing(now, GET_LOGS).is_none()
            {
                range = last.saturating_sub(first);
                if health.shrink_log_range(now, range + 1) {
                    continue;
                }
                // An endpoint that rejects a single block has the method switched off.
                health.mark_missing(now, GET_LOGS, fault.clone());
            }
            return Err(self.refused(GET_LOGS, &fault));
        }
    }

    async fn request(&self, method: &'static str, call: &str) -> Outcome {
        let Some(on_wait) = outage::listener().filter(|_| self.retry_for.is_none()) else {
            let usual = self.shared.timeout.saturating_mul(RETRY_TIMEOUTS);
            let retry_for = self.retry_for.unwrap_or(usual);
            return self.retry(method, call, retry_for, Outage::Report).await;
        };
        let mut retrying = pin!(self.retry(method, call, outage::WAIT_MAX, Outage::WaitOut));
        loop {
            if let Ok(outcome) = timeout(NOTICE_AFTER, &mut retrying).await {
                return outcome;
            }
            let why = self.health().notice(Instant::now());
            if let Some(why) = why {
                let (rpc, max_s) = (self.shown(), outage::WAIT_MAX.as_secs());
                on_wait(&format!(
                    "Waiting for RPC endpoint {rpc} ({why}), for at most {max_s} s in all."
                ));
            }
        }
    }

    async fn retry(
        &self,
        method: &'static str,
        call: &str,
        retry_for: Duration,
        outage: Outage,
    ) -> Outcome {
        let deadline = Instant::now() + retry_for;
        let (mut failures, mut backoff, mut limited) = (0, BACKOFF_FIRST, false);
        loop {
            self.take_slot(deadline).await?;
            let failure = match self.attempt(method, call, deadline).await {
                Ok(result) => return Ok(result),
                Err(failure) => failure,
            };
            if failure.class == Class::RateLimited {
                // The pacer backs off, for all requests to this endpoint.
                limited = true;
                continue;
            }
            // A gateway may forward a transaction and still answer 429. The retry then finds the nonce used, which
            // must not look like proof that the transaction was rejected.
            if method == SEND && limited && failure.why.to_lowercase().contains("nonce too low") {
                let why = format!("{}; an earlier attempt may have succeeded", failure.why);
                return Err(Failure::new(Class::Deferred, why));
            }
            failures += 1;
            let pause = pacer::jitter(backoff);
            let waits =
                outage == Outage::WaitOut && method != SEND && self.is_outage(failure.class);
            let exhausted = !waits && failures >= attempts_max(method, failure.class);
            if exhausted || Instant::now() + pause > deadline {
                return Err(failure);
            }
            sleep(pause).await;
            backoff = (backoff * 2).min(if waits {
                OUTAGE_BACKOFF_MAX
            } else {
                BACKOFF_MAX
            });
        }
    }

    /// An endpoint that has never accepted a connection is more likely mistyped than down.
    fn is_outage(&self, class: Class) -> bool {
        matches!(
            class,
            Class::Overloaded | Class::Disconnected | Class::TimedOut
        ) || class == Class::Unreachable && self.health().has_connected
    }

    /// Waits until the pacer allows a request. Fails at once if that would be after the deadline.
    async fn take_slot(&self, deadline: Instant) -> Result<(), Failure> {
        let priority = Priority::current();
        let queue = match priority {
            Priority::Routine => &self.shared.routine_queue,
            Priority::Urgent => &self.shared.urgent_queue,
        };
        let limited = |why: String| Failure::new(Class::RateLimited, why);
        let turn = timeout_at(deadline, queue.lock()).await;
        let _turn = turn.map_err(|_| limited("rate limited, and too many requests wait".into()))?;
        loop {
            let now = Instant::now();
            let slot = self.health().pacer.take(now, priority);
            match slot {
                Ok(()) => return Ok(()),
                Err(wait) if now + wait <= deadline => sleep(wait).await,
                Err(wait) => {
                    let seconds = wait.as_secs() + 1;
                    return Err(limited(format!("rate limited for another {seconds} s")));
                }
            }
        }
    }

    /// Sends the request, and a second copy if half of the timeout passes in silence. One lost request then fails
    /// nothing, and a silent endpoint is still reported after one timeout.
    async fn attempt(&self, method: &'static str, call: &str, deadline: Instant) -> Outcome {
        let copy = async {
            sleep(self.shared.timeout / 2).await;
            self.take_slot(deadline).await?;
            self.send(method, call).await
        };
        tokio::select! {
            outcome = self.send(method, call) => outcome,
            Ok(result) = copy, if method != SEND => Ok(result),
        }
    }

    /// Runs in a task of its own, because callers stop waiting once enough other endpoints have answered. The
    /// response must still be counted and its `Retry-After` honoured, and the connection stays reusable.
    async fn send(&self, method: &'static str, call: &str) -> Outcome {
        let request = self.shared.client.post(self.shared.url.clone());
        let request = request.header(CONTENT_TYPE, "application/json");
        let (rpc, request) = (self.clone(), request.body(call.to_owned()));
        let task = tokio::spawn(async move {
            let sent = Instant::now();
            let outcome = http::post(request, method).await;
            rpc.record(method, sent, outcome.as_ref().err());
            outcome
        });
        let cancelled = |_| {
            Err(Failure::new(
                Class::Unreachable,
                "the request was cancelled",
            ))
        };
        task.await.unwrap_or_else(cancelled)
    }

    fn record(&self, method: &'static str, sent: Instant, failure: Option<&Failure>) {
        let (now, mut health) = (Instant::now(), self.health());
        health.record(now, method, failure);
        let Some(failure) = failure else { return };
        let asks_to_wait = failure.class.is_transient() && failure.retry_after.is_some();
        if failure.class == Class::RateLimited || asks_to_wait {
            health.pacer.limited(sent, now, failure.retry_after);
        }
        if let (Class::Unsupported, Some(fault)) = (failure.class, &failure.fault) {
            health.mark_missing(now, method, fault.clone());
        }
    }

    pub(crate) fn unavailable(&self, method: &'static str, why: String) -> ChainError {
        let rpc = self.shown();
        ChainError::Unavailable { rpc, method, why }
    }

    /// The error for a response that cannot be right.
    pub(crate) fn nonsense(&self, method: &'static str, why: impl ToString) -> ChainError {
        ChainError::BadAnswer {
            rpc: self.shown(),
            method,
            why: words(&why.to_string()),
        }
    }

    /// The endpoint's error as a `ChainError`. A transient one becomes `Unavailable`, which callers wait out.
    pub(crate) fn refused(&self, method: &'static str, fault: &Fault) -> ChainError {
        let message = words(&fault.message);
        if fault.class(method).is_transient() {
            return self.unavailable(method, message);
        }
        ChainError::Refused {
            rpc: self.shown(),
            method,
            code: fault.code,
            message,
        }
    }
}

/// How many failures of this class end a request. Rate limits are bounded by the deadline instead.
fn attempts_max(method: &str, class: Class) -> u32 {
    match class {
        // The transaction may have been accepted, and only the wallet can find out.
        _ if method == SEND => 1,
        Class::Lagging | Class::Overloaded => ATTEMPTS_MAX,
        Class::Unreachable | Class::Disconnected => CONNECT_ATTEMPTS_MAX,
        Class::RateLimited
        | Class::Deferred
        | Class::TimedOut
        | Class::Unsupported
        | Class::RangeTooLarge
        | Class::Invalid
        | Class::Permanent => 1,
    }
}

/// Somebody else's text, fit for a log: short, on one line, and without signs that nobody sees (they turn the direction of writing, for example).
pub(crate) fn words(text: &str) -> String {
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
    fn endpoint_text_cannot_add_lines_or_control_a_terminal() {
        let evil = "a\u{1b}[2J\r\nb\u{202e}\u{9b}\"c\" d\\e 'ü'";
        assert_eq!(words(evil), "a [2J  b  \"c\" d\\e 'ü'");
        assert_eq!(words(&"x".repeat(9_999)).len(), WORDS_LEN_MAX);
    }
}
