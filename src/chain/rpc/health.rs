//! What responses have shown about one endpoint: its rate limit, missing methods, log range and request counts.

use super::GET_LOGS;
use super::fault::{Class, Fault};
use super::http::Failure;
use super::pacer::Pacer;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a log range limit, or the lack of `eth_getLogs`, is remembered.
const LIMIT_KEPT: Duration = Duration::from_secs(600);
/// The same for other methods. A node cannot work without them, so one faulty backend must not block them for long.
const MISSING_KEPT: Duration = Duration::from_secs(15);
/// How long other endpoints are preferred after a failure, unless a request succeeds first.
const FAILURE_KEPT: Duration = Duration::from_secs(30);
/// The shortest interval between two messages that a command waits for this endpoint.
const NOTICE_EVERY: Duration = Duration::from_secs(20);
/// Log ranges in blocks, in the order in which they are tried.
pub(crate) const LOG_RANGES: [u64; 7] = [1_000, 500, 100, 50, 10, 5, 1];

pub(crate) struct Health {
    pub pacer: Pacer,
    /// The endpoint has reported the expected chain id.
    pub on_chain: bool,
    /// Requests by method and outcome.
    pub counts: BTreeMap<(&'static str, &'static str), u64>,
    /// The endpoint has accepted a connection, so its address is not a typo.
    pub has_connected: bool,
    failing_until: Instant,
    /// Why the latest request failed, unless it succeeded.
    last_error: Option<String>,
    next_notice: Instant,
    missing: BTreeMap<&'static str, (Instant, Fault)>,
    log_range: Option<(Instant, u64)>,
}

impl Health {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            pacer: Pacer::new(now),
            on_chain: false,
            counts: BTreeMap::new(),
            has_connected: false,
            failing_until: now,
            last_error: None,
            next_notice: now,
            missing: BTreeMap::new(),
            log_range: None,
        }
    }

    /// Records the outcome of one request; `None` is a success.
    pub(crate) fn record(&mut self, now: Instant, method: &'static str, failure: Option<&Failure>) {
        self.last_error = failure.map(|failure| failure.why.clone());
        let failure = failure.map(|failure| failure.class);
        self.has_connected |= failure != Some(Class::Unreachable);
        let outcome = failure.map_or("ok", Class::label);
        *self.counts.entry((method, outcome)).or_default() += 1;
        match failure {
            None => {
                self.failing_until = now;
                self.pacer.served();
            }
            Some(
                Class::Unreachable
                | Class::Disconnected
                | Class::TimedOut
                | Class::Overloaded
                | Class::Invalid,
            ) => {
                self.failing_until = now + FAILURE_KEPT;
            }
            Some(
                Class::RateLimited
                | Class::Lagging
                | Class::Deferred
                | Class::Unsupported
                | Class::RangeTooLarge
                | Class::Permanent,
            ) => {}
        }
    }

    /// Why requests are delayed. `None` if the user was told recently.
    pub(crate) fn notice(&mut self, now: Instant) -> Option<String> {
        if now < self.next_notice {
            return None;
        }
        self.next_notice = now + NOTICE_EVERY;
        Some(
            self.last_error
                .as_deref()
                .unwrap_or("no response")
                .to_owned(),
        )
    }

    /// Whether a request would be sent now and is likely to be answered.
    pub(crate) fn is_ready(&self, now: Instant) -> bool {
        now >= self.failing_until && !self.pacer.is_paused(now)
    }

    pub(crate) fn mark_missing(&mut self, now: Instant, method: &'static str, fault: Fault) {
        let kept = if method == GET_LOGS {
            LIMIT_KEPT
        } else {
            MISSING_KEPT
        };
        self.missing.insert(method, (now + kept, fault));
    }

    /// The error with which the endpoint recently declined this method.
    pub(crate) fn missing(&self, now: Instant, method: &str) -> Option<Fault> {
        let (until, fault) = self.missing.get(method)?;
        (now < *until).then(|| fault.clone())
    }

    /// How many blocks one `eth_getLogs` may cover.
    pub(crate) fn log_range(&self, now: Instant) -> u64 {
        let known = self.log_range.filter(|(until, _)| now < *until);
        known.map_or(LOG_RANGES[0], |(_, blocks)| blocks)
    }

    /// The endpoint rejected a range of `blocks`. Returns false if there is no smaller range to try.
    pub(crate) fn shrink_log_range(&mut self, now: Instant, blocks: u64) -> bool {
        let smaller = LOG_RANGES.into_iter().find(|range| *range < blocks);
        self.log_range = smaller.map(|range| (now + LIMIT_KEPT, range));
        smaller.is_some()
    }
}
