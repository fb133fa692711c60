//! The stored form of a commit.
//!
//! ```text
//! version(1) hash of the previous record(32) key epoch(9) salt(32) ciphertext tag(16)
//! ```
//! The key is HKDF-SHA256 of the epoch's secret and all that precedes the ciphertext. The random salt gives each record
//! its own key, even in two clones, so the nonce is 0.

use crate::cipher;
use crate::error::Error;
use crate::image::Root;
use crate::item::Change;
use crate::note::Head;
use crate::objects::{Objects, record_name};
use crate::ports::{Epoch, Keys};
use bytes::Bytes;
use hkdf::Hkdf;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use zeroize::Zeroizing;

const VERSION: u8 = 2;
const HEADER_BYTES: usize = 1 + 32 + 9 + 32;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Body {
    /// The number of operations before those in this record.
    pub ops_before: u64,
    pub ops: Vec<Vec<Change>>,
    pub root: Option<Root>,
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
        let mut record = postcard::to_extend(self, header).expect("all lengths are known");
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
        postcard::from_bytes(&text).map_err(|_| Error::Unreadable)
    }

    /// The newest root in a chain.
    pub(crate) fn root(chain: &[Self], keys: &dyn Keys) -> Result<Root, Error> {
        for record in chain.iter().rev() {
            if let Some(root) = record.decrypt(keys)?.root {
                return Ok(root);
            }
        }
        Ok(Root::default())
    }
}

fn header(record: &[u8]) -> Option<([u8; 32], Epoch)> {
    let header = record.get(..HEADER_BYTES)?.strip_prefix(&[VERSION])?;
    let (previous, rest) = header.split_first_chunk()?;
    Some((*previous, *rest.first_chunk()?))
}

fn derive(secret: &[u8; 32], header: &[u8]) -> Zeroizing<[u8; 32]> {
    let mut key = Zeroizing::new([0; 32]);
    let derived = Hkdf::<Sha256>::new(None, secret).expand(header, key.as_mut());
    derived.expect("32 bytes are one hash");
    key
}
