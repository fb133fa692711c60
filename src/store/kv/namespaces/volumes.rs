//! Commits to volumes. The counter is in [`NamedCounters`]. Its objects are in the application's store, so that one
//! quota covers them and the keys.

use super::Namespaces;
use crate::monotonic::NamedCounters;
use crate::response::Response;
use crate::volume::Volume;
use bytes::Bytes;
use synod_log::Context;
use synod_proof::volume::{Commit, Room, Stage, VOLUME_BYTES_MAX};
use synod_proof::{CounterOutcome, CounterRequest, Operation};
use synod_wire::{Address, Hash};

impl Namespaces {
    pub(super) fn commit(
        &mut self,
        context: &mut Context,
        commit: &Commit,
        staged: &[Bytes],
        capacity_bytes: u64,
    ) -> Response {
        let name = &commit.request.name;
        let app = commit.request.app.expect("a valid commit has an app id");
        let before = self.volume(app, name);
        let available_bytes = self.available_bytes(app, &before, capacity_bytes);
        let mut room = Room {
            is_full: false,
            reserved_bytes: before.header.reserved_bytes,
            available_bytes,
        };
        let (log, counters) = context.machine::<NamedCounters>();
        let operation = counters.execute_if(log, commit.request.clone(), || {
            let is_complete = |after: &Volume| staged.iter().all(|it| after.get(it).is_some());
            match changed(&before, commit, available_bytes).filter(is_complete) {
                Some(after) => {
                    room.reserved_bytes = after.header.reserved_bytes;
                    self.store(app, name, after);
                }
                None => room.is_full = true,
            }
            !room.is_full
        });
        let id = context.record(&Operation::Counter(operation));
        Response::Volume { id, room }
    }

    /// Stores the objects if they fit, and if no other copy has written the counter.
    pub(super) fn stage(
        &mut self,
        context: &mut Context,
        app: Address,
        stage: &Stage,
        capacity_bytes: u64,
    ) {
        let (log, counters) = context.machine::<NamedCounters>();
        let read = CounterRequest::read(Some(app), &stage.volume, Hash::ZERO);
        let found = counters.execute_if(log, read, || false);
        if found.outcome != CounterOutcome::Ok
            || (found.state.value, found.state.digest) != stage.last
        {
            return;
        }
        let before = self.volume(app, &stage.volume);
        let available_bytes = self.available_bytes(app, &before, capacity_bytes);
        if let Some(after) = with_puts(&before, before.clone(), &stage.puts, available_bytes) {
            self.store(app, &stage.volume, after);
        }
    }

    /// What the volume's charge could be raised to. History that may be dropped counts as free.
    fn available_bytes(&self, app: Address, volume: &Volume, capacity_bytes: u64) -> u64 {
        if self.has_no_room_for(app) {
            return 0;
        }
        let left = |quota: u64, used: u64, history: u64| {
            let droppable = if self.keeps_history() { 0 } else { history };
            quota.saturating_sub(used - droppable - volume.charged_bytes())
        };
        let (kv, all_bytes) = (self.get(app), self.quota_bytes.min(capacity_bytes));
        left(kv.quota_bytes(), kv.used_bytes(), kv.history_bytes())
            .min(left(all_bytes, self.used_bytes, self.history_bytes))
            .min(VOLUME_BYTES_MAX)
    }

    fn store(&mut self, app: Address, name: &str, volume: Volume) {
        // Nothing was available then, so only a summary or the flag is lost.
        if self.has_no_room_for(app) {
            return;
        }
        let used_before = self.used_bytes;
        self.change(app, |kv| kv.0.volumes.set(name.to_owned(), volume));
        if self.used_bytes <= used_before {
            return;
        }
        self.change(app, |kv| {
            while kv.used_bytes() > kv.quota_bytes() && kv.can_drop_history() {
                kv.drop_history();
            }
        });
        while self.used_bytes > self.quota_bytes && self.drop_largest_history() {}
    }

    /// The objects of an application's counter. A counter that has none gives an empty volume.
    pub fn volume(&self, app: Address, name: &str) -> Volume {
        let volumes = &self.get(app).0.volumes;
        volumes.get(name).cloned().unwrap_or_default()
    }

    /// Every volume, by app id and name.
    pub fn volumes(&self) -> impl Iterator<Item = (Address, &str, &Volume)> {
        self.stores.iter().flat_map(|(app, (kv, _))| {
            let volumes = kv.0.volumes.iter();
            volumes.map(|(name, volume)| (*app, name.as_str(), volume))
        })
    }

    /// Whether the last commit to one of the application's volumes said that it is full.
    pub fn has_full_volume(&self, app: Address) -> bool {
        let mut volumes = self.get(app).0.volumes.iter();
        volumes.any(|(_, it)| it.header.is_full)
    }
}

/// The volume after a commit. `None` if the puts do not fit.
fn changed(before: &Volume, commit: &Commit, available_bytes: u64) -> Option<Volume> {
    let mut after = before.clone();
    if let Some(wanted) = commit.reserve_bytes {
        after.header.reserved_bytes = wanted.min(available_bytes.max(before.charged_bytes()));
    }
    after.header.is_full = commit.is_full;
    after.header.summary.clone_from(&commit.summary);
    for range in &commit.deletes {
        after.delete(range);
    }
    with_puts(before, after, &commit.puts, available_bytes)
}

/// Adds the puts to `after`. `None` if they do not fit.
fn with_puts(
    before: &Volume,
    mut after: Volume,
    puts: &[(Bytes, Bytes)],
    available_bytes: u64,
) -> Option<Volume> {
    for (name, value) in puts {
        after.put(name.clone(), value.clone());
    }
    let limit = available_bytes
        .max(after.header.reserved_bytes)
        .max(before.stored_bytes());
    (after.stored_bytes() <= limit).then_some(after)
}
