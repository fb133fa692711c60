//! Crashes, clones, full quotas, lying nodes and key rotation. `tests/directory` has the tests through FUSE.
#![allow(unreachable_pub)] // a test program exports nothing
#![cfg(test)]

mod cluster;

use cluster::Cluster;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use synod_directory::{Attributes, Commit, Directory, Error, Kind, RESERVE_BYTES, ROOT, Tree};

const KIB: u64 = 1024;

type Files = BTreeMap<u8, Vec<u8>>;

fn files(tree: &Tree) -> Files {
    tree.entries(ROOT)
        .map(|(name, ino)| (name[0], tree.read(ino, 0, u64::MAX).unwrap()))
        .collect()
}

fn write_to(tree: &mut Tree, name: u8, offset: u64, data: &[u8]) -> Result<(), Error> {
    let found = tree.lookup(ROOT, &[name]);
    let ino = found.or_else(|_| tree.create(ROOT, &[name], Kind::File, Attributes::default()))?;
    tree.write(ino, offset, data)
}

fn write(directory: &mut Directory, name: u8, data: &[u8]) -> Result<(), Error> {
    directory.change(0, |tree| {
        write_to(tree, name, 0, data).map(|()| ((), Commit::Now))
    })
}

fn remove(directory: &mut Directory, name: u8) -> Result<(), Error> {
    directory.change(0, |tree| {
        tree.remove(ROOT, &[name]).map(|()| ((), Commit::Now))
    })
}

/// Writes files until the quota is full, and returns their number.
fn fill(directory: &mut Directory) -> u8 {
    (0..=u8::MAX)
        .find(|name| write(directory, *name, &[*name; 30_000]) == Err(Error::Full))
        .unwrap()
}

fn random_operation(tree: &mut Tree, random: &mut StdRng) -> Result<(), Error> {
    let (name, offset) = (random.random_range(0..6), random.random_range(0..60_000));
    match random.random_range(0..10) {
        0 => tree.remove(ROOT, &[name]),
        1 => tree.rename((ROOT, &[name]), (ROOT, &[random.random_range(0..6)])),
        2 => tree.link(
            tree.lookup(ROOT, &[name])?,
            ROOT,
            &[random.random_range(0..6)],
        ),
        3 | 4 => tree.resize(tree.lookup(ROOT, &[name])?, offset),
        _ => write_to(
            tree,
            name,
            offset,
            &vec![random.random(); random.random_range(1..30_000)],
        ),
    }
}

