//! A fault that damages several disks at once. Every entry keeps a good copy, so no owner may be needed, and no
//! node may drop entries unless its peers have compacted them.

use super::{Damage, EntryDamage, HEADER_LEN, LogFile};
use crate::faults::power_cycle;
use crate::history::Property;
use crate::owner::{self, lacks_snapshot_witnesses, lacks_stale_vote};
use crate::scheduler::{chance, pick, random, sleep_ms};
use crate::world::World;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use synod_log::Peer;
use synod_log::storage::folder::Page as _;
use synod_wire::Token;

/// What one node needs from its peers.
struct Needs {
    /// The first damaged entry that it has not purged, or `u64::MAX`.
    entry: u64,
    snapshot: Option<[u8; 32]>,
}

/// Any of the nodes then lose power, and one may have been away.
pub async fn damage_several_disks(world: &World, ms: u64) {
    let tokens = world.tokens();
    let is_whole = async || tokens.iter().all(|it| world.has_caught_up(*it));
    world.until("all nodes have caught up", is_whole).await;
    let away = chance(40)
        .then(|| pick(&tokens))
        .map(|it| (it, world.power_off(it)));
    sleep_ms(ms / 4).await;
    let earlier = Vec::from_iter(world.replicas().iter().map(|it| it.peer));
    let needs = damage(world);
    world.bad_disks.borrow_mut().extend(needs.keys());
    away.into_iter()
        .for_each(|(token, disk)| world.start(token, disk));
    let percent = pick(&[0, 50, 100, 100]);
    join_all(
        tokens
            .iter()
            .filter(|_| chance(percent))
            .map(async |token| {
                power_cycle(world, &[*token], random(0..=ms / 4)).await;
                // The power may fail again during the repair.
                if chance(25) {
                    sleep_ms(random(0..=2 * world.config.block_ms)).await;
                    power_cycle(world, &[*token], 0).await;
                }
            }),
    )
    .await;
    let healing = async || drop(join_all(tokens.iter().map(|it| world.until_repaired(*it))).await);
    let lost = || {
        tokens
            .iter()
            .copied()
            .find(|it| world.disk(*it).has(synod_log::RESTORED_MARKER))
    };
    let is_stuck =
        || lost().is_some_and(|it| lacks_stale_vote(world, it) || lacks_snapshot_witnesses(world));
    tokio::select! {
        biased;
        () = check_dropped_entries(world, &needs, &earlier) => {}
        () = owner::attend(world, tokens[0], healing, is_stuck) => {}
    }
    world.bad_disks.take();
}

/// Requires that a node becomes a lost disk only after a peer has compacted what it needs. It never returns.
async fn check_dropped_entries(world: &World, all: &BTreeMap<Token, Needs>, earlier: &[Peer]) {
    let mut excused = Vec::new();
    loop {
        for (token, needs) in all {
            let has_compacted = |peer: &Token| {
                world
                    .replica(*peer)
                    .is_some_and(|it| it.store.status().begins > needs.entry)
                    || needs
                        .snapshot
                        .is_some_and(|it| snapshot_hash(world, *peer) != Some(it))
            };
            if !excused.contains(token) && all.keys().filter(|it| *it != token).any(has_compacted) {
                excused.push(*token);
            }
            let restarted = world
                .replica(*token)
                .filter(|it| !earlier.contains(&it.peer));
            let has_dropped = restarted.is_some_and(|it| it.store.repaired_damage().is_some());
            world.history.require(
                !has_dropped || excused.contains(token),
                Property::Durability,
                || format!("node {token} has dropped entries that its peers could supply"),
            );
        }
        sleep_ms(100).await;
    }
}

pub fn snapshot_hash(world: &World, token: Token) -> Option<[u8; 32]> {
    let (disk, mut hash) = (world.disk(token), [0; 32]);
    disk.file(&disk.name_of(LogFile::Snapshot)?)
        .get(0, &mut hash)
        .ok()?;
    Some(hash)
}

/// Damages the running nodes' disks. One of them keeps each short run of committed entries, and one its snapshot.
fn damage(world: &World) -> BTreeMap<Token, Needs> {
    let replicas = world.running_members();
    let logs = Vec::from_iter(replicas.iter().map(|it| (it.peer.token, it.store.status())));
    let (snapshot_keeper, mut all) = (pick(&logs).0, BTreeMap::new());
    let run_len = pick(&[1, 5_u64]);
    for (replica, (token, own)) in replicas.iter().zip(&logs) {
        let (disk, mut needs) = (
            world.disk(*token),
            Needs {
                entry: u64::MAX,
                snapshot: None,
            },
        );
        let mut entries = disk.entries();
        entries.retain(|entry| {
            let (keeper, log) = &logs[(entry.index / run_len) as usize % logs.len()];
            let held = own.committed.min(log.committed).min(log.position.index);
            entry.is_followed && keeper != token && entry.index <= held
        });
        for _ in 0..random(1..=3) {
            // Half of the damage is among the newest entries, which the manifest may not list yet.
            let skipped = random(0..=pick(&[4, entries.len() as u64]));
            let damage = pick(&[
                EntryDamage::Header(random(0..=HEADER_LEN - 1)),
                EntryDamage::Body(random(0..=100)),
                EntryDamage::Wipe,
            ]);
            for entry in entries
                .iter()
                .rev()
                .skip(skipped as usize)
                .take(pick(&[1, 1, 8]))
            {
                disk.damage_entry(entry, damage);
                if entry.index >= own.begins {
                    needs.entry = needs.entry.min(entry.index);
                }
            }
        }
        let hash = snapshot_hash(world, *token);
        if *token != snapshot_keeper && hash == snapshot_hash(world, snapshot_keeper) && chance(30)
        {
            disk.damage(
                LogFile::Snapshot,
                pick(&[Damage::Flip(random(0..=100)), Damage::Cut(40)]),
            );
            needs.snapshot = hash;
        }
        if chance(80) {
            replica.store.evict_tail();
        }
        all.insert(*token, needs);
    }
    all
}
