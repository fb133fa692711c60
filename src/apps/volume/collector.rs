//! Decides which packs and roots a checkpoint gives up.
//!
//! An object is deleted only after the manifest that gives it up has been committed. A fenced copy cannot commit, so it
//! deletes only what the copy that fenced it has given up too.

use crate::catalog::{BACKUP_WAIT_S, Catalog, Fate, HOLD_S, Lifetime, Moment};
use crate::cleaning::Live;
use crate::error::Error;
use crate::id::{RootId, VolumeId};
use crate::image::Image;
use crate::lineage::Ancestry;
use crate::pack::{Pack, Place, Retired};
use crate::ports::{Backups, Epoch, Ports, Position};
use std::cell::Cell;
use std::collections::BTreeSet;

/// Bounds the manifest if the bucket refuses deletes. Further orphans stay in the bucket until there is room.
const ORPHANS_MAX: usize = 4_096;
/// A catalog with this many roots adopts only rivals, and with the second number none.
const ROOTS_MAX: usize = 4_096;
const RIVALS_MAX: usize = 1 << 16;

/// One checkpoint's view of the cluster.
pub(crate) struct Collector {
    now: Moment,
    backups: Backups,
    /// An export may be reading any checkpoint since it began.
    is_exported: bool,
    /// The cluster may have lost writes, or the owner has given data up, since the previous checkpoint.
    pub follows_recovery: bool,
}

#[derive(Default)]
pub(crate) struct Garbage {
    pub packs: Vec<Pack>,
    pub roots: Vec<RootId>,
    /// What a later checkpoint can give up. It is the maximum if one of those packs has an old key.
    pub waiting_bytes: u64,
    /// Some of that waits only for a list of the backups.
    pub waits_for_backups: bool,
}

impl Collector {
    /// The collector of a volume without a bucket. A backup of the cluster contains its packs.
    pub(crate) fn without_bucket() -> Self {
        Self {
            now: Moment::default(),
            backups: Backups::Unknown,
            is_exported: false,
            follows_recovery: false,
        }
    }

    /// Brings the catalog up to date with the committed image, whose manifest must already list the root's packs.
    pub(crate) fn begin(image: &mut Image, decisions: u64, ports: &Ports) -> Result<Self, Error> {
        let reading = ports.cluster.read()?;
        let backups = ports.cluster.backups()?;
        let position = match backups {
            Backups::Positions { now, .. } => Some(now),
            Backups::Unknown => None,
        };
        add_new_packs(image);
        let catalog = &mut image.catalog;
        if let Some(root) = &image.published {
            catalog
                .roots
                .insert(root.id, Lifetime::since(catalog.began));
        }
        catalog.clock.advance(ports.keys.now_s(), reading.time_s);
        catalog.began = position.unwrap_or(catalog.began);
        let earlier = catalog.history.replace(reading.history);
        let has_new_history = earlier != Some(reading.history);
        let has_recovery =
            earlier.is_some_and(|it| it.recovery_term != reading.history.recovery_term);
        let has_decision = std::mem::replace(&mut catalog.decisions, decisions) != decisions;
        if has_decision || has_recovery {
            hold_all(catalog);
        } else if has_new_history {
            hold_needed(catalog);
        }
        Ok(Self {
            now: Moment {
                position: position.unwrap_or(Position::MAX),
                time_s: reading.time_s,
            },
            backups,
            is_exported: ports.cluster.is_exported()?,
            follows_recovery: has_decision || has_new_history,
        })
    }

    /// Releases what neither the committed checkpoint nor this one needs, and retires what this one does not. Call it
    /// before snapshots expire, because a backup of the cluster needs the snapshots that it lists.
    pub(crate) fn retire(&self, image: &mut Image, live: &Live) {
        add_new_packs(image);
        let (manifest, catalog) = (&mut image.manifest, &mut image.catalog);
        let (snapshots, elapsed_s) = (&manifest.snapshots, catalog.clock.elapsed_s);
        let update = |lifetime: &mut Lifetime, is_needed: bool| match is_needed {
            true => lifetime.released = None,
            false => lifetime.release(self.now, elapsed_s),
        };
        let retired = Retired::at(manifest.number);
        for (number, pack) in &mut manifest.packs {
            let is_live = live.contains_key(number);
            let was_needed = pack.retired.is_none() || snapshots.iter().any(|it| it.needs(pack));
            if let Some(lifetime) = catalog.packs.get_mut(number) {
                update(lifetime, is_live || was_needed);
            }
            // The restore of a snapshot makes retired packs live again.
            pack.retired = pack.retired.or(Some(retired)).filter(|_| !is_live);
        }
        for (id, lifetime) in &mut catalog.roots {
            let is_snapshot = snapshots.iter().any(|it| it.number == id.checkpoint);
            let is_named = is_snapshot || id.checkpoint == manifest.number - 1;
            // The root of another branch can have the number of a later checkpoint, and must not outlive its packs.
            update(lifetime, is_named && lifetime.released.is_none());
        }
    }