fn crash_at_random(seed: u64) {
    let (mut random, cluster) = (StdRng::seed_from_u64(seed), Cluster::default());
    cluster.state().quota_bytes = seed.is_multiple_of(2).then_some(RESERVE_BYTES + 200 * KIB);
    // The last acknowledged state, and all later ones.
    let mut allowed = vec![Files::new()];
    for _ in 0..10 {
        cluster.state().steps_left = None;
        let mut directory = cluster.start().unwrap();
        let found = files(directory.tree().unwrap());
        assert!(allowed.contains(&found), "seed {seed}");
        allowed = vec![found];
        cluster.state().steps_left = Some(random.random_range(0..80));
        loop {
            let (commit, known) = (
                [Commit::Now, Commit::Later][usize::from(random.random_bool(0.5))],
                allowed.len(),
            );
            let result = directory.change(0, |tree| {
                random_operation(tree, &mut random)?;
                allowed.push(files(tree));
                Ok(((), commit))
            });
            match result {
                Ok(()) if commit == Commit::Now => _ = allowed.drain(..known),
                Ok(()) => {}
                Err(Error::Stopped) => break,
                Err(_) => allowed.truncate(known),
            }
            assert!(
                allowed.last() == Some(&files(directory.tree().unwrap())),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_crash_leaves_a_prefix_with_every_acknowledged_operation() {
    (0..2).for_each(crash_at_random);
}

#[test]
#[ignore = ".ci/full soak"]
#[expect(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
fn a_crash_leaves_a_prefix_for_many_seeds() {
    let first = std::env::var("SYNOD_TEST_SEED").map_or(2, |it| it.parse().expect("a number"));
    (first..first + 100).for_each(crash_at_random);
}

#[test]
fn a_clone_gets_the_last_write_and_fences_the_original() {
    let cluster = Cluster::default();
    let (mut fenced, mut original) = (cluster.start().unwrap(), cluster.start().unwrap());
    cluster.state().before_claim =
        Some(Box::new(move || write(&mut original, 1, b"late").unwrap()));
    let mut clone = cluster.start().unwrap();
    assert_eq!(write(&mut fenced, 1, b"fork"), Err(Error::Stopped));
    assert!(fenced.tree().is_err());
    write(&mut clone, 2, b"next").unwrap();
    let expected = Files::from([(1, b"late".into()), (2, b"next".into())]);
    assert_eq!(files(cluster.start().unwrap().tree().unwrap()), expected);
    assert_eq!(
        cluster.state().records.len(),
        3,
        "the fork's record is deleted"
    );
}

#[test]
fn a_full_quota_allows_overwrites_deletes_and_restarts() {
    let cluster = Cluster::default();
    cluster.state().quota_bytes = Some(RESERVE_BYTES + 250 * KIB);
    assert_eq!(fill(&mut cluster.start().unwrap()), 8);
    let mut directory = cluster.start().unwrap();
    for round in 1..30 {
        write(&mut directory, 0, &[round; 30_000]).unwrap();
    }
    assert_eq!(write(&mut directory, 9, &[9; 30_000]), Err(Error::Full));
    (1..4).for_each(|name| remove(&mut directory, name).unwrap());
    assert_eq!(fill(&mut directory), 8);
    let expected: Files = (0..8).map(|name| (name, vec![name; 30_000])).collect();
    assert!(files(&cluster.committed().unwrap()) == expected);
}

#[test]
fn overwrites_keep_the_stored_size_bounded() {
    let cluster = Cluster::default();
    let mut directory = cluster.start().unwrap();
    write(&mut directory, 0, &vec![7; 400_000]).unwrap();
    for round in 0..100 {
        write(&mut directory, 1, &[round; 40_000]).unwrap();
        assert!(cluster.state().used_bytes() < 3 * 440_000 + 1024 * KIB + RESERVE_BYTES);
    }
    assert!(files(&cluster.committed().unwrap()) == files(directory.tree().unwrap()));
}

#[test]
fn one_honest_node_is_enough_to_load() {
    let cluster = Cluster::default();
    write(&mut cluster.start().unwrap(), 1, b"true").unwrap();
    cluster.state().liars = 2;
    assert_eq!(files(&cluster.committed().unwrap())[&1], b"true");
    cluster.state().liars = 3;
    assert_eq!(cluster.start().err(), Some(Error::Missing(1)));
}

#[test]
fn damage_stops_a_start_and_the_running_copy_repairs_it() {
    for (number, is_deleted) in [(0, true), (1, true), (2, true), (1, false)] {
        let cluster = Cluster::default();
        let mut running = cluster.start().unwrap();
        (1..3).for_each(|name| write(&mut running, name, b"kept").unwrap());
        assert_eq!(running.audit(), Ok(false));
        let id = *cluster.state().records.keys().nth(number).unwrap();
        match is_deleted {
            true => cluster.state().records.remove(&id),
            false => cluster.state().records.insert(id, ("junk".into(), 99)),
        };
        assert_eq!(cluster.start().err(), Some(Error::Missing(id.number)));
        assert_eq!(running.audit(), Ok(true));
        assert_eq!(
            files(&cluster.committed().unwrap()),
            files(running.tree().unwrap())
        );
    }
}

#[test]
fn a_record_that_a_cold_start_loses_is_never_committed() {
    let finished = (0..30).find(|steps| {
        let cluster = Cluster::default();
        let mut directory = cluster.start().unwrap();
        cluster.state().loses_put = true;
        cluster.state().steps_left = Some(*steps);
        let is_acknowledged = write(&mut directory, 1, b"kept").is_ok();
        cluster.state().steps_left = None;
        let found = files(&cluster.committed().unwrap());
        assert!(!is_acknowledged || found[&1] == b"kept");
        is_acknowledged
    });
    assert!(finished > Some(3));
}

#[test]
fn a_rotation_finishes_despite_crashes_and_a_full_quota() {
    let cluster = Cluster::default();
    cluster.state().quota_bytes = Some(RESERVE_BYTES + 200 * KIB);
    fill(&mut cluster.start().unwrap());
    let before = files(&cluster.committed().unwrap());
    cluster.state().epoch = 1;
    let finished = (0..100).step_by(2).find(|steps| {
        cluster.state().steps_left = Some(*steps);
        cluster.start().is_ok()
    });
    assert!(finished > Some(10));
    cluster.state().steps_left = None;
    cluster.state().oldest_epoch = 1;
    assert!(files(&cluster.committed().unwrap()) == before);
}

#[test]
fn an_import_that_does_not_fit_leaves_nothing() {
    let (cluster, mut tree) = (Cluster::default(), Tree::new(Attributes::default()));
    cluster.state().quota_bytes = Some(RESERVE_BYTES + 200 * KIB);
    write_to(&mut tree, 1, 0, &vec![1; 300_000]).unwrap();
    assert_eq!(
        Directory::claim(Box::new(cluster.clone()), tree).err(),
        Some(Error::Full)
    );
    assert!(cluster.state().records.is_empty());
    assert_eq!(cluster.committed().err(), Some(Error::NotFound));
}
