//! Compaction removes old entries. Snapshots keep the state for restarts and for new members.

use crate::SNAPSHOT_FILE;
use crate::virtual_time::{in_virtual_time, on_real_threads};
use crate::world::*;
use std::path::Path;
use synod_counter::Replica;
use synod_log::{FeatureLevel, Fence, Files, MembersStep, Mute, OpenError};
use synod_wire::Token;
use tempfile::TempDir;

/// Enough for several snapshots.
pub const MANY: u64 = 1_000;

/// A cluster whose nodes have compacted their logs.
pub async fn compacted() -> World {
    compacted_at(FeatureLevel::LATEST).await
}

pub async fn compacted_at(level: FeatureLevel) -> World {
    let world = World::bootstrapped_at(level).await;
    world.grow(MANY).await;
    for token in 1..=3 {
        eventually(&format!("node {token} lets go of old entries"), || {
            world.engine(token).status().begins > MANY / 2
        })
        .await;
    }
    // A node that is stopped now has the same log as the others.
    world.agree(MANY).await;
    world
}

async fn reopen(token: u64, dir: &Path) -> Result<Replica, OpenError> {
    let fence = std::sync::Arc::new(Fence::new(Token(token)));
    let post = Post {
        from: token,
        links: std::sync::Arc::default(),
    };
    World::open(settings(token, dir), fence, std::sync::Arc::new(post)).await
}

#[test]
fn a_member_that_joins_after_compaction_gets_a_snapshot_and_votes() {
    in_virtual_time(async {
        let mut world = compacted().await;
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.seated.insert(Token(4));
        world.announce();
        world.agree(MANY).await;
        let begins = world.engine(4).status().begins;
        assert!(begins > MANY / 2, "it has no entries from before: {begins}");
        // The new member can lead, and the others continue from its log.
        world.nodes[&4].fence.update(|s| s.mute = Mute::Unmuted);
        world.elect(4).await;
        world.grow(MANY).await;
        world.agree(2 * MANY).await;
        world.end().await;
    });
}

/// Enough increments for one snapshot, which does not cause compaction yet.
const ONE_SNAPSHOT: u64 = 200;

/// Otherwise a new member would be sent every entry since the first.
#[test]
fn a_new_member_gets_a_snapshot_even_if_the_log_is_complete() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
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

/// A leader alone cannot confirm a snapshot. Without the entries, the log would stall although a majority is up.
#[test]
fn a_voter_that_missed_a_join_catches_up_after_another_voter_fails() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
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
fn a_leader_alone_cannot_confirm_a_snapshot() {
    in_virtual_time(async {
        let mut world = compacted().await;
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

/// Raft applies nothing while it reads a snapshot. The test removes the file, so a second read would stop Raft.
#[test]
fn a_snapshot_that_is_refused_is_not_read_again_for_each_offer() {
    in_virtual_time(async {
        let mut world = compacted().await;
        let second = world.stop(2).await;
        world.stop(3).await;
        world.restart(3, TempDir::new().unwrap()).await;
        let offers = || world.refused(3, "unvouched");
        eventually("it is offered", || offers() > 4).await;
        let file = world.nodes[&1].dir.path().join(SNAPSHOT_FILE);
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
fn owner_consent_does_not_replace_a_live_voters_confirmation() {
    in_virtual_time(async {
        let mut world = compacted().await;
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
fn a_restart_continues_from_the_snapshot_and_later_entries() {
    in_virtual_time(async {
        let mut world = compacted().await;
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
fn a_damaged_or_missing_snapshot_is_refused_with_its_cause() {
    in_virtual_time(async {
        let mut world = compacted().await;
        let dir = world.stop(3).await;
        let file = dir.path().join(SNAPSHOT_FILE);
        let mut bytes = std::fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        let why = reopen(3, dir.path()).await.err().unwrap().to_string();
        assert!(
            why.contains(&format!("{}: checksum 0x", SNAPSHOT_FILE)),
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

/// An empty log would pass for one that lags, and vote in a cold start as if it had never acknowledged more.
#[test]
fn a_snapshot_whose_log_is_gone_is_refused_at_every_start() {
    in_virtual_time(async {
        let mut world = compacted().await;
        let dir = world.stop(3).await;
        std::fs::remove_file(dir.path().join("log.redb")).unwrap();
        for _ in 0..2 {
            // A failed start releases its files by joining the writer's thread.
            let why = on_real_threads(|it| it.block_on(reopen(3, dir.path())).err());
            let why = why.unwrap().to_string();
            assert!(why.contains("log.redb: the log file is missing"), "{why}");
        }
        world.end().await;
    });
}

/// Opening the files detects it, which a node does before it pays for a registration.
#[test]
fn a_snapshot_beside_the_log_of_another_history_is_refused() {
    in_virtual_time(async {
        let mut dirs = Vec::new();
        for _ in 0..2 {
            let mut world = World::bootstrapped().await;
            world.grow(ONE_SNAPSHOT).await;
            world.agree(ONE_SNAPSHOT).await;
            dirs.push(world.stop(3).await);
            world.end().await;
        }
        let (ours, other, name) = (dirs[0].path(), dirs[1].path(), SNAPSHOT_FILE);
        std::fs::copy(other.join(name), ours.join(name)).unwrap();
        let opened = Files::open(ours.to_owned(), CLUSTER, Token(3), BuiltIn::application()).await;
        let why = opened.err().expect("they were opened").to_string();
        assert!(why.contains("different disks"), "{why}");
    });
}

#[test]
fn raising_the_level_replaces_version_2_with_version_3() {
    in_virtual_time(async {
        let mut world = compacted_at(FeatureLevel::V1).await;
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
    });
}
