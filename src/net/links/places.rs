//! Places that are few in all and fewer for each: nobody holds all of them.

use super::lock;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

/// See the head of this file. `K` = whom they are counted for.
pub struct Places<K> {
    all: usize,
    taken: Mutex<BTreeMap<K, usize>>,
}

/// One place; free again when this is dropped.
pub struct Place<K: Ord + Copy> {
    of: Arc<Places<K>>,
    whose: K,
}

impl<K: Ord + Copy> Places<K> {
    /// Allows `all` permits in total.
    pub fn new(all: usize) -> Arc<Self> {
        let taken = Mutex::default();
        Arc::new(Self { all, taken })
    }

    /// A place, if one is free and this one has fewer than `each`.
    pub fn take(self: &Arc<Self>, whose: K, each: usize) -> Option<Place<K>> {
        let mut taken = lock(&self.taken);
        let his = taken.get(&whose).copied().unwrap_or_default();
        if his >= each || taken.values().sum::<usize>() >= self.all {
            return None;
        }
        taken.insert(whose, his + 1);
        let of = Arc::clone(self);
        Some(Place { of, whose })
    }
}

#[cfg(test)]
impl<K: Ord + Copy> Places<K> {
    /// How many this one has.
    pub(super) fn count(&self, whose: K) -> usize {
        lock(&self.taken).get(&whose).copied().unwrap_or_default()
    }
}

impl<K: Ord + Copy> Drop for Place<K> {
    fn drop(&mut self) {
        let mut taken = lock(&self.of.taken);
        match taken.get_mut(&self.whose) {
            Some(his) if *his > 1 => *his -= 1,
            _ => drop(taken.remove(&self.whose)),
        }
    }
}

/// Whom an address is counted for: whoever has one IPv6 address has 2^64 of them.
pub fn household(from: IpAddr) -> IpAddr {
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
    fn nobody_has_more_than_his_share_nor_all_together_more_than_there_are() {
        let places = Places::new(5);
        let mut of_one: Vec<_> = (0..2).map(|_| places.take(1, 2).unwrap()).collect();
        assert!(places.take(1, 2).is_none());
        let _others: Vec<_> = (2..5).map(|n| places.take(n, 2).unwrap()).collect();
        assert!(places.take(9, 2).is_none(), "all are taken");
        drop(of_one.pop());
        let again = places.take(1, 2);
        assert!(again.is_some());
        drop((again, of_one));
        assert!(places.take(9, 2).is_some());
        assert_eq!(lock(&places.taken).len(), 3, "nothing is kept of who left");
    }
}
