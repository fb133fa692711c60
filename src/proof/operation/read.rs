//! A signed read of a key-value store. It holds only a hash of the result, so its size does not grow with the range.

use super::fields::{read_app, read_bytes, write_app, write_bytes};
use crate::json;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use synod_wire::bytes::{BadBytes, Reader, Writer};
use synod_wire::{Address, Hash};

/// What to read. Its JSON is the body of `POST /reads`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadRequest {
    /// The read is newer than the moment at which these random bytes were chosen.
    #[serde(with = "json::one")]
    pub nonce: Hash,
    /// The key, or the start of the range.
    #[serde(with = "json::one")]
    pub key: Vec<u8>,
    /// The exclusive end, as in etcd. Empty selects only `key`, and one zero byte selects every key from `key` on.
    #[serde(with = "json::one")]
    pub range_end: Vec<u8>,
    /// The most keys to return, or 0 for as many as fit.
    #[serde(with = "json::decimal")]
    pub limit: u64,
    /// An earlier revision, or 0 for the current one.
    #[serde(with = "json::decimal")]
    pub revision: u64,
    /// Treats every value as empty.
    pub keys_only: bool,
}

impl ReadRequest {
    /// Reads the current values.
    pub fn new(key: impl Into<Vec<u8>>, range_end: impl Into<Vec<u8>>, nonce: Hash) -> Self {
        Self {
            nonce,
            key: key.into(),
            range_end: range_end.into(),
            ..Self::default()
        }
    }

    /// Refuses a request that can never match a key. Its empty result would look like an absence.
    pub fn check(&self) -> Result<(), &'static str> {
        match &self.range_end[..] {
            _ if self.key.is_empty() => Err("the key is empty"),
            [] | [0] => Ok(()),
            end if end <= &self.key[..] => Err("range_end must sort after the key"),
            _ => Ok(()),
        }
    }
}

/// One key of a result.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadEntry {
    /// The key.
    #[serde(with = "json::one")]
    pub key: Vec<u8>,
    /// The value. It is empty if the request has `keys_only`.
    #[serde(with = "json::one")]
    pub value: Vec<u8>,
    /// The revision of its last put.
    #[serde(with = "json::decimal")]
    pub mod_revision: u64,
}

impl From<(&[u8], &[u8], u64)> for ReadEntry {
    fn from((key, value, mod_revision): (&[u8], &[u8], u64)) -> Self {
        Self {
            key: key.to_vec(),
            value: value.to_vec(),
            mod_revision,
        }
    }
}

impl fmt::Debug for ReadEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadEntry")
            .field("mod_revision", &self.mod_revision)
            .finish_non_exhaustive()
    }
}

/// A read with the hash of its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadOperation {
    /// The attested caller's app id. `None` is the namespace that operators share.
    #[serde(with = "json::optional")]
    pub app: Option<Address>,
    /// The whole request.
    pub request: ReadRequest,
    /// The revision that was read.
    #[serde(with = "json::decimal")]
    pub revision: u64,
    /// The number of keys in the result. They are the first ones of the range.
    #[serde(with = "json::decimal")]
    pub count: u64,
    /// Whether the range has further keys.
    pub more: bool,
    /// SHA-256 of each key's length (u64), the key, its value's SHA-256 and its revision (u64), in the order of the keys.
    #[serde(with = "json::one")]
    pub result_hash: Hash,
}

fn count_and_hash<'a>(entries: impl IntoIterator<Item = (&'a [u8], &'a [u8], u64)>) -> (u64, Hash) {
    let (mut count, mut digest) = (0, Sha256::new());
    for (key, value, mod_revision) in entries {
        count += 1;
        digest.update((key.len() as u64).to_be_bytes());
        digest.update(key);
        digest.update(Sha256::digest(value));
        digest.update(mod_revision.to_be_bytes());
    }
    (count, Hash(digest.finalize().into()))
}

impl ReadOperation {
    /// A complete read that has found these keys, each with its value and the revision of its last put.
    pub fn new<'a>(
        app: Option<Address>,
        request: ReadRequest,
        revision: u64,
        entries: impl IntoIterator<Item = (&'a [u8], &'a [u8], u64)>,
    ) -> Self {
        let (count, result_hash) = count_and_hash(entries);
        Self {
            app,
            request,
            revision,
            count,
            more: false,
            result_hash,
        }
    }

    /// Whether the read has found exactly these keys and values.
    pub fn has_result(&self, kvs: &[ReadEntry]) -> bool {
        let entries = kvs
            .iter()
            .map(|it| (&it.key[..], &it.value[..], it.mod_revision));
        count_and_hash(entries) == (self.count, self.result_hash)
    }

    pub(super) fn write(&self, out: Writer) -> Writer {
        let request = &self.request;
        let out = write_app(out, self.app).fixed(&request.nonce.0);
        let out = out.u64(request.revision).u8(request.keys_only.into());
        let out = out.u64(request.limit).u64(self.revision).u64(self.count);
        let out = out.u8(self.more.into()).fixed(&self.result_hash.0);
        write_bytes(write_bytes(out, &request.key), &request.range_end)
    }

    pub(super) fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        let mut read = Self {
            app: read_app(input)?,
            request: ReadRequest {
                nonce: input.hash("nonce")?,
                revision: input.u64("requested revision")?,
                keys_only: input.flag("keys only")?,
                limit: input.u64("limit")?,
                ..ReadRequest::default()
            },
            revision: input.u64("revision")?,
            count: input.u64("count")?,
            more: input.flag("more")?,
            result_hash: input.hash("result hash")?,
        };
        read.request.key = read_bytes(input, "key")?;
        read.request.range_end = read_bytes(input, "range end")?;
        Ok(read)
    }
}
