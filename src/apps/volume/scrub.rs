//! Looks for packs that the bucket has lost or changed, and repairs them from the cache.

use crate::cipher;
use crate::error::Error;
use crate::id::PackId;
use crate::pack::{Pack, Place};
use crate::ports::Ports;
use crate::volume::{Access, Volume};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// A round reads every pack once, and begins this long after the previous one began.
const ROUND_S: u64 = 30 * 86_400;
/// An idle volume makes a checkpoint after this many reads, which stores the scrub's progress.
const UNSAVED_READS_MAX: u32 = 60;
const RECHECK_STEPS_MAX: u32 = 64;

#[derive(Default)]
pub struct Scrub {
    lost: BTreeSet<PackId>,
    reads: u32,
    /// For how many steps each lost pack has been listed with its right size.
    altered: BTreeMap<u64, u32>,
    pub repaired: u64,
}

fn needed(volume: &mut Volume) -> BTreeMap<u64, Pack> {
    let image = volume.image();
    let packs = image.manifest.packs.iter().chain(&image.root.packs);
    let packs = packs.filter(|(_, it)| it.place == Place::Bucket && image.needs(it));
    packs.map(|(number, it)| (*number, it.clone())).collect()
}

impl Scrub {
    /// The packs that neither the bucket nor the cache has whole.
    pub fn lost(&self) -> &BTreeSet<PackId> {
        &self.lost
    }

    /// Checks the size of every pack, and during a round the contents of one. Returns whether the round is complete.
    pub fn step(&mut self, volume: &impl Access, ports: &Ports) -> Result<bool, Error> {
        let (id, packs, mut progress, accepted) = volume.with(|it| {
            it.check_root();
            (
                it.id(),
                needed(it),
                it.scrub.clone(),
                it.metadata().accepted_losses.clone(),
            )
        });
        let now_s = ports.keys.now_s();
        if progress.next >= progress.end
            && progress
                .began_s
                .is_none_or(|it| it.abs_diff(now_s) >= ROUND_S)
        {
            let end = packs.keys().last().map_or(0, |it| it + 1);
            (progress.began_s, progress.next, progress.end) = (Some(now_s), 0, end);
        }
        let next = packs
            .range(progress.next..progress.end)
            .next()
            .map(|(number, _)| *number);
        let listed = ports.bucket.list(id)?;
        let lost_before = std::mem::take(&mut progress.lost);
        let altered = std::mem::take(&mut self.altered);
        for (number, pack) in &packs {
            let is_listed = listed.get(&pack.id) == Some(&pack.bytes);
            let steps = altered.get(number).map_or(1, |it| it + 1);
            if is_listed && lost_before.contains(number) {
                self.altered.insert(*number, steps);
                // Each download costs money, so they become rarer.
                if !steps.is_power_of_two() && !steps.is_multiple_of(RECHECK_STEPS_MAX) {
                    progress.lost.insert(*number);
                    continue;
                }
            }
            let is_suspect =
                !is_listed || lost_before.contains(number) || accepted.contains(&pack.id);
            if (is_suspect || next == Some(*number)) && !self.check(pack, volume, ports)? {
                progress.lost.insert(*number);
            }
        }
        let lost = BTreeSet::from_iter(progress.lost.iter().map(|it| packs[it].id));
        progress.next = next.map_or(progress.end, |it| it + 1);
        self.reads += u32::from(next.is_some());
        let is_complete = progress.next == progress.end;
        volume.with(|volume| {
            lost.difference(&self.lost)
                .for_each(|id| volume.replace_index_in(*id));
            accepted
                .difference(&lost)
                .for_each(|id| volume.forget_loss(*id));
            volume.scrub = progress;
            if self.reads >= UNSAVED_READS_MAX || is_complete && self.reads > 0 {
                self.reads = 0;
                volume.request_checkpoint();
            }
        });
        self.lost = lost;
        Ok(is_complete)
    }

    /// Returns whether the pack is whole, has been repaired, or has been collected meanwhile.
    fn check(&mut self, pack: &Pack, volume: &impl Access, ports: &Ports) -> Result<bool, Error> {
        let is_whole = |bytes: &Bytes| cipher::hash(bytes) == pack.hash;
        if ports
            .bucket
            .download(pack.id, pack.bytes)?
            .is_some_and(|it| is_whole(&it))
            || !volume.with(|it| it.image().needed_packs().any(|it| it.id == pack.id))
        {
            return Ok(true);
        }
        let Some(bytes) = ports.bucket.cached(pack.id, 0..pack.bytes).filter(is_whole) else {
            return Ok(false);
        };
        ports.bucket.store(pack.id, bytes)?;
        self.repaired += 1;
        Ok(true)
    }
}
