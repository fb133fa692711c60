//! A pack is a sequence of chunks. Each is encrypted with the pack's own random key, and with its offset as the nonce.
//! The key is in the manifest, so a key rotation has to encrypt only that again.

use crate::cipher;
use crate::error::Error;
use crate::id::{PackId, VolumeId};
use crate::item::{BLOCK_BYTES, Pointer};
use crate::ports::{Bucket, Epoch, Extent, Ports, random};
use crate::settings::Settings;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The size of a whole block in a pack.
pub const CHUNK_BYTES: u64 = BLOCK_BYTES + cipher::TAG_BYTES as u64;
/// An extent spans unneeded chunks up to this size, which cost less than another request.
const GAP_BYTES_MAX: u64 = 2 * CHUNK_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Place {
    Cluster,
    Bucket,
}

impl Place {
    pub(crate) fn of(settings: &Settings) -> Self {
        match settings.has_bucket {
            true => Self::Bucket,
            false => Self::Cluster,
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Pack {
    pub id: PackId,
    pub place: Place,
    pub key: [u8; 32],
    /// A leaked secret of this epoch reveals the key.
    pub epoch: Epoch,
    pub bytes: u64,
    pub hash: [u8; 32],
    /// The first checkpoint that needs it.
    pub first_use: u64,
    pub retired: Option<Retired>,
}

impl Pack {
    /// A pack that was found in the bucket, and that no checkpoint of this manifest needs.
    pub(crate) fn orphan(id: PackId, bytes: u64) -> Self {
        Self {
            id,
            place: Place::Bucket,
            key: [0; 32],
            epoch: Epoch::default(),
            bytes,
            hash: [0; 32],
            first_use: 0,
            retired: Some(Retired::at(0)),
        }
    }

    pub(crate) fn is_orphan(&self) -> bool {
        self.first_use == 0
    }
}

/// Since when the newest checkpoint has not needed a pack.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Retired {
    /// The first checkpoint that does not need it.
    pub checkpoint: u64,
    /// Only release 0.4.0 uses it.
    pub time_s: Option<u64>,
}

impl Retired {
    pub(crate) fn at(checkpoint: u64) -> Self {
        Self {
            checkpoint,
            time_s: None,
        }
    }
}

/// All that is needed to read a chunk.
#[derive(Clone)]
pub(crate) struct Chunk {
    id: PackId,
    key: [u8; 32],
    pack_bytes: u64,
    pointer: Pointer,
    /// The whole pack, if it is in the cluster, and therefore in memory too.
    resident: Option<Bytes>,
}

impl Chunk {
    pub(crate) fn new(pack: &Pack, pointer: Pointer, resident: Option<Bytes>) -> Self {
        Self {
            id: pack.id,
            key: pack.key,
            pack_bytes: pack.bytes,
            pointer,
            resident,
        }
    }

    pub(crate) fn read_cached(&self, bucket: &dyn Bucket) -> Option<Vec<u8>> {
        let range = self.pointer.range();
        match &self.resident {
            Some(pack) => self.open(pack.get(range.start as usize..range.end as usize)?),
            None => self.open(&bucket.cached(self.id, range)?),
        }
    }

    pub(crate) fn read(&self, bucket: &dyn Bucket) -> Result<Vec<u8>, Error> {
        let mut text = self.read_cached(bucket);
        if text.is_none() && self.resident.is_none() {
            let fetched = bucket.fetch(self.id, self.pack_bytes, self.pointer.range())?;
            text = fetched.and_then(|it| self.open(&it));
        }
        text.ok_or(Error::Damaged(self.id))
    }

    fn open(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let is_intact = cipher::hash(bytes) == self.pointer.hash;
        is_intact.then(|| cipher::decrypt(&self.key, self.pointer.offset, bytes))?
    }
}

/// Returns the ranges of the bucket that hold these chunks, in the order of their first chunks.
pub(crate) fn extents<'a>(chunks: impl Iterator<Item = &'a Chunk>) -> Vec<Extent> {
    let mut extents = Vec::<Extent>::new();
    // The index of each pack's newest extent. A checkpoint stores the blocks of a file in their order.
    let mut newest = BTreeMap::<PackId, usize>::new();
    for chunk in chunks.filter(|it| it.resident.is_none()) {
        let range = chunk.pointer.range();
        let continued = newest.get(&chunk.id).copied().filter(|index| {
            let open = &extents[*index].range;
            (open.end..=open.end + GAP_BYTES_MAX).contains(&range.start)
                && range.end - open.start <= Extent::BYTES_MAX
        });
        if let Some(index) = continued {
            extents[index].range.end = range.end;
        } else {
            newest.insert(chunk.id, extents.len());
            extents.push(Extent {
                pack: chunk.id,
                pack_bytes: chunk.pack_bytes,
                range,
            });
        }
    }
    extents
}

/// The packs that one checkpoint writes.
pub(crate) struct Packer<'a> {
    pub ports: &'a Ports,
    pub settings: Settings,
    pub volume: VolumeId,
    pub checkpoint: u64,
    pub now_s: u64,
    pub next_number: u64,
    pub open: Option<Open>,
    pub written: Vec<(u64, Pack)>,
    /// The packs that commits have to put into the cluster.
    pub resident: Vec<(PackId, Bytes)>,
}

