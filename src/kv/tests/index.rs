//! The persistent map under the access patterns of the store.

use crate::index::{CHUNK_LEN, Index, last_before, seek};
use immutable_chunkmap::map::NodeRef;
use std::cell::Cell;
use std::collections::BTreeSet;

const KEYS: u64 = 20_000;

/// The number of chunks, and the height.
fn shape(node: Option<NodeRef<'_, u64, (), CHUNK_LEN>>) -> (usize, usize) {
    node.map_or((0, 0), |node| {
        let (left, right) = (shape(node.left()), shape(node.right()));
        (1 + left.0 + right.0, 1 + left.1.max(right.1))
    })
}

#[track_caller]
fn check(index: &Index<u64, ()>, expected: &BTreeSet<u64>, fill_percent: usize) {
    assert!(index.into_iter().map(|(key, ())| key).eq(expected));
    let (chunks, height) = shape(index.root());
    let fill = 100 * index.len() / (chunks * CHUNK_LEN);
    assert!(fill >= fill_percent && height <= 20, "{fill}%, {height}");
    for bound in (0..KEYS + 200).step_by(97) {
        let compared = Cell::new(0);
        let is_before = |key: &u64| {
            compared.set(compared.get() + 1);
            *key < bound
        };
        let after = seek(index, is_before).map(|(key, ())| key).take(100);
        assert!(after.eq(expected.range(bound..).take(100)), "{bound}");
        assert!(compared.get() <= height + 5);
        let before = last_before(index, is_before).map(|(key, ())| key);
        assert_eq!(before, expected.range(..bound).next_back());
    }
}

#[test]
fn searches_are_logarithmic_and_chunks_stay_filled_in_any_order_of_insertion() {
    let orders: [fn(u64) -> u64; 4] = [
        |n| n,
        |n| KEYS - n,
        |n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23) % KEYS,
        |n| n % 50 * (KEYS / 50) + n / 50,
    ];
    for order in orders {
        let (mut index, mut expected) = (Index::new(), BTreeSet::new());
        for key in (0..KEYS).map(order) {
            index.insert_cow(key, ());
            expected.insert(key);
        }
        check(&index, &expected, 50);
        let (clone, all) = (index.clone(), expected.clone());
        for key in (0..KEYS).map(order).filter(|key| key % 4 != 0) {
            assert_eq!(index.remove_cow(&key).is_some(), expected.remove(&key));
        }
        check(&index, &expected, 12);
        check(&clone, &all, 50);
    }
}

#[test]
fn a_sliding_window_stays_compact() {
    let mut index = Index::new();
    for key in 0..KEYS {
        index.insert_cow(key, ());
        if let Some(oldest) = key.checked_sub(3_000) {
            index.remove_cow(&oldest);
        }
    }
    check(&index, &(KEYS - 3_000..KEYS).collect(), 90);
}
