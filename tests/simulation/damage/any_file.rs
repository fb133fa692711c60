//! Damages every kind of file on the disks of a cluster that has lost power.

use super::{Damage, EntryDamage, HEADER_LEN, LogFile, StoredEntry};
use crate::disk::Disk;
use crate::scheduler::{chance, pick, random};
use std::collections::BTreeSet;
use std::sync::Arc;
use synod_log::FeatureLevel;
use synod_log::format::types::LogId;
use synod_log::storage::folder::Page as _;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Anything on one disk.
    OneDisk,
    /// Several disks, but each byte keeps a good copy.
    KeepsCopies,
    /// Several disks, whatever that destroys.
    Unlimited,
}

/// What a disk held before the damage.
struct Content {
    disk: Arc<Disk>,
    entries: Vec<StoredEntry>,
    /// The index and the hash of the snapshot.
    snapshot: Option<(u64, [u8; 32])>,
    /// The indexes of the entries that are damaged by now.
    damaged: BTreeSet<u64>,
}

/// Damages the first `count` disks.
pub fn damage(disks: &[Arc<Disk>], count: usize, extent: Extent) {
    let mut all = Vec::from_iter(disks.iter().map(|disk| Content {
        disk: disk.clone(),
        entries: disk.entries(),
        snapshot: snapshot_of(disk),
        damaged: BTreeSet::new(),
    }));
    let (snapshot_percent, manifest_percent) = (pick(&[0, 50, 100]), pick(&[0, 0, 50, 100]));
    let harmed = Vec::from_iter((0..all.len()).map(|at| at < count && chance(snapshot_percent)));
    for at in 0..count {
        let disk = all[at].disk.clone();
        if harmed[at] {
            damage_snapshot(&all, &harmed, at, extent);
        } else if chance(20) {
            disk.damage(LogFile::Checksums, any_damage());
        }
        for _ in 0..random(u64::from(!harmed[at])..=3) {
            damage_entries(&mut all, at, extent);
        }
        if chance(25) {
            damage_segment(&mut all, at, extent);
        }
        if chance(manifest_percent) {
            disk.damage(
                LogFile::Manifest,
                pick(&[Damage::Delete, Damage::Zeros(0, 100), Damage::Flip(0)]),
            );
        }
        // The anchor is checked against the leaves, and only another disk's can replace them.
        if at + 1 < all.len() && chance(25) {
            disk.damage(LogFile::Leaves, any_damage());
        }
    }
}

fn any_damage() -> Damage {
    let at = random(0..=99);
    pick(&[
        Damage::Flip(at),
        Damage::Zeros(at, 100),
        Damage::Zeros(0, 100),
        Damage::Cut(random(1..=600)),
        Damage::Delete,
    ])
}

fn snapshot_of(disk: &Disk) -> Option<(u64, [u8; 32])> {
    let (file, mut start) = (disk.file(&disk.name_of(LogFile::Snapshot)?), [0; 64]);
    file.get(0, &mut start).unwrap();
    let (hash, header) = start.split_first_chunk().unwrap();
    let (_, _, last): (u8, FeatureLevel, Option<LogId>) = postcard::from_bytes(header).unwrap();
    Some((last?.index, *hash))
}

/// Equal snapshots are damaged in different places, unless an intact one is at least as new.
fn damage_snapshot(all: &[Content], harmed: &[bool], at: usize, extent: Extent) {
    let (disk, own) = (&all[at].disk, all[at].snapshot);
    let others = || all.iter().zip(harmed);
    if extent != Extent::KeepsCopies || others().any(|(it, harmed)| !harmed && it.snapshot >= own) {
        disk.damage(LogFile::Snapshot, any_damage());
        if chance(20) {
            disk.damage(LogFile::Checksums, any_damage());
        }
        return;
    }
    let equal = |some: &[Content]| some.iter().filter(|it| it.snapshot == own).count() as u64;
    if equal(all) > 1 {
        let [from, to] = [at, at + 1].map(|it| 100 * equal(&all[..it]) / equal(all));
        let damage = pick(&[Damage::Flip(random(from..=to - 1)), Damage::Zeros(from, to)]);
        disk.damage(LogFile::Snapshot, damage);
    }
}

/// Marks the entries as damaged, unless the extent forbids that.
fn claim(all: &mut [Content], at: usize, entries: &[StoredEntry], extent: Extent) -> bool {
    let has_copy = |entry: &StoredEntry| {
        let holds = |it: &Content| {
            !it.damaged.contains(&entry.index) && it.entries.iter().any(|it| it.hash == entry.hash)
        };
        (all.iter().enumerate()).any(|(other, it)| other != at && holds(it))
    };
    let is_allowed = extent != Extent::KeepsCopies || entries.iter().all(has_copy);
    if is_allowed {
        all[at].damaged.extend(entries.iter().map(|it| it.index));
    }
    is_allowed
}

fn damage_entries(all: &mut [Content], at: usize, extent: Extent) {
    let mut entries = all[at].entries.clone();
    // Damage to the last write can pass for a torn one. That makes a stale disk, which the nodes cannot count.
    entries
        .retain(|it| (it.is_followed || extent == Extent::OneDisk) && all[at].disk.has(&it.file));
    let skipped = random(0..=pick(&[4, entries.len() as u64])) as usize;
    let damage = pick(&[
        EntryDamage::Header(random(0..=HEADER_LEN - 1)),
        EntryDamage::Body(random(0..=100)),
        EntryDamage::Wipe,
    ]);
    for entry in entries.iter().rev().skip(skipped).take(pick(&[1, 1, 8])) {
        if claim(all, at, std::slice::from_ref(entry), extent) {
            all[at].disk.damage_entry(entry, damage);
        }
    }
}

fn damage_segment(all: &mut [Content], at: usize, extent: Extent) {
    let (disk, mut entries) = (all[at].disk.clone(), all[at].entries.clone());
    let file = pick(&[
        LogFile::Segment(0),
        LogFile::Segment(1),
        LogFile::NewestSegment,
    ]);
    let name = disk.name_of(file);
    entries.retain(|it| Some(&it.file) == name.as_ref());
    let damage = match extent {
        Extent::OneDisk => any_damage(),
        Extent::KeepsCopies | Extent::Unlimited => Damage::Delete,
    };
    if claim(all, at, &entries, extent) {
        disk.damage(file, damage);
    }
}
