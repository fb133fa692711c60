//! A volume's objects outside the cluster. They are encrypted, but nothing shows that they are the newest, so only the
//! owner can approve their use.

use crate::cipher;
use crate::error::Error;
use crate::image::encode;
use crate::note::{Head, Note, State};
use crate::objects::{Objects, record_name};
use crate::pack::Place;
use crate::ports::Keys;
use crate::record::Body;
use crate::volume::Access;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const PREFIX: &[u8] = b"synod saved directory 1\n";

#[derive(Clone, Serialize, Deserialize)]
pub struct Saved {
    pub note: Note,
    /// A standby saves none, only what it has seen.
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

    /// The newest checkpoint alone, for the loss of the whole cluster. `None` unless all of it is in the bucket.
    pub fn of_checkpoint(volume: &impl Access, keys: &dyn Keys) -> Result<Option<Self>, Error> {
        let (id, number, root) = volume.with(|volume| {
            let image = volume.image();
            let is_in_bucket = image.packs().all(|it| it.place == Place::Bucket);
            let root = (is_in_bucket && image.manifest.number > 0).then(|| image.root.clone());
            (volume.id(), volume.head().next, root)
        });
        let Some(root) = root else {
            return Ok(None);
        };
        let body = Body {
            ops_before: root.ops,
            ops: Vec::new(),
            root: Some(root),
        };
        let record = body.encrypt(&[0; 32], keys)?;
        let head = Head {
            first: number,
            next: number + 1,
            hash: cipher::hash(&record),
        };
        let note = Note {
            volume: id,
            state: State::Ready,
            head,
            ..Note::default()
        };
        let objects = vec![(record_name(number, &head.hash), record)];
        Ok(Some(Self { note, objects }))
    }

    pub fn has_data(&self) -> bool {
        !self.objects.is_empty()
    }

    pub fn encode(&self) -> Vec<u8> {
        [PREFIX, &encode(self)].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let saved: Self = postcard::from_bytes(bytes.strip_prefix(PREFIX)?).ok()?;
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
