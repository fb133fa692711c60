//! The objects that an application stores beside its named counters, and what they are charged.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use synod_index::Index;
use synod_proof::volume::{NAME_LEN_MAX, Summary, VALUES_BYTES_MAX, VOLUME_BYTES_MAX};

/// What an object costs beside its name and its value.
pub(crate) const OBJECT_OVERHEAD_BYTES: u64 = 128;

/// The objects of one counter. A clone is cheap, and later commands do not change it.
#[derive(Clone, Default)]
pub struct Volume {
    objects: Index<Bytes, Bytes>,
    stored_bytes: u64,
    pub(crate) header: VolumeHeader,
}

/// What the last commit has set.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeHeader {
    pub reserved_bytes: u64,
    pub is_full: bool,
    pub summary: Option<Summary>,
}

fn cost_bytes(name: &[u8], value: &[u8]) -> u64 {
    OBJECT_OVERHEAD_BYTES + (name.len() + value.len()) as u64
}

impl Volume {
    /// The value of an object.
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.objects.get(name)
    }

    /// The objects whose names follow this one, in order.
    pub fn after(&self, name: &[u8]) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.objects.seek(|it| it[..] <= *name)
    }

    /// What the application has published.
    pub fn summary(&self) -> Option<&Summary> {
        self.header.summary.as_ref()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    pub(crate) fn charged_bytes(&self) -> u64 {
        self.stored_bytes.max(self.header.reserved_bytes)
    }

    pub(crate) fn put(&mut self, name: Bytes, value: Bytes) {
        self.stored_bytes += cost_bytes(&name, &value);
        if let Some(old) = self.objects.insert(name.clone(), value) {
            self.stored_bytes -= cost_bytes(&name, &old);
        }
    }

    pub(crate) fn delete(&mut self, range: &Range<Bytes>) {
        let from_start = self.objects.seek(|it| *it < range.start);
        let names = from_start.map(|(name, _)| name.clone());
        for name in Vec::from_iter(names.take_while(|it| *it < range.end)) {
            let value = self.objects.remove(&name).expect("it was just listed");
            self.stored_bytes -= cost_bytes(&name, &value);
        }
    }
}

/// The volumes of one application, by the names of their counters. It omits those that equal a new one.
#[derive(Clone, Default)]
pub(crate) struct Volumes {
    by_name: Index<String, Volume>,
    charged_bytes: u64,
}

impl Volumes {
    pub(crate) fn get(&self, name: &str) -> Option<&Volume> {
        self.by_name.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Volume)> {
        self.by_name.iter()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(crate) fn charged_bytes(&self) -> u64 {
        self.charged_bytes
    }

    /// The number of volumes and objects.
    pub(crate) fn item_count(&self) -> usize {
        self.iter().map(|(_, it)| 1 + it.objects.len()).sum()
    }

    pub(crate) fn set(&mut self, name: String, volume: Volume) {
        self.charged_bytes += volume.charged_bytes();
        let old = match volume.stored_bytes == 0 && volume.header == VolumeHeader::default() {
            true => self.by_name.remove(&name),
            false => self.by_name.insert(name, volume),
        };
        self.charged_bytes -= old.map_or(0, |it| it.charged_bytes());
    }
}

/// Rebuilds the volumes from a snapshot, in which each is followed by its objects.
#[derive(Default)]
pub(crate) struct VolumeLoader {
    finished: Volumes,
    current: Option<(String, Volume)>,
}

impl VolumeLoader {
    pub(crate) fn begin(&mut self, name: String, header: VolumeHeader) -> Result<(), &'static str> {
        if header.reserved_bytes > VOLUME_BYTES_MAX {
            return Err("a volume's reservation is too large");
        }
        let next = Volume {
            header,
            ..Volume::default()
        };
        if let Some((name, volume)) = self.current.replace((name, next)) {
            self.finished.set(name, volume);
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, name: Bytes, value: Bytes) -> Result<(), &'static str> {
        let (_, volume) = self.current.as_mut().ok_or("an object has no volume")?;
        if !(1..=NAME_LEN_MAX).contains(&name.len()) || value.len() > VALUES_BYTES_MAX {
            return Err("an object exceeds the limits");
        }
        volume.put(name, value);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Volumes {
        if let Some((name, volume)) = self.current {
            self.finished.set(name, volume);
        }
        self.finished
    }
}
