//! A volume's objects outside the cluster. They are encrypted, but nothing shows that they are the newest, so only the
//! owner can approve their use.

use crate::cipher;
use crate::error::Error;
use crate::id::{RootId, VolumeId};
use crate::image::{Published, Root, encode};
use crate::metadata::Metadata;
use crate::note::{Head, Note, State};
use crate::objects::{Objects, record_name};
use crate::ports::{Keys, Store};
use crate::record::{Body, Record, Summary, Trailer};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const PREFIX: &[u8] = b"synod saved directory 1\n";
/// A name and an authentication tag.
const OBJECT_BYTES_MIN: usize = 32;
/// How often a listed root is requested before it counts as unreadable.
const READS_MAX: usize = 3;

#[derive(Clone, Serialize, Deserialize)]
pub struct Saved {
    pub note: Note,
    /// The volume's encrypted objects, by name. Empty on a standby, which saves only the newest note that it has read.
    objects: Vec<(Bytes, Bytes)>,
}

impl Saved {
    pub(crate) fn new(note: Note, objects: &Objects) -> Self {
        let objects = objects.iter().map(|(a, b)| (a.clone(), b.clone()));
        Self {
            note,
            objects: objects.collect(),
        }
    }

    /// Encrypts the root of a checkpoint for the bucket, as a chain of one record.
    pub(crate) fn of_checkpoint(
        volume: VolumeId,
        checkpoint: u64,
        root: Root,
        metadata: Metadata,
        keys: &dyn Keys,
    ) -> Result<Published, Error> {
        let trailer = Trailer {
            checkpoint,
            metadata: Some(metadata),
            ..Trailer::default()
        };
        let body = Body {
            ops_before: root.ops,
            ops: Vec::new(),
            root: Some(root),
            trailer,
        };
        let record = body.encrypt(&[0; 32], keys)?;
        let head = Head {
            first: 0,
            next: 1,
            hash: cipher::hash(&record),
        };
        let saved = Self {
            note: Note {
                volume,
                head,
                ..Note::default()
            },
            objects: vec![(record_name(0, &head.hash), record)],
        };
        Ok(saved.to_root(&saved.summary(keys)?.ok_or(Error::Unreadable)?))
    }

    /// Authenticates the records. `None` if they are damaged, or if this application has no key for them.
    pub(crate) fn summary(&self, keys: &dyn Keys) -> Result<Option<Summary>, Error> {
        let chain = Record::chain(self.note.head, &self.objects()).unwrap_or_default();
        for record in &chain {
            if !keys.has_secret(record.epoch)? {
                return Ok(None);
            }
        }
        match Summary::of(self.note.volume, &chain, keys) {
            Ok(summary) => Ok((!summary.root.packs.is_empty()).then_some(summary)),
            Err(Error::Unreadable) => Ok(None),
            Err(why) => Err(why),
        }
    }

    pub(crate) fn root_id(&self, summary: &Summary) -> RootId {
        RootId {
            volume: self.note.volume,
            version: summary.ancestry().version(),
            checkpoint: summary.checkpoint,
            digest: self.digest(),
        }
    }

    /// Encodes the data for the bucket. It leaves out other records and most of the note, which the name does not cover.
    pub(crate) fn to_root(&self, summary: &Summary) -> Published {
        let chain = Record::chain(self.note.head, &self.objects()).expect("it has a summary");
        let packs = self
            .objects
            .iter()
            .filter(|(name, _)| name.starts_with(b"p"));
        let objects = packs
            .cloned()
            .chain(chain.into_iter().map(|it| (it.name, it.bytes)));
        let root = Self {
            note: self.plain_note(),
            objects: objects.collect(),
        };
        Published {
            id: self.root_id(summary),
            bytes: root.encode().into(),
        }
    }

    fn plain_note(&self) -> Note {
        Note {
            volume: self.note.volume,
            state: State::Ready,
            head: self.note.head,
            ..Note::default()
        }
    }

    /// Downloads a root. `None` unless it is authentic, and is what its name says.
    pub(crate) fn read_root(id: RootId, store: Store) -> Result<Option<(Self, Summary)>, Error> {
        for _ in 0..READS_MAX {
            if let Some(mut saved) = store.bucket.read_root(id)?.and_then(|it| Self::decode(&it))
                && let Some(summary) = saved.summary(store.keys)?
                && [
                    saved.root_id(&summary),
                    RootId::unnumbered(saved.note.volume),
                ]
                .contains(&id)
            {
                saved.note = saved.plain_note();
                return Ok(Some((saved, summary)));
            }
        }
        Ok(None)
    }

    pub fn has_data(&self) -> bool {
        !self.objects.is_empty()
    }

    pub fn encode(&self) -> Vec<u8> {
        [PREFIX, &encode(self)].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.strip_prefix(PREFIX)?;
        // Nothing is authenticated yet, and empty objects would take many times their size in memory.
        let (_, count): (Note, usize) = postcard::from_bytes(bytes).ok()?;
        if count > bytes.len() / OBJECT_BYTES_MIN {
            return None;
        }
        let saved: Self = postcard::from_bytes(bytes).ok()?;
        let Head { first, next, .. } = saved.note.head;
        (first <= next && (first < next || !saved.has_data())).then_some(saved)
    }

    /// What an approval names. The note is from the host, and its head authenticates all the rest.
    pub fn digest(&self) -> [u8; 32] {
        self.note.digest()
    }

    pub(crate) fn objects(&self) -> Objects {
        let mut objects = Objects::default();
        for (name, value) in &self.objects {
            objects.insert(name.clone(), value.clone());
        }
        objects
    }
}
