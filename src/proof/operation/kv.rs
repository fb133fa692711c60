//! A revision of a key-value store. It holds the hashes of values, and only counts the keys that it deleted.

use super::fields::{read_app, read_bytes, unknown, write_app, write_bytes, write_len};
use crate::json;
use serde::{Deserialize, Serialize};
use synod_wire::bytes::{BadBytes, Reader, Writer};
use synod_wire::{Address, Hash};

const PUT: u8 = 1;
const DELETE: u8 = 2;
const REVOKE: u8 = 3;

/// One step of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum KvChange {
    /// A key was written.
    Put {
        /// SHA-256 of the stored value.
        #[serde(with = "json::one")]
        value_hash: Hash,
        /// The key's lease, or 0.
        lease: i64,
        /// The key.
        #[serde(with = "json::one")]
        key: Vec<u8>,
    },
    /// The keys of a range were deleted.
    Delete {
        /// The number of deleted keys. It can be 0 in a transaction.
        deleted: u64,
        /// The start of the range.
        #[serde(with = "json::one")]
        key: Vec<u8>,
        /// etcd's `range_end`. It is empty for a single key.
        #[serde(with = "json::one")]
        end: Vec<u8>,
    },
    /// A lease was revoked or has expired, and its keys were deleted.
    Revoke {
        /// The lease.
        lease: i64,
        /// The number of deleted keys.
        deleted: u64,
    },
}

/// The write that made one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KvOperation {
    /// The attested caller's app id. `None` is the namespace that operators share.
    #[serde(with = "json::optional")]
    pub app: Option<Address>,
    /// The revision in that namespace.
    pub revision: u64,
    /// Its steps, in the order in which they ran.
    pub changes: Vec<KvChange>,
}

impl KvChange {
    fn write(&self, out: Writer) -> Writer {
        match self {
            Self::Put {
                value_hash,
                lease,
                key,
            } => {
                let out = out.u8(PUT).fixed(&value_hash.0);
                write_bytes(out.u64(lease.cast_unsigned()), key)
            }
            Self::Delete { deleted, key, end } => {
                write_bytes(write_bytes(out.u8(DELETE).u64(*deleted), key), end)
            }
            Self::Revoke { lease, deleted } => {
                out.u8(REVOKE).u64(lease.cast_unsigned()).u64(*deleted)
            }
        }
    }

    fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        Ok(match input.u8("change")? {
            PUT => Self::Put {
                value_hash: input.hash("value hash")?,
                lease: input.u64("lease")?.cast_signed(),
                key: read_bytes(input, "key")?,
            },
            DELETE => Self::Delete {
                deleted: input.u64("deleted")?,
                key: read_bytes(input, "key")?,
                end: read_bytes(input, "end")?,
            },
            REVOKE => Self::Revoke {
                lease: input.u64("lease")?.cast_signed(),
                deleted: input.u64("deleted")?,
            },
            other => return Err(unknown("change", other)),
        })
    }
}

impl KvOperation {
    pub(super) fn write(&self, out: Writer) -> Writer {
        let out = write_app(out, self.app).u64(self.revision);
        let out = write_len(out, self.changes.len());
        self.changes.iter().fold(out, |out, it| it.write(out))
    }

    pub(super) fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        let (app, revision) = (read_app(input)?, input.u64("revision")?);
        let count = u32::from_be_bytes(input.fixed("changes")?);
        let changes = (0..count).map(|_| KvChange::read(input));
        Ok(Self {
            app,
            revision,
            changes: changes.collect::<Result<_, _>>()?,
        })
    }
}
