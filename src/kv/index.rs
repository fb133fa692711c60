//! The persistent ordered map behind every index. A clone takes O(1), and a change copies only what a clone shares.
//!
//! The library's own `range` visits most nodes outside the range, so searches descend the tree here.

use immutable_chunkmap::map::{Map, NodeRef};

/// Small chunks keep the first write after a clone cheap.
pub(crate) const CHUNK_LEN: usize = 32;

pub(crate) type Index<K, V> = Map<K, V, CHUNK_LEN>;
type Node<'a, K, V> = NodeRef<'a, K, V, CHUNK_LEN>;

/// The entries from the first one for which `is_before` is false. It must be true for a prefix of the keys.
pub(crate) fn seek<K: Ord + Clone, V: Clone>(
    index: &Index<K, V>,
    is_before: impl Fn(&K) -> bool,
) -> impl Iterator<Item = (&K, &V)> {
    let mut pending = Vec::new();
    let boundary = descend(index, &is_before, |node| pending.push(node));
    let head = boundary.map(|(node, before)| node.pairs().skip(before));
    let nodes = std::iter::from_fn(move || {
        let node = pending.pop()?;
        pending.extend(std::iter::successors(node.right(), Node::left));
        Some(node)
    });
    let head = head.into_iter().flatten();
    head.chain(nodes.flat_map(|node| node.pairs()))
}

/// The last entry for which `is_before` is true.
pub(crate) fn last_before<K: Ord + Clone, V: Clone>(
    index: &Index<K, V>,
    is_before: impl Fn(&K) -> bool,
) -> Option<(&K, &V)> {
    let (node, before) = descend(index, &is_before, |_| {})?;
    node.pairs().nth(before - 1)
}

/// Finds the last chunk with keys that are before, and counts them. `later` gets the nodes on the path that follow that
/// chunk, the nearest one last.
fn descend<'a, K: Ord + Clone, V: Clone>(
    index: &'a Index<K, V>,
    is_before: &impl Fn(&K) -> bool,
    mut later: impl FnMut(Node<'a, K, V>),
) -> Option<(Node<'a, K, V>, usize)> {
    let is_before_at = |node: &Node<'a, K, V>, at| {
        let entry = node.pairs().nth(at);
        entry.is_some_and(|(key, _)| is_before(key))
    };
    let (mut next, mut boundary) = (index.root(), None);
    while let Some(node) = next {
        if is_before_at(&node, 0) {
            next = node.right();
            boundary = Some(node);
        } else {
            next = node.left();
            later(node);
        }
    }
    let node = boundary?;
    let (mut low, mut high) = (1, CHUNK_LEN);
    while low < high {
        let middle = low.midpoint(high);
        match is_before_at(&node, middle) {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    Some((node, low))
}