    /// Removes what nothing needs from the image, and returns it.
    pub(crate) fn give_up(&self, image: &mut Image, garbage_s: u64, epoch: Epoch) -> Garbage {
        let (manifest, catalog) = (&mut image.manifest, &mut image.catalog);
        let elapsed_s = catalog.clock.elapsed_s;
        let recovery_term = catalog.history.map_or(0, |it| it.recovery_term);
        let unlisted_since_s = catalog.unlisted_since_s.min(elapsed_s);
        let has_waited = elapsed_s - unlisted_since_s >= BACKUP_WAIT_S;
        let (waits_for_backups, last_listed) = (Cell::new(false), catalog.began);
        let fate = |it: &Lifetime| {
            let fate = it.fate(elapsed_s, garbage_s, &self.backups, recovery_term);
            waits_for_backups.set(waits_for_backups.get() || matches!(fate, Fate::Unlisted { .. }));
            // Without any list, the backups in the last one may need whatever existed then.
            let is_after_last_list =
                !matches!(self.backups, Backups::Unknown) || it.from.position >= last_listed;
            match fate {
                Fate::Delete if !self.is_exported => Fate::Delete,
                Fate::Unlisted { is_overdue: true }
                    if has_waited && is_after_last_list && !self.is_exported =>
                {
                    Fate::Delete
                }
                Fate::Delete | Fate::Unlisted { .. } | Fate::Wait => Fate::Wait,
                Fate::Keep => Fate::Keep,
            }
        };
        let mut waiting_bytes = 0_u64;
        let packs = manifest.packs.extract_if(.., |number, pack| {
            if pack.retired.is_none() || manifest.snapshots.iter().any(|it| it.needs(pack)) {
                return false;
            }
            let fate = match pack.place {
                Place::Cluster => Fate::Delete,
                Place::Bucket => fate(&catalog.packs[number]),
            };
            if fate == Fate::Wait && !pack.is_orphan() {
                let bytes = if pack.epoch == epoch {
                    pack.bytes
                } else {
                    u64::MAX
                };
                waiting_bytes = waiting_bytes.saturating_add(bytes);
            }
            fate == Fate::Delete
        });
        let packs = packs.map(|(_, pack)| pack).collect();
        catalog
            .packs
            .retain(|number, _| manifest.packs.contains_key(number));
        let roots = catalog
            .roots
            .extract_if(.., |_, it| fate(it) == Fate::Delete);
        let roots = roots.map(|(id, _)| id).collect();
        let waits_for_backups = waits_for_backups.get();
        catalog.unlisted_since_s = match waits_for_backups {
            true => unlisted_since_s,
            false => u64::MAX,
        };
        Garbage {
            packs,
            roots,
            waiting_bytes,
            waits_for_backups,
        }
    }
}

fn add_new_packs(image: &mut Image) {
    let lifetime = Lifetime::since(image.catalog.began);
    for (number, pack) in &image.manifest.packs {
        if pack.place == Place::Bucket {
            image.catalog.packs.entry(*number).or_insert(lifetime);
        }
    }
}

/// Holds what the committed checkpoint needs. Writes that the cluster has lost build on those objects.
fn hold_needed(catalog: &mut Catalog) {
    let all = catalog.packs.values_mut().chain(catalog.roots.values_mut());
    for lifetime in all.filter(|it| it.released.is_none()) {
        lifetime.held_until_s = catalog.clock.elapsed_s.saturating_add(HOLD_S);
    }
}

/// Holds every object. The cluster may have had other data until now, so its backups can need released objects too.
fn hold_all(catalog: &mut Catalog) {
    let all = catalog.packs.values_mut().chain(catalog.roots.values_mut());
    all.for_each(|it| it.released = None);
    hold_needed(catalog);
}

/// Adds the bucket's unknown objects to the image, and holds them. Returns whether a root among them has writes about
/// which the owner has not decided.
///
/// Call it before the checkpoint's uploads. The listing is then older than the commit of the manifest, so it has no
/// objects of a later copy.
pub(crate) fn adopt_orphans(
    image: &mut Image,
    volume: VolumeId,
    own: Ancestry,
    ports: &Ports,
) -> Result<bool, Error> {
    let (manifest, catalog) = (&mut image.manifest, &mut image.catalog);
    let (mut roots, mut packs) = (
        ports.bucket.roots(Some(volume))?,
        ports.bucket.list(volume)?,
    );
    roots
        .retain(|id| id.volume == volume && !id.is_unnumbered() && !catalog.roots.contains_key(id));
    let known = BTreeSet::from_iter(manifest.packs.values().map(|it| it.id));
    packs.retain(|id, _| id.volume == volume && !known.contains(id));
    // Rivals are adopted first, because one that stays unknown renews the hold at each listing.
    let is_rival = |id: &RootId| !own.covers(id.version) && !own.has_forgotten(id.version);
    let (mut roots, others): (Vec<_>, Vec<_>) = roots.into_iter().partition(is_rival);
    let has_rival = !roots.is_empty();
    roots.truncate(RIVALS_MAX.saturating_sub(catalog.roots.len()));
    roots.extend(
        others
            .into_iter()
            .take(ROOTS_MAX.saturating_sub(catalog.roots.len())),
    );
    if has_rival {
        hold_all(catalog);
    }
    // A listing can omit objects, so any earlier backup may need an orphan.
    let lifetime = Lifetime {
        held_until_s: catalog.clock.elapsed_s.saturating_add(HOLD_S),
        ..Lifetime::default()
    };
    let orphans = manifest.packs.values().filter(|it| it.is_orphan()).count();
    let pack_room = ORPHANS_MAX.saturating_sub(orphans);
    catalog
        .roots
        .extend(roots.into_iter().map(|id| (id, lifetime)));
    for (id, bytes) in packs.into_iter().take(pack_room) {
        manifest
            .packs
            .insert(manifest.next_pack, Pack::orphan(id, bytes));
        catalog.packs.insert(manifest.next_pack, lifetime);
        manifest.next_pack += 1;
    }
    Ok(has_rival)
}
