//! The true ancestry of the files, and which version some stored data holds.
//!
//! Each operation makes a version, and stores that version's number in the volume. So the oracle needs none of the
//! engine's own ancestry. It reads each state once, compares its files with the model, and notes its packs.

use crate::disks::View;
use crate::files::{Files, version_of};
use crate::platform::Shared;
use crate::readonly::Archive;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use synod_volume::*;

/// The files of a cluster, a root, a saved copy or a snapshot.
pub(crate) struct Data {
    pub digest: [u8; 32],
    pub volume: VolumeId,
    pub checkpoint: u64,
    pub version: usize,
    pub packs: BTreeSet<PackId>,
    pub snapshots: Vec<Rc<Data>>,
}

impl Data {
    pub(crate) fn is_whole(&self, has: impl Fn(ObjectId) -> bool) -> bool {
        self.packs.iter().all(|it| has(ObjectId::Pack(*it)))
    }

    pub(crate) fn is_whole_with_snapshots(&self, has: impl Fn(ObjectId) -> bool) -> bool {
        self.is_whole(&has) && self.snapshots.iter().all(|it| it.is_whole(&has))
    }
}

pub(crate) struct Versions {
    platform: Shared,
    settings: Settings,
    keys: Arc<dyn Keys>,
    /// Each with its parent.
    pub all: Vec<(usize, Files)>,
    opened: BTreeMap<(VolumeId, [u8; 32]), Rc<Data>>,
}

impl Versions {
    pub(crate) fn new(platform: &Shared, settings: Settings, first: Files) -> Self {
        Self {
            platform: platform.clone(),
            settings,
            keys: platform.ports(0).keys,
            all: vec![(0, first)],
            opened: BTreeMap::new(),
        }
    }

    /// Whether a version has all writes of the other.
    pub(crate) fn contains(&self, mut version: usize, other: usize) -> bool {
        while version > other {
            version = self.all[version].0;
        }
        version == other
    }

    pub(crate) fn of_root(&mut self, id: RootId) -> Option<Rc<Data>> {
        self.opened
            .get(&(id.volume, id.digest))
            .cloned()
            .or_else(|| {
                let saved = Saved::decode(&self.platform.get().archive[&ObjectId::Root(id)]);
                self.of_saved(&saved.unwrap())
            })
    }

    pub(crate) fn of_saved(&mut self, saved: &Saved) -> Option<Rc<Data>> {
        let known = self
            .opened
            .get(&(saved.note.volume, saved.digest()))
            .cloned();
        saved
            .has_data()
            .then(|| known.or_else(|| self.of_cluster(&Arc::new(View::of(saved)))))?
    }

    /// Returns `None` if there are no files, or if they need something that was never stored.
    pub(crate) fn of_cluster(&mut self, view: &Arc<View>) -> Option<Rc<Data>> {
        let note = Some(view.note()).filter(|it| it.head.next > 0)?;
        if let Some(data) = self.opened.get(&(note.volume, note.digest())) {
            return Some(data.clone());
        }
        let archive = Arc::new(Archive::new(&self.platform, None));
        let ports = Ports {
            cluster: view.clone(),
            bucket: archive.clone(),
            keys: self.keys.clone(),
        };
        let mut follower = Follower::new(ports, Rules::default(), self.settings, None);
        let volume = RefCell::new(follower.load(&view.read().unwrap()).ok()?);
        let mut data = self.read(note.digest(), &volume.borrow(), &archive)?;
        // Guard also counts a pack as missing if later writes have replaced all of its blocks.
        data.packs
            .extend(upkeep::newest_packs(&volume).into_iter().map(|(id, _)| id));
        let mut volume = volume.into_inner();
        for snapshot in volume.snapshots().to_vec() {
            match self.of_snapshot(&mut volume, &snapshot, &archive) {
                Some(snapshot) => data.snapshots.push(snapshot),
                // A snapshot of the damaged files stays after they have been replaced with whole ones.
                None if self.any_was_left_behind(&archive.take_fetched()) => {}
                None => return None,
            }
        }
        Some(self.remember(data))
    }

    /// Whether one of these packs never reached its folder, because damaged files were copied there from another.
    fn any_was_left_behind(&self, packs: &BTreeSet<PackId>) -> bool {
        let platform = self.platform.get();
        let was_stored = |id| platform.archive.contains_key(&ObjectId::Pack(id));
        packs.iter().filter(|it| !was_stored(**it)).any(|pack| {
            let mut folders = platform.owners.keys().copied();
            folders.any(|volume| was_stored(PackId { volume, ..*pack }))
        })
    }

    fn of_snapshot(
        &mut self,
        volume: &mut Volume,
        snapshot: &Snapshot,
        archive: &Archive,
    ) -> Option<Rc<Data>> {
        // Packs in the cluster are not in `Data::packs`, so only another read shows that they are still there.
        if let Some(data) = self
            .opened
            .get(&(volume.id(), snapshot.digest()))
            .filter(|_| self.settings.has_bucket)
        {
            return Some(data.clone());
        }
        volume.show_snapshot(snapshot.number, archive).ok()?;
        let data = self.read(snapshot.digest(), volume, archive)?;
        Some(self.remember(Data {
            checkpoint: snapshot.number,
            ..data
        }))
    }

    fn read(&self, digest: [u8; 32], volume: &Volume, archive: &Archive) -> Option<Data> {
        let version = version_of(volume);
        assert!(
            self.all[version].1.are_in(volume, archive).ok()?,
            "wrong data"
        );
        Some(Data {
            digest,
            volume: volume.id(),
            checkpoint: volume.checkpoint_number(),
            version,
            packs: archive.take_fetched(),
            snapshots: Vec::new(),
        })
    }

    fn remember(&mut self, data: Data) -> Rc<Data> {
        let data = Rc::new(data);
        let old = self.opened.insert((data.volume, data.digest), data.clone());
        assert!(
            old.is_none_or(|it| it.version == data.version),
            "a snapshot has changed"
        );
        data
    }
}
