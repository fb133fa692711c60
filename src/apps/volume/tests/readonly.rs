//! Ports without faults that only read. The oracle looks at stored data through them.

use crate::disks::View;
use crate::platform::Shared;
use crate::process::slice;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use synod_volume::*;

impl View {
    /// Presents a root or a saved copy as the state of a cluster.
    pub(crate) fn of(saved: &Saved) -> Self {
        let bytes = postcard::to_stdvec(saved).unwrap();
        let (note, objects): (Note, _) = postcard::from_bytes(&bytes).unwrap();
        let entry = Entry {
            value: 0,
            digest: [0; 32],
            note: postcard::to_extend(&note, b"directory/2 ".to_vec()).unwrap(),
            written: History::default(),
            is_authentic: true,
        };
        Self {
            counter: Some(entry),
            objects,
            history: History::default(),
        }
    }
}

impl Cluster for View {
    fn read(&self) -> Result<Reading, Error> {
        Ok(Reading {
            counter: self.counter.clone(),
            history: self.history,
            index: 0,
            time_s: 0,
        })
    }

    fn write(&self, _: &Write) -> Result<Answer, Error> {
        panic!("a reader writes to the cluster")
    }

    fn anchor(&self, _: u64, _: History) -> Result<(), Error> {
        Ok(())
    }

    fn has_anchors(&self) -> Result<bool, Error> {
        Ok(false)
    }

    fn backups(&self) -> Result<Backups, Error> {
        Ok(Backups::Unknown)
    }

    fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error> {
        Ok(self
            .objects
            .iter()
            .map(|(name, value)| (name.clone(), value.len() as u64))
            .collect())
    }

    fn get(&self, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let get = |name: &Bytes| Some((name.clone(), self.objects.get(name)?.clone()));
        Ok(names.iter().filter_map(get).collect())
    }

    fn nodes(&self) -> usize {
        1
    }

    fn next_node(&self) {}
}

/// A bucket with some or all of the objects that were ever stored.
pub(crate) struct Archive {
    platform: Shared,
    only: Option<BTreeSet<ObjectId>>,
    fetched: Mutex<BTreeSet<PackId>>,
}

impl Archive {
    pub(crate) fn new(platform: &Shared, only: Option<BTreeSet<ObjectId>>) -> Self {
        Self {
            platform: platform.clone(),
            only,
            fetched: Mutex::default(),
        }
    }

    /// Returns the packs that have been read since the last call.
    pub(crate) fn take_fetched(&self) -> BTreeSet<PackId> {
        std::mem::take(&mut self.fetched.lock().unwrap())
    }

    fn has(&self, id: ObjectId) -> bool {
        self.only.as_ref().is_none_or(|it| it.contains(&id))
    }

    fn object(&self, id: ObjectId) -> Option<Bytes> {
        self.platform
            .get()
            .archive
            .get(&id)
            .filter(|_| self.has(id))
            .cloned()
    }
}

impl Bucket for Archive {
    fn cached(&self, _: PackId, _: Range<u64>) -> Option<Bytes> {
        None
    }

    fn fetch(&self, id: PackId, _: u64, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        self.fetched.lock().unwrap().insert(id);
        Ok(slice(self.object(ObjectId::Pack(id)).as_ref(), range))
    }

    fn prefetch(&self, _: &[(PackId, u64)]) {}

    fn download(&self, id: PackId, _: u64) -> Result<Option<Bytes>, Error> {
        Ok(self.object(ObjectId::Pack(id)))
    }

    fn store(&self, _: PackId, _: Bytes) -> Result<(), Error> {
        panic!("a reader stores a pack")
    }

    fn list(&self, volume: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        let listed = |(id, bytes): (&ObjectId, &Bytes)| match *id {
            ObjectId::Pack(pack) if pack.volume == volume && self.has(*id) => {
                Some((pack, bytes.len() as u64))
            }
            _ => None,
        };
        Ok(self
            .platform
            .get()
            .archive
            .iter()
            .filter_map(listed)
            .collect())
    }

    fn roots(&self, volume: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error> {
        let listed = |id: &ObjectId| match *id {
            ObjectId::Root(root) if volume.is_none_or(|it| it == root.volume) && self.has(*id) => {
                Some(root)
            }
            _ => None,
        };
        Ok(self
            .platform
            .get()
            .archive
            .keys()
            .filter_map(listed)
            .collect())
    }

    fn read_root(&self, id: RootId) -> Result<Option<Bytes>, Error> {
        Ok(self.object(ObjectId::Root(id)))
    }

    fn store_root(&self, _: RootId, _: Bytes) -> Result<(), Error> {
        panic!("a reader stores a root")
    }

    fn delete(&self, _: ObjectId) -> Result<bool, Error> {
        panic!("a reader deletes an object")
    }
}
