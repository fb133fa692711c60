//! Token-bucket rate limits for each key, app or address. A bucket holds two seconds of requests. Beyond that, a caller
//! with a credential waits for its [`Turn`], and an address is refused. An address's concurrent requests are limited too.

use crate::lock;
use crate::observe::refusals::Refusal;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_api::errors::TOO_MANY_REQUESTS;
use synod_api::problem::Problem;
use synod_net::quota::client_key;
use synod_wire::Address;
use tokio::time::Instant;

/// At least so many answers may be under way for one subject; a high rate allows more ([`AT_ONCE_SHARE`]).
const AT_ONCE: u32 = 64;
/// The share of a second's requests that may be under way at one time.
const AT_ONCE_SHARE: u64 = 8;
/// An HTTP request that would wait longer for its turn is refused at once.
const WAIT_MAX_S: u64 = 10;
/// Clients with a bucket of their own. Further ones share one.
const SUBJECTS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Operator,
    Key(Address),
    App(Address),
    /// The hash of an etcd user's name.
    User([u8; 32]),
    /// An IP address, or the network that one IPv6 customer has.
    Network(IpAddr),
    /// Health checks from this machine, which other local clients must not crowd out.
    HealthCheck,
    /// All clients beyond [`SUBJECTS_MAX`].
    Others,
}

impl Subject {
    pub(super) fn user(name: &str) -> Self {
        Self::User(Sha256::digest(name).into())
    }

    /// All clients at this address.
    pub(super) fn of(address: Option<IpAddr>) -> Self {
        address.map_or(Self::Others, |address| Self::Network(client_key(address)))
    }
}

struct Bucket {
    /// Thousandths of a request that are left.
    left: u64,
    at_ms: u64,
    busy: u32,
    /// Each waiting request has a reference, and the first holds the lock.
    queue: Arc<tokio::sync::Mutex<()>>,
}

struct Buckets {
    per_s: u64,
    subjects: BTreeMap<Subject, Bucket>,
}

impl Buckets {
    fn new(per_s: u64) -> Self {
        Self {
            per_s,
            subjects: BTreeMap::new(),
        }
    }

    fn at_once(&self) -> u32 {
        let share = u32::try_from(self.per_s / AT_ONCE_SHARE).unwrap_or(u32::MAX);
        share.max(AT_ONCE)
    }

    fn full(&self) -> u64 {
        self.per_s * 2_000
    }

    /// The refilled bucket that a subject uses, and its owner.
    fn bucket(&mut self, now_ms: u64, subject: Subject) -> (Subject, &mut Bucket) {
        if self.subjects.len() >= SUBJECTS_MAX && !self.subjects.contains_key(&subject) {
            let (per_s, full) = (self.per_s, self.full());
            let rests = |bucket: &Bucket| {
                let since = now_ms.saturating_sub(bucket.at_ms);
                bucket.busy == 0 && bucket.left.saturating_add(since * per_s) >= full
            };
            self.subjects.retain(|_, bucket| !rests(bucket));
        }
        let known = self.subjects.contains_key(&subject) || self.subjects.len() < SUBJECTS_MAX;
        let subject = if known { subject } else { Subject::Others };
        let (per_s, full) = (self.per_s, self.full());
        let bucket = self.subjects.entry(subject).or_insert_with(|| Bucket {
            queue: Arc::default(),
            left: full,
            at_ms: now_ms,
            busy: 0,
        });
        let since = now_ms.saturating_sub(bucket.at_ms);
        bucket.left = bucket
            .left
            .saturating_add(since.saturating_mul(per_s))
            .min(full);
        bucket.at_ms = bucket.at_ms.max(now_ms);
        (subject, bucket)
    }

    /// Takes a token, or returns the time until there is one.
    fn take_or_wait(&mut self, now_ms: u64, subject: Subject) -> Option<Duration> {
        let (per_s, (_, bucket)) = (self.per_s.max(1), self.bucket(now_ms, subject));
        let Some(left) = bucket.left.checked_sub(1_000) else {
            return Some(Duration::from_millis((1_000 - bucket.left).div_ceil(per_s)));
        };
        bucket.left = left;
        None
    }

    /// Err: when to ask again, in seconds.
    fn take(&mut self, now_ms: u64, subject: Subject) -> Result<Subject, u64> {
        let (at_once, (subject, bucket)) = (self.at_once(), self.bucket(now_ms, subject));
        if bucket.busy >= at_once {
            return Err(1);
        }
        let Some(left) = bucket.left.checked_sub(1_000) else {
            return Err(1);
        };
        (bucket.left, bucket.busy) = (left, bucket.busy + 1);
        Ok(subject)
    }

    fn done(&mut self, subject: Subject) {
        if let Some(bucket) = self.subjects.get_mut(&subject) {
            bucket.busy = bucket.busy.saturating_sub(1);
        }
    }
}

pub(super) struct RateLimiter {
    since: Instant,
    buckets: Mutex<Buckets>,
}

/// A request in progress. Dropping it frees its slot.
pub(super) struct Permit(Arc<RateLimiter>, Subject);

impl Permit {
    /// Returns the token of a request that has turned out to have a credential.
    pub(super) fn refund(self) {
        lock(&self.0.buckets).bucket(self.0.now_ms(), self.1).1.left += 1_000;
    }
}

