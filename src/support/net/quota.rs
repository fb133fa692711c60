//! A semaphore with a total limit and a limit for each key, so that no single client can take every permit.

use crate::lock;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

/// Counts permits by key.
pub struct Quota<K> {
    total: usize,
    taken: Mutex<BTreeMap<K, usize>>,
}

/// Released when dropped.
pub struct Permit<K: Ord + Copy> {
    quota: Arc<Quota<K>>,
    key: K,
    count: usize,
}

impl<K: Ord + Copy> Quota<K> {
    /// Allows `total` permits over all keys.
    pub fn new(total: usize) -> Arc<Self> {
        let taken = Mutex::default();
        Arc::new(Self { total, taken })
    }

    /// Returns a permit if one is free and `key` holds fewer than `per_key`.
    pub fn take(self: &Arc<Self>, key: K, per_key: usize) -> Option<Permit<K>> {
        self.take_many(key, 1, per_key)
    }

    /// Like [`Self::take`], for one permit that counts `count` times.
    pub fn take_many(self: &Arc<Self>, key: K, count: usize, per_key: usize) -> Option<Permit<K>> {
        let mut taken = lock(&self.taken);
        let held = taken.get(&key).copied().unwrap_or_default();
        if held + count > per_key || taken.values().sum::<usize>() + count > self.total {
            return None;
        }
        taken.insert(key, held + count);
        let quota = Arc::clone(self);
        Some(Permit { quota, key, count })
    }

    #[cfg(test)]
    pub(crate) fn count(&self, key: K) -> usize {
        lock(&self.taken).get(&key).copied().unwrap_or_default()
    }
}

impl<K: Ord + Copy> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut taken = lock(&self.quota.taken);
        match taken.get_mut(&self.key) {
            Some(held) if *held > self.count => *held -= self.count,
            _ => drop(taken.remove(&self.key)),
        }
    }
}

/// The key under which a client is limited: its IPv4 address, or its /64, because one IPv6 client has a whole /64.
pub fn client_key(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_per_key_and_in_total() {
        let quota = Quota::new(5);
        let mut of_one: Vec<_> = (0..2).map(|_| quota.take(1, 2).unwrap()).collect();
        assert!(quota.take(1, 2).is_none());
        let _others: Vec<_> = (2..5).map(|n| quota.take(n, 2).unwrap()).collect();
        assert!(quota.take(9, 2).is_none(), "all are taken");
        drop(of_one.pop());
        let again = quota.take(1, 2);
        assert!(again.is_some());
        drop((again, of_one));
        assert!(quota.take(9, 2).is_some());
        assert_eq!(lock(&quota.taken).len(), 3, "idle keys are removed");
    }
}
