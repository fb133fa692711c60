//! The objects that the cluster should have for a volume: its records, and its packs if there is no bucket. A copy
//! keeps all of them, so that it can repair them, or store them again after a rollback.

use crate::id::PackId;
use crate::item::Pointer;
use crate::pack::{Chunk, Pack, Place};
use crate::ports::ObjectChanges;
use bytes::Bytes;
use std::ops::Range;
use synod_index::Index;

/// What the cluster charges for an object beside its value: at most 128 bytes, and the name.
pub(crate) const OBJECT_OVERHEAD_BYTES: u64 = 192;
/// The puts of one request, unless a single object is larger.
pub(crate) const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// Deletes, and also puts, in one request.
pub(crate) const REQUEST_OBJECTS_MAX: usize = 512;

/// Two copies can write the same number, but never the same hash.
pub(crate) fn record_name(number: u64, hash: &[u8; 32]) -> Bytes {
    [b"r", &number.to_be_bytes()[..], &hash[..16]]
        .concat()
        .into()
}

pub(crate) fn records_below(number: u64) -> Range<Bytes> {
    Bytes::from_static(b"r")..[b"r", &number.to_be_bytes()[..]].concat().into()
}

pub(crate) fn records_from(number: u64) -> Range<Bytes> {
    records_below(number).end..Bytes::from_static(b"s")
}

pub(crate) fn pack_name(id: PackId) -> Bytes {
    [b"p", &id.random[..]].concat().into()
}

pub(crate) fn only(name: Bytes) -> Range<Bytes> {
    let end = [&name[..], &[0]].concat().into();
    name..end
}

pub(crate) fn everything() -> Range<Bytes> {
    Bytes::from_static(&[0])..Bytes::from_static(&[0xff])
}

pub(crate) fn cost_bytes(value: &[u8]) -> u64 {
    value.len() as u64 + OBJECT_OVERHEAD_BYTES
}

/// A clone is cheap.
#[derive(Clone, Default)]
pub(crate) struct Objects {
    map: Index<Bytes, Bytes>,
    record_bytes: u64,
    pack_bytes: u64,
}

impl Objects {
    pub(crate) fn get(&self, name: &Bytes) -> Option<&Bytes> {
        self.map.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.map.iter()
    }

    pub(crate) fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    pub(crate) fn pack_bytes(&self) -> u64 {
        self.pack_bytes
    }

    pub(crate) fn chunk(&self, pack: &Pack, pointer: Pointer) -> Chunk {
        let resident = match pack.place {
            Place::Cluster => Some(self.get(&pack_name(pack.id)).cloned().unwrap_or_default()),
            Place::Bucket => None,
        };
        Chunk::new(pack, pointer, resident)
    }

    pub(crate) fn insert(&mut self, name: Bytes, value: Bytes) {
        self.remove(&name);
        *self.total(&name) += cost_bytes(&value);
        self.map.insert(name, value);
    }

    pub(crate) fn remove(&mut self, name: &Bytes) {
        if let Some(value) = self.map.remove(name) {
            *self.total(name) -= cost_bytes(&value);
        }
    }

    pub(crate) fn apply(&mut self, changes: &ObjectChanges) {
        for Range { start, end } in &changes.deletes {
            let names = self.map.seek(|it| it < start).map(|(name, _)| name.clone());
            for name in Vec::from_iter(names.take_while(|it| it < end)) {
                self.remove(&name);
            }
        }
        for (name, value) in &changes.puts {
            self.insert(name.clone(), value.clone());
        }
    }

    fn total(&mut self, name: &[u8]) -> &mut u64 {
        match name.first() {
            Some(b'r') => &mut self.record_bytes,
            _ => &mut self.pack_bytes,
        }
    }
}