/// A request's place in its caller's queue. A request that is dropped while it waits costs the caller nothing.
pub(super) struct Turn {
    limiter: Arc<RateLimiter>,
    subject: Subject,
    queue: Arc<tokio::sync::Mutex<()>>,
}

impl Turn {
    pub(super) fn if_soon(self) -> Result<Self, Problem> {
        let waiting_max = WAIT_MAX_S * lock(&self.limiter.buckets).per_s;
        match Arc::strong_count(&self.queue) as u64 - 1 <= waiting_max {
            true => Ok(self),
            false => Err(self.limiter.refusal(self.subject, 1)),
        }
    }

    pub(super) async fn wait(self) {
        let take = || lock(&self.limiter.buckets).take_or_wait(self.limiter.now_ms(), self.subject);
        let _first = self.queue.lock().await;
        while let Some(pause) = take() {
            tokio::time::sleep(pause).await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.0.buckets).done(self.1);
    }
}

impl RateLimiter {
    pub(super) fn new(per_s: u32) -> Self {
        Self {
            since: Instant::now(),
            buckets: Mutex::new(Buckets::new(per_s.into())),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn queue(self: &Arc<Self>, subject: Subject) -> Turn {
        let queue = Arc::clone(&lock(&self.buckets).bucket(self.now_ms(), subject).1.queue);
        Turn {
            limiter: Arc::clone(self),
            subject,
            queue,
        }
    }

    pub(super) fn take(self: &Arc<Self>, subject: Subject) -> Result<Permit, Problem> {
        let taken = lock(&self.buckets).take(self.now_ms(), subject);
        let owner = taken.map_err(|seconds| self.refusal(subject, seconds))?;
        Ok(Permit(Arc::clone(self), owner))
    }

    fn refusal(&self, subject: Subject, retry_after_s: u64) -> Problem {
        Refusal::Rate.count();
        let buckets = lock(&self.buckets);
        let (each, at_once, option) = match subject {
            Subject::App(_) => ("app", WAIT_MAX_S * buckets.per_s, "app-rate"),
            Subject::User(_) => ("user", WAIT_MAX_S * buckets.per_s, "http-rate"),
            Subject::Operator | Subject::Key(_) => ("key", WAIT_MAX_S * buckets.per_s, "http-rate"),
            Subject::Network(_) | Subject::HealthCheck | Subject::Others => {
                ("address", buckets.at_once().into(), "http-rate")
            }
        };
        let detail = format!(
            "Rate limit exceeded. Each {each} may send {} requests per second and {at_once} at once (--{option}).",
            buckets.per_s
        );
        Problem::of(&TOO_MANY_REQUESTS)
            .detail(detail)
            .retry_after(retry_after_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Buckets {
        /// For what is done at once.
        fn spend(&mut self, now_ms: u64, subject: Subject) -> bool {
            let taken = self.take(now_ms, subject);
            taken.map(|subject| self.done(subject)).is_ok()
        }
    }

    fn from(last: u8) -> Subject {
        Subject::of(Some(IpAddr::from([10, 0, 0, last])))
    }

    #[test]
    fn rate_limited_client_does_not_block_others() {
        let mut buckets = Buckets::new(10);
        for _ in 0..20 {
            assert!(buckets.spend(0, from(1)));
        }
        assert!(!buckets.spend(0, from(1)));
        assert!(buckets.spend(0, from(2)));
        assert!(!buckets.spend(99, from(1)));
        assert!(buckets.spend(200, from(1)));
    }

    #[test]
    fn concurrent_requests_and_tracked_clients_are_bounded() {
        let mut buckets = Buckets::new(1_000);
        for _ in 0..buckets.at_once() {
            assert!(buckets.take(0, from(1)).is_ok());
        }
        assert_eq!(buckets.take(0, from(1)), Err(1));
        buckets.done(from(1));
        assert!(buckets.take(0, from(1)).is_ok());
        let many = |n: u32| Subject::of(Some(IpAddr::from(n.to_be_bytes())));
        for n in 0..2 * SUBJECTS_MAX as u32 {
            // Clients without a bucket of their own share one, which may be empty.
            if let Ok(taken) = buckets.take(0, many(n)) {
                buckets.done(taken);
            }
            assert!(buckets.subjects.len() <= SUBJECTS_MAX + 1);
        }
        assert!(buckets.subjects.contains_key(&Subject::Others));
        // who has rested makes room
        assert!(buckets.take(60_000, many(u32::MAX)).is_ok());
        assert!(buckets.subjects.len() < 4, "{}", buckets.subjects.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_is_slowed_to_its_rate_and_delays_no_other() {
        use futures_util::future::{FutureExt, join_all};
        let (limiter, began) = (Arc::new(RateLimiter::new(10)), Instant::now());
        let turn = || limiter.queue(Subject::Operator).if_soon().ok();
        let turns = Vec::from_iter(std::iter::from_fn(turn));
        assert_eq!(turns.len(), 100);
        join_all(turns.into_iter().map(Turn::wait)).await;
        assert_eq!(began.elapsed().as_secs(), 8);
        assert!(turn().unwrap().wait().now_or_never().is_none());
        assert!(
            limiter
                .queue(Subject::Key(Address([1; 20])))
                .wait()
                .now_or_never()
                .is_some()
        );
    }

    #[test]
    fn ipv6_addresses_of_one_network_share_a_limit() {
        let of = |text: &str| Subject::of(Some(text.parse().unwrap()));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
    }
}
