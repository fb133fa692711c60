//! The power fails at each write and each sync while Merkle leaves are stored, pruned and fetched.

use super::Drive;
use crate::merkle::leaves::Leaves;
use crate::merkle::tree::Tree;
use std::io;
use std::path::Path;
use std::sync::Arc;

fn tree(size: u64) -> Tree {
    let mut tree = Tree::default();
    (1..=size).for_each(|index| tree.push(&[&index.to_be_bytes()]));
    tree
}

fn open(drive: &Drive) -> Leaves {
    Leaves::within(Arc::new(drive.clone()), Path::new("a drive"))
}

/// Continues from `snapshot`, and advances it whenever a node could write or install one.
fn run(leaves: &Leaves, snapshot: &mut u64) -> io::Result<()> {
    let apply =
        |from: u64, to| (from + 1..=to).for_each(|index| leaves.push(index, tree(index).last()));
    loop {
        let size = *snapshot;
        // These are written but not synced when the file is replaced.
        apply(size, size + 2);
        leaves.put_away()?;
        if *leaves.missing().borrow() > 0 {
            leaves.rebase(tree(size - 5), size)?;
            (size - 4..=size).try_for_each(|index| leaves.write(index, &[tree(index).last()]))?;
            assert!(leaves.complete(size)?);
        }
        if size > 0 {
            leaves.prune(size - 3, size + 2, tree(size + 2).root(), &[])?;
        }
        match size {
            40 => return Ok(()),
            20 => leaves.miss(30)?,
            _ => apply(size + 2, size + 10),
        }
        leaves.flush()?;
        *snapshot += 10;
    }
}

#[test]
fn pruning_and_backfill_survive_a_power_loss_at_sampled_steps() {
    check_power_failures(7);
}

#[test]
#[ignore = ".ci/search"]
fn pruning_and_backfill_survive_a_power_loss_at_every_step() {
    check_power_failures(1);
}

/// Cuts the power at one step in every `stride`.
fn check_power_failures(stride: usize) {
    let whole = Drive::default();
    run(&open(&whole), &mut 0).unwrap();
    assert!(whole.steps() > 50);
    for step in (0..whole.steps()).step_by(stride) {
        let (drive, mut durable) = (Drive::failing_at(step), 0);
        run(&open(&drive), &mut durable).unwrap_err();
        for chance in 0..8 {
            let leaves = open(&drive.after_the_failure(8 * step + chance));
            if *leaves.missing().borrow() > 0 {
                assert!([20, 30].contains(&durable), "step {step}");
            } else {
                let oldest = durable.saturating_sub(3);
                let found = leaves.root_at(oldest, durable, tree(durable).root());
                assert_eq!(found, Ok(tree(oldest).root()), "step {step}");
            }
            run(&leaves, &mut { durable }).unwrap();
            assert_eq!(leaves.pruned(), 37);
        }
    }
}
