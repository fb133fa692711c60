//! Finds the key ranges that contain a key, without looking at the others.
//!
//! A range is filed under a prefix that all its keys share. A lookup tries each prefix length that is in use.

use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use synod_kv::KeyRange;

/// A subscription, and a watcher within it.
pub(super) type Id = (u64, i64);

type Buckets<T> = HashMap<Bytes, BTreeMap<Id, (KeyRange, T)>>;

pub(super) struct Index<T> {
    single_keys: Buckets<T>,
    /// By the length of the prefix. No map in it is empty.
    prefixes: BTreeMap<usize, Buckets<T>>,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            single_keys: HashMap::new(),
            prefixes: BTreeMap::new(),
        }
    }
}

/// The length of a prefix that all keys of `range` share, or `None` for a single key.
fn prefix_len(KeyRange { key, end, .. }: &KeyRange) -> Option<usize> {
    let common = key.iter().zip(end).take_while(|(a, b)| a == b).count();
    match (&key[common..], &end[common..]) {
        _ if end.is_empty() => None,
        _ if end[..] == [0] => Some(0),
        // This is how clients write the end of a prefix.
        ([first, ..], [last]) if first.checked_add(1) == Some(*last) => Some(common + 1),
        _ => Some(common),
    }
}

impl<T> Index<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.single_keys.is_empty() && self.prefixes.is_empty()
    }

    pub(super) fn insert(&mut self, id: Id, range: KeyRange, value: T) {
        let (buckets, prefix) = match prefix_len(&range) {
            Some(len) => (
                self.prefixes.entry(len).or_default(),
                range.key.slice(..len),
            ),
            None => (&mut self.single_keys, range.key.clone()),
        };
        buckets
            .entry(prefix)
            .or_default()
            .insert(id, (range, value));
    }

    pub(super) fn remove(&mut self, id: Id, range: &KeyRange) {
        let remove = |buckets: &mut Buckets<T>, prefix: &[u8]| {
            if let Some(bucket) = buckets.get_mut(prefix) {
                bucket.remove(&id);
                if bucket.is_empty() {
                    buckets.remove(prefix);
                }
            }
        };
        let Some(len) = prefix_len(range) else {
            return remove(&mut self.single_keys, &range.key);
        };
        if let Some(buckets) = self.prefixes.get_mut(&len) {
            remove(buckets, &range.key[..len]);
            if buckets.is_empty() {
                self.prefixes.remove(&len);
            }
        }
    }

    /// Calls `take` for each range that contains `key`, and removes the range if it returns `true`.
    pub(super) fn take_matching(&mut self, key: &[u8], mut take: impl FnMut(Id, &T) -> bool) {
        let mut visit = |buckets: &mut Buckets<T>, prefix: &[u8]| {
            if let Some(bucket) = buckets.get_mut(prefix) {
                bucket.retain(|id, (range, value)| !(range.contains(key) && take(*id, value)));
                if bucket.is_empty() {
                    buckets.remove(prefix);
                }
            }
        };
        visit(&mut self.single_keys, key);
        let mut has_emptied = false;
        for (len, buckets) in self.prefixes.range_mut(..=key.len()) {
            visit(buckets, &key[..*len]);
            has_emptied |= buckets.is_empty();
        }
        if has_emptied {
            self.prefixes.retain(|_, buckets| !buckets.is_empty());
        }
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = (Id, T)> + use<T> {
        let all = std::mem::take(self);
        let buckets = all.prefixes.into_values().chain([all.single_keys]);
        let entries = buckets.flat_map(HashMap::into_values).flatten();
        entries.map(|(id, (_, value))| (id, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_finds_exactly_the_ranges_that_contain_the_key() {
        let letters = [0, 1, 2, 255];
        let mut keys = vec![Vec::new()];
        for at in 0..21 {
            keys.extend(letters.map(|letter| [&keys[at][..], &[letter]].concat()));
        }
        let ends = |key: &Vec<u8>| {
            let range = |end: &Vec<u8>| KeyRange::new(key.clone(), end.clone());
            keys.iter().map(range).collect::<Vec<_>>()
        };
        let ranges: Vec<KeyRange> = keys[1..].iter().flat_map(ends).collect();
        let mut index = Index::default();
        for (id, range) in (0..).zip(&ranges) {
            index.insert((0, id), range.clone(), ());
        }
        for key in &keys[1..] {
            let mut found = Vec::new();
            index.take_matching(key, |(_, id), ()| {
                found.push(id);
                false
            });
            found.sort_unstable();
            let expected = (0..).zip(&ranges).filter(|(_, range)| range.contains(key));
            assert_eq!(found, expected.map(|(id, _)| id).collect::<Vec<i64>>());
        }
        for (id, range) in (0..).zip(&ranges) {
            index.remove((0, id), range);
        }
        assert!(index.is_empty());
    }

    #[test]
    fn a_prefix_is_filed_under_all_its_bytes() {
        assert_eq!(prefix_len(&KeyRange::prefix("/jobs/17")), Some(8));
        assert_eq!(prefix_len(&KeyRange::new("/jobs/a", "/jobs/k")), Some(6));
    }
}
