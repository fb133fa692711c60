//! The stored form of a commit.
//!
//! ```text
//! version(1) hash of the previous record(32) key epoch(9) salt(32) ciphertext tag(16)
//! ```
//! The key is HKDF-SHA256 of the epoch's secret and all that precedes the ciphertext. The random salt gives each record
//! its own key, even in two clones, so the nonce is 0.
//!
//! Version 2 holds a [`Body`]. Version 3 adds a [`Trailer`], and guards of release 0.4.0 refuse it before they write.
//! The metadata's author follows the trailer, if it is known.

use crate::cipher;
use crate::error::Error;
use crate::id::VolumeId;
use crate::image::{Published, Root, encode};
use crate::item::Change;
use crate::lineage::Ancestry;
use crate::metadata::Metadata;
use crate::note::Head;
use crate::objects::{Objects, record_name};
use crate::ports::{Epoch, Keys};
use crate::upgrades::Author;
use bytes::Bytes;
use hkdf::Hkdf;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use zeroize::Zeroizing;

const VERSION: u8 = 3;
const VERSION_WITHOUT_TRAILER: u8 = 2;
const HEADER_BYTES: usize = 1 + 32 + 9 + 32;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Body {
    /// The number of operations before those in this record.
    pub ops_before: u64,
    pub ops: Vec<Vec<Change>>,
    pub root: Option<Root>,
    #[serde(skip)]
    pub trailer: Trailer,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Trailer {
    /// The writer's Unix time. It is only shown.
    pub time_s: u64,
    /// The number of the checkpoint, if the record has its root.
    pub checkpoint: u64,
    pub metadata: Option<Metadata>,
    pub published: Option<Published>,
}

/// What the records of a chain say about the volume, without any pack.
#[derive(Clone, Default)]
pub(crate) struct Summary {
    pub ops: u64,
    pub time_s: u64,
    /// 0 if release 0.4.0 wrote the root.
    pub checkpoint: u64,
    pub root: Root,
    pub published: Option<Published>,
    pub metadata: Metadata,
}

impl Summary {
    /// Decrypts the records back to the newest root.
    pub(crate) fn of(volume: VolumeId, chain: &[Record], keys: &dyn Keys) -> Result<Self, Error> {
        let (mut summary, mut metadata) = (Self::default(), None);
        for record in chain.iter().rev() {
            let Body {
                ops_before,
                ops,
                root,
                trailer,
            } = record.decrypt(keys)?;
            summary.ops = summary.ops.max(ops_before + ops.len() as u64);
            summary.time_s = summary.time_s.max(trailer.time_s);
            metadata = metadata.or(trailer.metadata);
            if let Some(root) = root {
                (summary.root, summary.published, summary.checkpoint) =
                    (root, trailer.published, trailer.checkpoint);
                break;
            }
        }
        for pack in summary.root.packs.values() {
            // The note of a root or a saved copy has no MAC, and must not lend one volume the packs of another.
            if pack.id.volume != volume {
                return Err(Error::Unreadable);
            }
            summary.time_s = summary.time_s.max(pack.id.created_s);
        }
        summary.metadata = metadata.unwrap_or_else(|| Metadata::of_version_2(volume));
        Ok(summary)
    }

    pub(crate) fn ancestry(&self) -> Ancestry<'_> {
        self.metadata.lineage.at(self.ops)
    }
}

/// A record whose hash is right.
pub(crate) struct Record {
    pub name: Bytes,
    pub epoch: Epoch,
    pub bytes: Bytes,
}

impl Body {
    pub(crate) fn encrypt(&self, previous: &[u8; 32], keys: &dyn Keys) -> Result<Bytes, Error> {
        let epoch = keys.epoch();
        let header = [&[VERSION][..], previous, &epoch, &keys.random()].concat();
        let key = derive(&*keys.secret(epoch)?, &header);
        let mut record =
            postcard::to_extend(&(self, &self.trailer), header).expect("all lengths are known");
        let author = self.trailer.metadata.as_ref().map(|it| it.author);
        if let Some(author) = author.filter(|it| *it != Author::Unknown) {
            record.extend(encode(&author));
        }
        cipher::encrypt(&key, 0, &mut record, HEADER_BYTES);
        record.shrink_to_fit();
        Ok(record.into())
    }
}

impl Record {
    /// The records that the head names, oldest first.
    pub(crate) fn chain(head: Head, objects: &Objects) -> Result<Vec<Self>, Error> {
        let (mut hash, mut chain) = (head.hash, Vec::new());
        for number in (head.first..head.next).rev() {
            let name = record_name(number, &hash);
            let bytes = objects.get(&name).filter(|it| cipher::hash(it) == hash);
            let bytes = bytes.ok_or(Error::Missing(number))?.clone();
            let (previous, epoch) = header(&bytes).ok_or(Error::Unreadable)?;
            hash = previous;
            chain.push(Self { name, epoch, bytes });
        }
        chain.reverse();
        Ok(chain)
    }

    pub(crate) fn decrypt(&self, keys: &dyn Keys) -> Result<Body, Error> {
        let (header, rest) = self.bytes.split_at(HEADER_BYTES);
        let key = derive(&*keys.secret(self.epoch)?, header);
        let text = cipher::decrypt(&key, 0, rest).ok_or(Error::Unreadable)?;
        let body = match header[0] {
            VERSION_WITHOUT_TRAILER => postcard::from_bytes(&text),
            _ => decode_with_trailer(&text),
        };
        body.map_err(|_| Error::Unreadable)
    }
}

fn decode_with_trailer(text: &[u8]) -> postcard::Result<Body> {
    let ((body, mut trailer), rest): ((Body, Trailer), _) = postcard::take_from_bytes(text)?;
    if let Some(metadata) = trailer.metadata.as_mut().filter(|_| !rest.is_empty()) {
        metadata.author = postcard::from_bytes(rest)?;
    }
    Ok(Body { trailer, ..body })
}

fn header(record: &[u8]) -> Option<([u8; 32], Epoch)> {
    let [VERSION | VERSION_WITHOUT_TRAILER, header @ ..] = record.get(..HEADER_BYTES)? else {
        return None;
    };
    let (previous, rest) = header.split_first_chunk()?;
    Some((*previous, *rest.first_chunk()?))
}

fn derive(secret: &[u8; 32], header: &[u8]) -> Zeroizing<[u8; 32]> {
    let mut key = Zeroizing::new([0; 32]);
    let derived = Hkdf::<Sha256>::new(None, secret).expand(header, key.as_mut());
    derived.expect("32 bytes are one hash");
    key
}
