//! One version of a key, in a single allocation that all indexes share.

use crate::response::KeyValue;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::iter::repeat_n;
use std::sync::Arc;

/// What the quota charges for a version on top of its key and value: its header, the allocator's, and its entries in the
/// indexes, including those of a later delete.
pub(crate) const VERSION_OVERHEAD_BYTES: u64 = 192;

const REVISION_AT: usize = 0;
const CREATE_AT: usize = 8;
const VERSION_AT: usize = 16;
const LEASE_AT: usize = 24;
const SEQUENCE_AT: usize = 32;
const KEY_LEN_AT: usize = 36;
const KEY_ID_AT: usize = 40;
const KEY_AT: usize = 48;

/// Stands for a key while the store has a version of it, so that an index need not compare keys. It differs between
/// replicas, so no snapshot, hash or response may depend on it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(pub(crate) u64);

/// The place of a change in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) revision: i64,
    /// Counts the changes of one revision from 0.
    pub(crate) sequence: u32,
}

impl Position {
    pub(crate) fn first_of(revision: i64) -> Self {
        let sequence = 0;
        Self { revision, sequence }
    }

    pub(crate) fn next(self) -> Self {
        let sequence = self.sequence.saturating_add(1);
        Self { sequence, ..self }
    }
}

/// The fields of a version besides its key and value.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) position: Position,
    pub(crate) create_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
}

impl Metadata {
    /// Whether a store could have made such a version by this revision.
    pub(crate) fn is_possible_at(&self, revision: i64) -> bool {
        self.position.revision <= revision
            && (2..=self.position.revision).contains(&self.create_revision)
            && (1..=self.position.revision - self.create_revision + 1).contains(&self.version)
    }
}

/// A header, the key and the value.
#[derive(Clone)]
pub(crate) struct Version(Arc<[u8]>);

impl Version {
    /// Copies the bytes, so that the store never keeps a request's buffer alive.
    pub(crate) fn new(metadata: Metadata, id: KeyId, key: &[u8], value: &[u8]) -> Self {
        let key_len = u32::try_from(key.len()).expect("a key is no longer than a request");
        let fields: [&[u8]; 9] = [
            &metadata.position.revision.to_le_bytes(),
            &metadata.create_revision.to_le_bytes(),
            &metadata.version.to_le_bytes(),
            &metadata.lease.to_le_bytes(),
            &metadata.position.sequence.to_le_bytes(),
            &key_len.to_le_bytes(),
            &id.0.to_le_bytes(),
            key,
            value,
        ];
        // Converting a `Vec` would allocate and copy twice.
        let mut bytes: Arc<[u8]> = repeat_n(0, KEY_AT + key.len() + value.len()).collect();
        let mut rest = Arc::get_mut(&mut bytes).expect("it has no other owner yet");
        for field in fields {
            let place;
            (place, rest) = rest.split_at_mut(field.len());
            place.copy_from_slice(field);
        }
        Self(bytes)
    }

    #[inline]
    fn field<const LEN: usize>(&self, at: usize) -> [u8; LEN] {
        *self.0[at..].first_chunk().expect("a version has a header")
    }

    #[inline]
    fn value_at(&self) -> usize {
        KEY_AT + u32::from_le_bytes(self.field(KEY_LEN_AT)) as usize
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        &self.0[KEY_AT..self.value_at()]
    }

    pub(crate) fn key_id(&self) -> KeyId {
        KeyId(u64::from_le_bytes(self.field(KEY_ID_AT)))
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.0[self.value_at()..]
    }

    pub(crate) fn mod_revision(&self) -> i64 {
        i64::from_le_bytes(self.field(REVISION_AT))
    }

    pub(crate) fn create_revision(&self) -> i64 {
        i64::from_le_bytes(self.field(CREATE_AT))
    }

    pub(crate) fn version(&self) -> i64 {
        i64::from_le_bytes(self.field(VERSION_AT))
    }

    pub(crate) fn lease(&self) -> i64 {
        i64::from_le_bytes(self.field(LEASE_AT))
    }

    pub(crate) fn position(&self) -> Position {
        Position {
            revision: self.mod_revision(),
            sequence: u32::from_le_bytes(self.field(SEQUENCE_AT)),
        }
    }

    pub(crate) fn metadata(&self) -> Metadata {
        Metadata {
            position: self.position(),
            create_revision: self.create_revision(),
            version: self.version(),
            lease: self.lease(),
        }
    }

    /// The length of the key and the value.
    pub(crate) fn data_bytes(&self) -> u64 {
        (self.0.len() - KEY_AT) as u64
    }

    /// What the quota charges.
    pub(crate) fn cost_bytes(&self) -> u64 {
        VERSION_OVERHEAD_BYTES + self.data_bytes()
    }

    /// Shares the key and the value instead of copying them.
    pub(crate) fn to_key_value(&self) -> KeyValue {
        let mut key = Bytes::from_owner(self.0.clone());
        let value = key.split_off(self.value_at());
        KeyValue {
            key: key.split_off(KEY_AT),
            value,
            create_revision: self.create_revision(),
            mod_revision: self.mod_revision(),
            version: self.version(),
            lease: self.lease(),
        }
    }
}

/// Defines a version that is ordered by some of its fields.
macro_rules! ordered_version {
    ($(#[$doc:meta])* $name:ident, |$version:ident| -> $order:ty $fields:block) => {
        $(#[$doc])*
        #[derive(Clone)]
        pub(crate) struct $name(pub(crate) Version);

        impl $name {
            #[inline]
            pub(crate) fn order(&self) -> $order {
                let $version = &self.0;
                $fields
            }
        }

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                self.order().cmp(&other.order())
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                self.order() == other.order()
            }
        }

        impl Eq for $name {}
    };
}

ordered_version! {
    /// Ordered by key.
    ByKey, |version| -> &[u8] { version.key() }
}

ordered_version! {
    /// Ordered by lease, and then by key.
    ByLease, |version| -> (i64, &[u8]) { (version.lease(), version.key()) }
}

impl std::borrow::Borrow<[u8]> for ByKey {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.order()
    }
}
