//! Token-bucket rate limits for each key, app or address. A bucket holds two seconds of requests, and the number of
//! concurrent requests is limited too. `Buckets` has no clock, and [`RateLimiter`] supplies the time.

use crate::lock;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use synod_api::errors::TOO_MANY_REQUESTS;
use synod_api::problem::Problem;
use synod_net::quota::client_key;
use synod_wire::Address;

/// At least so many answers may be under way for one subject; a high rate allows more ([`AT_ONCE_SHARE`]).
const AT_ONCE: u32 = 64;
/// The share of a second's requests that may be under way at one time.
const AT_ONCE_SHARE: u64 = 8;
/// Clients with a bucket of their own. Further ones share one.
const SUBJECTS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Operator,
    Key(Address),
    App(Address),
    /// An IP address, or the network that one IPv6 customer has.
    Network(IpAddr),
    /// Health checks from this machine, which other local clients must not crowd out.
    HealthCheck,
    /// All clients beyond [`SUBJECTS_MAX`].
    Others,
}

impl Subject {
    /// Whoever is at this address.
    pub(super) fn of(address: Option<IpAddr>) -> Self {
        address.map_or(Self::Others, |address| Self::Network(client_key(address)))
    }
}

#[derive(Clone, Copy)]
struct Bucket {
    /// Thousandths of a request that are left.
    left: u64,
    at_ms: u64,
    busy: u32,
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

    /// Err: when to ask again, in seconds.
    fn take(&mut self, now_ms: u64, subject: Subject) -> Result<Subject, u64> {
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
        let (per_s, full, at_once) = (self.per_s, self.full(), self.at_once());
        let bucket = self.subjects.entry(subject).or_insert(Bucket {
            left: full,
            at_ms: now_ms,
            busy: 0,
        });
        let since = now_ms.saturating_sub(bucket.at_ms);
        bucket.left = bucket
            .left
            .saturating_add(since.saturating_mul(per_s))
            .min(full);
        bucket.at_ms = now_ms;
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

    pub(super) fn take(self: &Arc<Self>, subject: Subject) -> Result<Permit, Problem> {
        let now_ms = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        let (per_s, at_once, taken) = {
            let mut buckets = lock(&self.buckets);
            let taken = buckets.take(now_ms, subject);
            (buckets.per_s, buckets.at_once(), taken)
        };
        let (each, option) = match subject {
            Subject::App(_) => ("app", "app-rate"),
            _ => ("key or address", "http-rate"),
        };
        match taken {
            Ok(subject) => Ok(Permit(Arc::clone(self), subject)),
            Err(seconds) => Err(Problem::of(&TOO_MANY_REQUESTS)
                .detail(format!(
                    "Rate limit exceeded. Each {each} may send {per_s} requests per second and {at_once} \
                     at once (--{option})."
                ))
                .retry_after(seconds)),
        }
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
    fn one_that_asks_too_often_waits_and_keeps_nobody_else_out() {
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
    fn answers_under_way_are_bounded_and_places_for_subjects_are_too() {
        let mut buckets = Buckets::new(1_000);
        for _ in 0..buckets.at_once() {
            assert!(buckets.take(0, from(1)).is_ok());
        }
        assert_eq!(buckets.take(0, from(1)), Err(1));
        buckets.done(from(1));
        assert!(buckets.take(0, from(1)).is_ok());
        let many = |n: u32| Subject::of(Some(IpAddr::from(n.to_be_bytes())));
        for n in 0..2 * SUBJECTS_MAX as u32 {
            // whoever has no place of its own shares one, which may be empty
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

    #[test]
    fn a_customer_of_ipv6_has_one_place_for_all_addresses() {
        let of = |text: &str| Subject::of(Some(text.parse().unwrap()));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
    }
}
