//! The bodies of `/undo`, which writes keys back from a backup.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use synod_wire::Hash;
use synod_wire::ballot::Domain;

/// What makes the owner's signature of the next undo work once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NextUndo {
    /// Counts the undos from 1.
    pub number: u64,
    /// The log's id, in hex with 0x.
    pub log_id: String,
    /// The term of the last recovery or restore, or 0. Either can take the number back.
    pub recovery_term: u64,
}

impl NextUndo {
    /// The line that the owner signs.
    pub fn message(
        &self,
        domain: Domain,
        backup_sha256: [u8; 32],
        prefix: &[u8],
        overwrite: bool,
    ) -> String {
        format!(
            "Synod: write keys back from a backup. chain={} contract={} backup_sha256={} prefix=\"{}\" \
             overwrite={overwrite} log_id={} recovery_term={} number={}",
            domain.chain_id,
            domain.contract,
            Hash(backup_sha256),
            prefix.escape_ascii(),
            self.log_id.escape_default(),
            self.recovery_term,
            self.number
        )
    }
}

/// An undo that a node has approved.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoTicket {
    /// A secret for the paths of the further requests, which must go to the same node.
    pub ticket: String,
}

/// How a prefix differs between a backup and the store.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoPlan {
    /// The number of keys that the backup has under the prefix.
    pub saved: u64,
    /// The number of keys to write.
    pub writes: u64,
    /// The keys that differ, under `changed`, `deleted`, `leased` and `added`.
    pub differences: BTreeMap<String, UndoKeys>,
}

/// Keys, of which only the first 1,000 are listed.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoKeys {
    /// The number of all keys.
    pub count: u64,
    /// The first keys, in order.
    pub first: Vec<UndoKey>,
}

/// A key of the shared keyspace.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoKey {
    /// The key's first 256 bytes, in hex.
    pub key: String,
    /// The revision of its last put, or 0 if the store lacks the key.
    pub revision: i64,
}

/// How far the writes of an undo have come.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoProgress {
    /// The number of keys that have the backup's value again.
    pub written: u64,
    /// The keys that a client has changed since the comparison. They keep that change.
    pub skipped: UndoKeys,
    /// The number of keys that are left. Repeat the request until it is 0.
    pub remaining: u64,
}
