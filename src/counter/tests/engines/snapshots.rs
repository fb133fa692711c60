//! Old entries go, the state stays: on the disk, and for members that come when the entries are gone.

use crate::levels::{at_both_levels, snapshot_name};
use crate::world::*;
use std::path::Path;
use synod_counter::{Replica, application};
use synod_log::{FeatureLevel, Fence, Files, MembersStep, Mute, OpenError};
use synod_wire::Token;
use tempfile::TempDir;

/// Enough for several snapshots.
pub const MANY: u64 = 1_000;

/// In batches, until the leader has let go of old entries.
pub async fn compacted(level: FeatureLevel) -> World {
    let world = World::born_at(level).await;
    world.grow(MANY).await;
    for token in 1..=3 {
        eventually(&format!("node {token} lets go of old entries"), || {
            world.engine(token).status().begins > MANY / 2
        })
        .await;
    }
    // whoever is stopped now has no shorter log than the others
    world.agree(MANY).await;
    world
}

async fn reopen(token: u64, dir: &Path) -> Result<Replica, OpenError> {
    let fence = std::sync::Arc::new(Fence::new(Token(token)));
    let post = Post {
        from: token,
        links: std::sync::Arc::default(),
    };
    open(settings(token, dir), fence, std::sync::Arc::new(post)).await
}

#[test]
fn a_member_that_comes_when_the_entries_are_gone_gets_the_state_and_votes() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.seated.insert(Token(4));
        world.announce();
        world.agree(MANY).await;
        let begins = world.engine(4).status().begins;
        assert!(begins > MANY / 2, "it has no entries from before: {begins}");
        // it is a member like the others: it leads, and the others go on from its log
        world.nodes[&4].fence.update(|s| s.mute = Mute::Unmuted);
        world.elect(4).await;
        world.grow(MANY).await;
        world.agree(2 * MANY).await;
        world.end().await;
    });
}

/// Increments with one snapshot among them: nothing has to go for it.
const ONE_SNAPSHOT: u64 = 200;

/// Whoever comes would be sent each entry since the first.
#[test]
fn a_newcomer_gets_the_state_though_every_entry_is_still_there() {
    at_both_levels(async |level| {
        let mut world = World::born_at(level).await;
        world.grow(ONE_SNAPSHOT).await;
        world.agree(ONE_SNAPSHOT).await;
        let begins = |world: &World, token| world.engine(token).status().begins;
        assert_eq!([1, 2, 3].map(|token| begins(&world, token)), [1; 3]);
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.agree(ONE_SNAPSHOT).await;
        assert!(begins(&world, 4) > ONE_SNAPSHOT / 4, "it was sent entries");
        assert_eq!(begins(&world, 2), 1, "nobody but the leader let them go");
        world.end().await;
    });
}

/// The leader alone could convince nobody of a state: without the entries the log would stand still although most members are there.
#[test]
fn a_voter_that_was_away_when_a_newcomer_came_takes_the_place_of_the_next_that_fails() {
    at_both_levels(async |level| {
        let mut world = World::born_at(level).await;
        let dir = world.stop(3).await;
        world.grow(ONE_SNAPSHOT).await;
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.stop(2).await;
        world.restart(3, dir).await;
        world.agree(ONE_SNAPSHOT).await;
        world.count(1).await;
        world.agree(ONE_SNAPSHOT + 1).await;
        world.end().await;
    });
}

#[test]
fn a_leader_alone_convinces_nobody_of_a_state() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        world.stop(3).await;
        let unreachable = world.links.engines.lock().unwrap().remove_entry(&2);
        world.restart(3, TempDir::new().unwrap()).await;
        eventually("node 3 asked and was told too little", || {
            world.refused(3, "unvouched") > 2
        })
        .await;
        assert_eq!(world.engine(3).status().applied, 0);
        world.links.engines.lock().unwrap().extend(unreachable);
        world.agree(MANY).await;
        world.end().await;
    });
}

/// While the engine reads it, it applies nothing. Here it would stop, since the file is not there.
#[test]
fn a_snapshot_that_is_refused_is_not_read_again_for_each_offer() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        let second = world.stop(2).await;
        world.stop(3).await;
        world.restart(3, TempDir::new().unwrap()).await;
        let offers = || world.refused(3, "unvouched");
        eventually("it is offered", || offers() > 4).await;
        let file = world.nodes[&1].dir.path().join(snapshot_name(level));
        let (aside, before) = (file.with_extension("aside"), offers());
        std::fs::rename(&file, &aside).unwrap();
        eventually("it is offered on", || offers() > before + 1).await;
        std::fs::rename(&aside, &file).unwrap();
        world.restart(2, second).await;
        world.agree(MANY).await;
        world.end().await;
    });
}

