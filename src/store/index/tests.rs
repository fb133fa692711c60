//! The persistent map under the access patterns of the store.

use crate::{Index, NODE_LEN_MAX};
use proptest::prelude::*;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const KEYS: u64 = 20_000;

#[test]
fn a_change_through_get_mut_leaves_a_clone_alone() {
    let mut index = Index::default();
    (0..1_000).for_each(|key| _ = index.insert(2 * key + 1, key));
    let before = index.clone();
    *index.get_mut(&777).unwrap() = 0;
    assert_eq!((index.get(&777), before.get(&777)), (Some(&0), Some(&388)));
    assert!(index.get_mut(&0).is_none() && index.get_mut(&778).is_none());
}

#[track_caller]
fn check(index: &Index<u64, ()>, expected: &BTreeSet<u64>, fill_percent: usize) {
    assert!(index.iter().map(|(key, ())| key).eq(expected));
    let (leaves, height) = index.shape();
    let fill = 100 * index.len() / (leaves * NODE_LEN_MAX);
    assert!(fill >= fill_percent && height <= 4, "{fill}%, {height}");
    for bound in (0..KEYS + 200).step_by(97) {
        let compared = Cell::new(0);
        let is_before = |key: &u64| {
            compared.set(compared.get() + 1);
            *key < bound
        };
        let after = index.seek(is_before).map(|(key, ())| key).take(100);
        assert!(after.eq(expected.range(bound..).take(100)), "{bound}");
        assert!(compared.get() <= NODE_LEN_MAX * height);
        let before = index.last_before(is_before).map(|(key, ())| key);
        assert_eq!(before, expected.range(..bound).next_back());
    }
}

#[test]
fn searches_are_logarithmic_and_nodes_stay_filled_in_any_order_of_insertion() {
    let orders: [fn(u64) -> u64; 4] = [
        |n| n,
        |n| KEYS - n,
        |n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23) % KEYS,
        |n| n % 50 * (KEYS / 50) + n / 50,
    ];
    for order in orders {
        let (mut index, mut expected) = (Index::default(), BTreeSet::new());
        for key in (0..KEYS).map(order) {
            index.insert(key, ());
            expected.insert(key);
        }
        check(&index, &expected, 50);
        let (clone, all) = (index.clone(), expected.clone());
        for key in (0..KEYS).map(order).filter(|key| key % 4 != 0) {
            assert_eq!(index.remove(&key).is_some(), expected.remove(&key));
        }
        check(&index, &expected, 24);
        check(&clone, &all, 50);
    }
}

#[test]
fn a_sliding_window_stays_compact() {
    let mut index = Index::default();
    for key in 0..KEYS {
        index.insert(key, ());
        if let Some(oldest) = key.checked_sub(3_000) {
            index.remove(&oldest);
        }
    }
    check(&index, &(KEYS - 3_000..KEYS).collect(), 90);
}

#[test]
fn replaced_and_removed_keys_are_freed() {
    let (mut index, old) = (Index::default(), Vec::from_iter((0..KEYS).map(Arc::new)));
    for key in &old {
        index.insert(Arc::clone(key), ());
    }
    for key in 0..KEYS {
        let previous = match key % 3 {
            0 => index.remove(&Arc::new(key)),
            _ => index.insert(Arc::new(key), ()),
        };
        assert_eq!(previous, Some(()));
        assert_eq!(Arc::strong_count(&old[key as usize]), 1, "{key}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    /// Each step changes a run of keys, so the tree grows to three levels and shrinks again.
    #[test]
    fn the_index_and_its_clones_match_a_btree_map(
        steps in prop::collection::vec((0..4u8, 0..3_000u64, 0..2_000u64, 1..4usize, any::<bool>()), 1..30),
    ) {
        let (mut index, mut model) = (Index::default(), BTreeMap::new());
        let mut clones = Vec::new();
        for (step, (action, first, len, stride, is_falling)) in steps.into_iter().enumerate() {
            let mut keys: Vec<u64> = (first..first + len).step_by(stride).collect();
            if is_falling {
                keys.reverse();
            }
            match action {
                0 => for key in keys {
                    assert_eq!(index.remove(&key), model.remove(&key));
                },
                1 => {
                    index.update_range(&first, &(first + len), |value| *value += 100);
                    model.range_mut(first..=first + len).for_each(|(_, value)| *value += 100);
                }
                _ => for key in keys {
                    assert_eq!(index.insert(key, step), model.insert(key, step));
                },
            }
            assert_eq!((index.len(), index.get(&first)), (model.len(), model.get(&first)));
            assert!(index.seek(|key| *key < first).eq(model.range(first..)));
            assert_eq!(index.last_before(|key| *key < first), model.range(..first).next_back());
            clones.push((index.clone(), model.clone()));
        }
        for key in model.keys() {
            assert!(index.remove(key).is_some());
        }
        assert_eq!((index.len(), index.shape()), (0, (1, 1)));
        for (clone, model) in clones {
            assert!(clone.iter().eq(&model));
        }
    }
}
