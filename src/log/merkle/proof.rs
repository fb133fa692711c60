//! Inclusion proofs, tested against the log's tree.

use super::tree::Tree;

pub use synod_proof::merkle::Proof;

/// The tree over the leaves before the proved one, whose left siblings are its perfect subtrees. Verify the proof first.
pub(crate) fn tree_before(proof: &Proof) -> Tree {
    let (mut from, mut to, mut left) = (0, proof.size, Vec::new());
    for sibling in proof.path.iter().rev() {
        let middle = from + (1_u64 << (to - from - 1).ilog2());
        if proof.index <= middle {
            to = middle;
        } else {
            left.push(*sibling);
            from = middle;
        }
    }
    Tree::from_edge(from, left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merkle::tree::above;
    use std::convert::Infallible;
    use std::ops::Range;
    use synod_wire::Hash;

    /// A literal implementation of MTH in RFC 9162, section 2.1.1.
    fn root_over(leaves: &[Hash]) -> Hash {
        match leaves {
            [] => Tree::default().root(),
            [one] => *one,
            _ => {
                let (left, right) = leaves.split_at(split(leaves.len()));
                above(root_over(left), root_over(right))
            }
        }
    }

    /// A literal implementation of PATH in RFC 9162, section 2.1.3.1.
    fn path(place: usize, leaves: &[Hash]) -> Vec<Hash> {
        if leaves.len() <= 1 {
            return Vec::new();
        }
        let k = split(leaves.len());
        let (left, right) = leaves.split_at(k);
        let (mut below, neighbour) = if place < k {
            (path(place, left), root_over(right))
        } else {
            (path(place - k, right), root_over(left))
        };
        below.push(neighbour);
        below
    }

    /// The largest power of two smaller than n.
    fn split(n: usize) -> usize {
        let mut k = 1;
        while k * 2 < n {
            k *= 2;
        }
        k
    }

    fn leaves(size: usize) -> Vec<Hash> {
        let mut tree = Tree::default();
        let leaf = |place: usize| {
            tree.push(&[&place.to_be_bytes()]);
            tree.last()
        };
        (0..size).map(leaf).collect()
    }

    fn proof(place: usize, leaves: &[Hash]) -> Proof {
        let root_of = |range: Range<u64>| {
            let mut tree = Tree::default();
            let [from, to] = [range.start, range.end].map(|end| usize::try_from(end).unwrap());
            for leaf in &leaves[from..to] {
                tree.push_leaf(*leaf);
            }
            Ok::<_, Infallible>(tree.root())
        };
        let (index, size) = (place as u64 + 1, leaves.len() as u64);
        let Ok(proof) = Proof::make(index, size, root_of);
        proof
    }

    /// Every position in every small tree, and random positions in larger trees.
    fn places() -> Vec<(usize, usize)> {
        let mut rng = 0x9e37_79b9_7f4a_7c15_u64;
        let mut roll = |below: usize| {
            rng ^= rng << 13;
            rng ^= rng >> 7;
            rng ^= rng << 17;
            usize::try_from(rng % below as u64).unwrap()
        };
        let small = (1..=40).flat_map(|size| (0..size).map(move |place| (place, size)));
        let mut places: Vec<_> = small.collect();
        for _ in 0..40 {
            let size = 41 + roll(3_000);
            places.push((roll(size), size));
        }
        places
    }

    #[test]
    fn each_path_is_the_one_of_rfc_9162_and_leads_to_the_root() {
        let all = leaves(4_000);
        for (place, size) in places() {
            let leaves = &all[..size];
            let proof = proof(place, leaves);
            assert_eq!(proof.path, path(place, leaves), "{place} of {size}");
            let root = root_over(leaves);
            assert_eq!(proof.root(all[place]), Some(root), "{place} of {size}");
        }
    }

    #[test]
    fn a_wrong_leaf_index_or_path_gives_another_root() {
        let all = leaves(4_000);
        for (place, size) in places() {
            let honest = proof(place, &all[..size]);
            let root = honest.root(all[place]);
            let leads = |proof: &Proof| proof.root(all[place]) == root;
            assert_ne!(honest.root(all[place + 1]), root, "another leaf");
            for index in [0, honest.index - 1, honest.index + 1, u64::MAX] {
                let other = Proof {
                    index,
                    ..honest.clone()
                };
                assert!(!leads(&other), "{index} for {place} of {size}");
            }
            let mut longer = honest.clone();
            longer.path.push(all[0]);
            assert!(!leads(&longer), "{place} of {size}: longer");
            for step in 0..honest.path.len() {
                let (mut other, mut shorter) = (honest.clone(), honest.clone());
                other.path[step].0[31] ^= 1;
                shorter.path.remove(step);
                assert!(!leads(&other), "{place} of {size}: step {step}");
                assert!(!leads(&shorter), "{place} of {size}: without {step}");
            }
            let nothing = Proof { size: 0, ..honest };
            assert_eq!(nothing.root(all[place]), None);
        }
    }
}