pub(crate) struct Open {
    key: [u8; 32],
    buffer: Vec<u8>,
}

/// The capacity of a pack's buffer, of which only the used pages take memory.
///
/// glibc returns a freed buffer to the system only if it has over 32 MiB. It would keep a smaller one in the arena of
/// each thread that has ever built a pack.
fn capacity_bytes(pack_bytes: u64) -> usize {
    let needed = (pack_bytes + CHUNK_BYTES) as usize;
    if needed > 4 << 20 {
        needed.max(33 << 20)
    } else {
        needed
    }
}

impl Packer<'_> {
    /// Returns a packer for the single pack that is `index` places after this packer's next one.
    pub(crate) fn fork(&self, index: usize) -> Self {
        assert!(self.open.is_none());
        Self {
            next_number: self.next_number + index as u64,
            open: None,
            written: Vec::new(),
            resident: Vec::new(),
            ..*self
        }
    }

    /// Takes the pack of a fork, if it has written one. Forks must be joined in their order.
    pub(crate) fn join(&mut self, fork: Self) {
        assert!(fork.open.is_none(), "a pack has not been stored");
        assert!(
            fork.written.iter().all(|it| it.0 == self.next_number),
            "two packs have the same number"
        );
        self.written.extend(fork.written);
        self.resident.extend(fork.resident);
        self.next_number += 1;
    }

    pub(crate) fn add(&mut self, text: &[u8]) -> Result<Pointer, Error> {
        let Open { key, buffer } = self.open.get_or_insert_with(|| Open {
            key: self.ports.keys.random(),
            buffer: Vec::with_capacity(capacity_bytes(self.settings.pack_bytes)),
        });
        let start = buffer.len();
        buffer.extend_from_slice(text);
        cipher::encrypt(key, start as u32, buffer, start);
        let pointer = Pointer {
            pack: self.next_number,
            offset: start as u32,
            len: (buffer.len() - start) as u32,
            hash: cipher::hash(&buffer[start..]),
        };
        if buffer.len() as u64 >= self.settings.pack_bytes {
            self.close()?;
        }
        Ok(pointer)
    }

    /// Adds a text of any length.
    pub(crate) fn add_parts(&mut self, text: &[u8]) -> Result<Vec<Pointer>, Error> {
        let parts = text.chunks(self.settings.pack_bytes as usize);
        parts.map(|part| self.add(part)).collect()
    }

    /// Stores the open pack, so that the next chunk begins a new one.
    pub(crate) fn close(&mut self) -> Result<(), Error> {
        let Some(Open { key, mut buffer }) = self.open.take() else {
            return Ok(());
        };
        let pack = Pack {
            id: PackId {
                volume: self.volume,
                created_s: self.now_s,
                random: random(&*self.ports.keys),
            },
            place: Place::of(&self.settings),
            key,
            epoch: self.ports.keys.epoch(),
            bytes: buffer.len() as u64,
            hash: cipher::hash(&buffer),
            first_use: self.checkpoint,
            retired: None,
        };
        match pack.place {
            Place::Bucket => self.ports.bucket.store(pack.id, buffer.into())?,
            Place::Cluster => {
                buffer.shrink_to_fit();
                self.resident.push((pack.id, buffer.into()));
            }
        }
        self.written.push((self.next_number, pack));
        self.next_number += 1;
        Ok(())
    }
}
