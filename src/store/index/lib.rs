//! A persistent ordered map: a B+ tree whose clones share their nodes. A clone takes O(1), and a change copies only the
//! shared nodes on its path. It is pure.
//!
//! A key can own a large value, so the tree never keeps a key that has been replaced or removed.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

use std::borrow::Borrow;
use std::slice;
use std::sync::Arc;

/// Small nodes keep the first write after a clone cheap.
const NODE_LEN_MAX: usize = 32;
/// A node that shrinks below this length is merged with its neighbour.
const NODE_LEN_MIN: usize = NODE_LEN_MAX / 4;

#[derive(Clone)]
pub struct Index<K, V> {
    root: Node<K, V>,
    len: usize,
}

/// All leaves have the same depth, and only the root may be empty.
#[derive(Clone)]
enum Node<K, V> {
    Leaf(Arc<Vec<(K, V)>>),
    Branch(Arc<Vec<Child<K, V>>>),
}

/// A subtree and its first key.
type Child<K, V> = (K, Node<K, V>);

impl<K, V> Default for Index<K, V> {
    fn default() -> Self {
        let root = Node::Leaf(Arc::default());
        Self { root, len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Index<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// It copies the shared nodes on the way, even if the key is missing.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Branch(children) => {
                    let at = count(children, |first| first <= key).checked_sub(1)?;
                    node = &mut Arc::make_mut(children)[at].1;
                }
                Node::Leaf(entries) => {
                    let at = entries.binary_search_by(|(it, _)| it.cmp(key)).ok()?;
                    return Some(&mut Arc::make_mut(entries)[at].1);
                }
            }
        }
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let last = self.last_before(|it| it.borrow() <= key);
        last.filter(|(last, _)| K::borrow(last) == key)
    }

    /// The last entry for which `is_before` is true. It must be true for a prefix of the keys.
    pub fn last_before(&self, is_before: impl Fn(&K) -> bool) -> Option<(&K, &V)> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(children) => {
                    node = &children[count(children, &is_before).checked_sub(1)?].1;
                }
                Node::Leaf(entries) => {
                    let (key, value) = &entries[count(entries, &is_before).checked_sub(1)?];
                    return Some((key, value));
                }
            }
        }
    }

    /// The entries from the first one for which `is_before` is false. It must be true for a prefix of the keys.
    pub fn seek(&self, is_before: impl Fn(&K) -> bool) -> Iter<'_, K, V> {
        let (mut node, mut branches) = (&self.root, Vec::new());
        loop {
            match node {
                Node::Branch(children) => {
                    let at = count(children, &is_before).saturating_sub(1);
                    branches.push(children[at + 1..].iter());
                    node = &children[at].1;
                }
                Node::Leaf(entries) => {
                    let leaf = entries[count(entries, &is_before)..].iter();
                    return Iter { branches, leaf };
                }
            }
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        self.seek(|_| false)
    }

    /// Replaces an equal key too, and returns its value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let replaced = self.insert_with(&key.clone(), |_| (key, value));
        replaced.map(|(_, value)| value)
    }

    /// Makes the entry for `key` from the one that it replaces, in one descent. The new key must equal `key`.
    pub fn insert_with<Q: Ord + ?Sized>(
        &mut self,
        key: &Q,
        make: impl FnOnce(Option<&(K, V)>) -> (K, V),
    ) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let is_append = self.root.last_key().is_none_or(|last| last.borrow() < key);
        let (replaced, _) = self.root.insert(key, make, is_append);
        self.len += usize::from(replaced.is_none());
        if self.root.len() > NODE_LEN_MAX {
            let second = self.root.split(is_append);
            let first = self.root.clone().into_child();
            self.root = Node::Branch(Arc::new(vec![first, second]));
        }
        replaced
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let removed = self.root.remove(key)?;
        self.len -= 1;
        while let Node::Branch(children) = &self.root
            && let [(_, only)] = &children[..]
        {
            self.root = only.clone();
        }
        Some(removed)
    }

    /// Changes the values of the keys from `first` to `last`, inclusive.
    pub fn update_range<Q: Ord + ?Sized>(&mut self, first: &Q, last: &Q, update: impl Fn(&mut V))
    where
        K: Borrow<Q>,
    {
        self.root.update_range(first, last, &update);
    }

    /// The number of leaves, and the height.
    #[cfg(test)]
    fn shape(&self) -> (usize, usize) {
        let (mut level, mut height) = (vec![&self.root], 1);
        while let Node::Branch(_) = level[0] {
            let children = level.into_iter().flat_map(|node| match node {
                Node::Branch(children) => children.iter().map(|(_, child)| child),
                Node::Leaf(_) => panic!("the leaves differ in depth"),
            });
            (level, height) = (children.collect(), height + 1);
        }
        (level.len(), height)
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn first_key(&self) -> Option<&K> {
        match self {
            Self::Leaf(entries) => entries.first().map(|(key, _)| key),
            Self::Branch(children) => children.first().map(|(key, _)| key),
        }
    }

    fn last_key(&self) -> Option<&K> {
        match self {
            Self::Leaf(entries) => entries.last().map(|(key, _)| key),
            Self::Branch(children) => children.last()?.1.last_key(),
        }
    }

    fn into_child(self) -> Child<K, V> {
        let first = self.first_key().expect("only the root may be empty");
        (first.clone(), self)
    }

    /// Also returns whether the entry is this node's first. The caller splits this node if it becomes too long.
    fn insert<Q: Ord + ?Sized>(
        &mut self,
        key: &Q,
        make: impl FnOnce(Option<&(K, V)>) -> (K, V),
        is_append: bool,
    ) -> (Option<(K, V)>, bool)
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => {
                let entries = Arc::make_mut(entries);
                let at = position(entries, key, is_append);
                let before = entries[..at].last_mut();
                if let Some(equal) = before.filter(|(it, _)| it.borrow() == key) {
                    let entry = make(Some(equal));
                    return (Some(std::mem::replace(equal, entry)), at == 1);
                }
                insert_at(entries, at, make(None));
                (None, at == 0)
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let at = position(children, key, is_append).saturating_sub(1);
                let (first, child) = &mut children[at];
                let (replaced, is_first) = child.insert(key, make, is_append);
                if is_first {
                    first.clone_from(child.first_key().expect("it has the new entry"));
                }
                split_if_long(children, at, is_append);
                (replaced, is_first && at == 0)
            }
        }
    }

    /// The caller merges this node if it becomes too short.
    fn remove(&mut self, key: &K) -> Option<V> {
        match self {
            Self::Leaf(entries) => {
                let at = entries.binary_search_by(|(it, _)| it.cmp(key)).ok()?;
                Some(Arc::make_mut(entries).remove(at).1)
            }
            Self::Branch(children) => {
                let at = count(children, |first| first <= key).checked_sub(1)?;
                let children = Arc::make_mut(children);
                let (first, child) = &mut children[at];
                let removed = child.remove(key)?;
                if let Some(remaining) = child.first_key() {
                    first.clone_from(remaining);
                    merge_if_short(children, at);
                } else {
                    children.remove(at);
                }
                Some(removed)
            }
        }
    }

    fn update_range<Q: Ord + ?Sized>(&mut self, first: &Q, last: &Q, update: &impl Fn(&mut V))
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => {
                let start = count(entries, |key| key.borrow() < first);
                let end = count(entries, |key| key.borrow() <= last);
                for (_, value) in &mut Arc::make_mut(entries)[start..end] {
                    update(value);
                }
            }
            Self::Branch(children) => {
                let start = count(children, |key| key.borrow() <= first).saturating_sub(1);
                let end = count(children, |key| key.borrow() <= last);
                for (_, child) in &mut Arc::make_mut(children)[start..end] {
                    child.update_range(first, last, update);
                }
            }
        }
    }

    /// Splits off the second half. After an append the node stays full instead, so that rising keys waste no memory.
    fn split(&mut self, is_append: bool) -> Child<K, V> {
        let at = match is_append {
            true => NODE_LEN_MAX,
            false => self.len() / 2,
        };
        let rest = match self {
            Self::Leaf(entries) => Self::Leaf(split_off(entries, at)),
            Self::Branch(children) => Self::Branch(split_off(children, at)),
        };
        rest.into_child()
    }

    fn append(&mut self, next: Self) {
        fn join<T: Clone>(items: &mut Arc<Vec<T>>, next: Arc<Vec<T>>) {
            let items = Arc::make_mut(items);
            items.reserve_exact(next.len());
            items.extend(Arc::unwrap_or_clone(next));
        }
        match (self, next) {
            (Self::Leaf(entries), Self::Leaf(next)) => join(entries, next),
            (Self::Branch(children), Self::Branch(next)) => join(children, next),
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

/// The number of leading items whose key satisfies `is_before`. It scans in strides and then in steps, because a
/// binary search waits for each cache miss before it can cause the next.
fn count<K, T>(items: &[(K, T)], is_before: impl Fn(&K) -> bool) -> usize {
    const STRIDE: usize = 5;
    let strides = items.as_chunks::<STRIDE>().0.iter();
    let skipped = STRIDE
        * strides
            .take_while(|[.., (last, _)]| is_before(last))
            .count();
    let rest = items[skipped..].iter().take(STRIDE - 1);
    skipped + rest.take_while(|(key, _)| is_before(key)).count()
}

/// The number of items up to and including `key`.
fn position<K: Borrow<Q>, Q: Ord + ?Sized, T>(items: &[(K, T)], key: &Q, is_append: bool) -> usize {
    match is_append {
        true => items.len(),
        false => count(items, |it| it.borrow() <= key),
    }
}

/// `Vec::insert` would double the capacity, which a node never needs.
fn insert_at<T>(items: &mut Vec<T>, at: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(NODE_LEN_MAX + 1 - items.len());
    }
    items.insert(at, item);
}

/// The second half keeps the spare capacity. Rising keys in the middle of the map never return to the first.
fn split_off<T: Clone>(items: &mut Arc<Vec<T>>, at: usize) -> Arc<Vec<T>> {
    let items = Arc::make_mut(items);
    let first = items.drain(..at).collect();
    Arc::new(std::mem::replace(items, first))
}

fn split_if_long<K: Ord + Clone, V: Clone>(
    children: &mut Vec<Child<K, V>>,
    at: usize,
    is_append: bool,
) {
    if children[at].1.len() > NODE_LEN_MAX {
        let rest = children[at].1.split(is_append);
        insert_at(children, at + 1, rest);
    }
}

fn merge_if_short<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, at: usize) {
    if children[at].1.len() < NODE_LEN_MIN && children.len() > 1 {
        let left = at.saturating_sub(1);
        let (_, right) = children.remove(left + 1);
        children[left].1.append(right);
        split_if_long(children, left, false);
    }
}

/// Entries in the order of their keys.
pub struct Iter<'a, K, V> {
    /// The subtrees that follow on each level, from the root down.
    branches: Vec<slice::Iter<'a, Child<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.branches.last_mut()?.next() {
                Some((_, Node::Leaf(entries))) => self.leaf = entries.iter(),
                Some((_, Node::Branch(children))) => self.branches.push(children.iter()),
                None => _ = self.branches.pop(),
            }
        }
    }
}

#[cfg(test)]
mod tests;