#[test]
fn an_owners_word_passes_over_nobody_who_may_vote() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        world.stop(2).await;
        world.stop(3).await;
        world.restart(3, TempDir::new().unwrap()).await;
        let fence = &world.nodes[&3].fence;
        fence.update(|s| (s.accepts_loss, s.committed) = (true, [(Token(2), MANY)].into()));
        eventually("node 2 is heard, and does not vouch", || {
            world.refused(3, "unvouched") > 2
        })
        .await;
        assert_eq!(world.engine(3).status().applied, 0);
        fence.update(|s| s.committed.clear());
        world.agree(MANY).await;
        world.end().await;
    });
}

#[test]
fn a_restart_goes_on_from_the_snapshot_and_the_entries_behind_it() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        let (log_before, before) = state_of(world.engine(1));
        let mut dirs = Vec::new();
        for token in 1..=3 {
            dirs.push((token, world.stop(token).await));
        }
        for (token, dir) in dirs {
            world.restart(token, dir).await;
            let state = state_of(world.engine(token)).1;
            assert!(state.value > MANY / 2, "before anybody spoke to it");
            world.nodes[&token]
                .fence
                .update(|s| s.mute = Mute::ColdStart);
        }
        world.elect(2).await;
        world.agree(MANY).await;
        let begins = world.engine(2).status().begins;
        world.grow(MANY).await;
        eventually("old entries go after a restart, too", || {
            world.engine(2).status().begins > begins
        })
        .await;
        world.agree(2 * MANY).await;
        let (log_after, after) = state_of(world.engine(2));
        assert!(
            after
                .operations
                .iter()
                .zip(&before.operations)
                .all(|(a, b)| a == b)
        );
        assert_eq!(log_after.log_id, log_before.log_id);
        world.end().await;
    });
}

#[test]
fn a_snapshot_that_is_damaged_or_gone_is_refused_by_its_name() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        let dir = world.stop(3).await;
        let file = dir.path().join(snapshot_name(level));
        let mut bytes = std::fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        let why = reopen(3, dir.path()).await.err().unwrap().to_string();
        assert!(
            why.contains(&format!("{}: checksum 0x", snapshot_name(level))),
            "{why}"
        );
        std::fs::remove_file(&file).unwrap();
        let why = reopen(3, dir.path()).await.err().unwrap().to_string();
        assert!(
            why.contains("the log starts after entry") && why.contains("Keep that folder"),
            "{why}"
        );
        world.end().await;
    });
}

/// With a new file it would pass for a disk that lags a little, and vote in a cold start as if it had never acknowledged more.
#[test]
fn a_snapshot_whose_log_is_gone_is_refused_at_every_start() {
    at_both_levels(async |level| {
        let mut world = compacted(level).await;
        let dir = world.stop(3).await;
        std::fs::remove_file(dir.path().join("log.redb")).unwrap();
        for _ in 0..2 {
            let why = reopen(3, dir.path()).await.err().unwrap().to_string();
            assert!(why.contains("log.redb: the log file is missing"), "{why}");
        }
        world.end().await;
    });
}

/// By whoever opens the files: a node does that before it pays for a registration.
#[test]
fn a_snapshot_beside_the_log_of_another_history_is_refused() {
    at_both_levels(async |level| {
        let mut dirs = Vec::new();
        for _ in 0..2 {
            let mut world = World::born_at(level).await;
            world.grow(ONE_SNAPSHOT).await;
            world.agree(ONE_SNAPSHOT).await;
            dirs.push(world.stop(3).await);
            world.end().await;
        }
        let (ours, other, name) = (dirs[0].path(), dirs[1].path(), snapshot_name(level));
        std::fs::copy(other.join(name), ours.join(name)).unwrap();
        let opened = Files::open(ours.to_owned(), CLUSTER, Token(3), application()).await;
        let why = opened.err().expect("they were opened").to_string();
        assert!(why.contains("different disks"), "{why}");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn raising_the_level_replaces_version_2_with_version_3() {
    let mut world = compacted(FeatureLevel::V1).await;
    let file = |world: &World, token, name| world.nodes[&token].dir.path().join(name);
    let released = std::fs::read(file(&world, 3, "snapshot")).unwrap();
    assert_eq!(released[32], 2);
    world.raise().await;
    for token in 1..=3 {
        let is_gone = || !file(&world, token, "snapshot").exists();
        eventually("version 2 is removed", is_gone).await;
    }
    let read = |token| std::fs::read(file(&world, token, "snapshot.v3")).unwrap();
    assert_eq!(read(1)[32..34], [3, FeatureLevel::LATEST.get()]);
    assert!(read(1) == read(2) && read(1) == read(3));

    // As after a crash between the rename and the removal.
    let dir = world.stop(3).await;
    std::fs::write(dir.path().join("snapshot"), released).unwrap();
    world.restart(3, dir).await;
    world.join(4).await;
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(MembersStep::Promoted(Token(4))).await;
    world.grow(MANY).await;
    world.agree(2 * MANY).await;
    assert!(file(&world, 4, "snapshot.v3").exists());
    world.end().await;
}
