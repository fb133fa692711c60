//! A file tree that is stored as a short log in the cluster and immutable, encrypted packs. `docs/design/volume.md`
//! describes the design.
//!
//! A [`Volume`] is the state in memory, and never blocks. The procedures that wait for the network, in [`Follower`],
//! [`Writer`], [`recovery`] and [`upkeep`], do so through [`Ports`], and never while they have [`Access`] to the
//! volume. The crate is pure: it reaches the cluster, the bucket and the clock only through those traits.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

mod catalog;
mod checkpoint;
mod cipher;
mod cleaning;
mod collector;
mod counts;
mod error;
pub mod failover;
mod fencing;
pub mod files;
mod follower;
#[cfg(test)]
mod golden;
mod id;
mod image;
mod item;
mod lineage;
mod log;
mod metadata;
mod note;
mod objects;
mod pack;
mod patch;
mod ports;
mod read;
mod record;
pub mod recovery;
mod salvage;
mod saved;
mod scrub;
mod settings;
mod space;
mod tree;
mod upgrades;
pub mod upkeep;
mod volume;
mod writer;

pub use catalog::{BACKUP_WAIT_S, HOLD_S};
pub use error::Error;
pub use fencing::{Obstacle, Rules};
pub use follower::{Follower, Permission};
pub use id::{ObjectId, PackId, RootId, VolumeId};
pub use image::Snapshot;
pub use item::{BLOCK_BYTES, Change, Ino, Inode, Kind, ROOT, Time, WRITE_BYTES_MAX};
pub use log::Op;
pub use note::{ApprovalId, Head, Note, State};
pub use pack::CHUNK_BYTES;
pub use ports::{
    Answer, Backups, Bucket, Cluster, Entry, Epoch, Extent, History, Keys, NoBucket, ObjectChanges,
    Ports, Position, Reading, Room, Store, Upload, Write,
};
pub use read::Read;
pub use salvage::IndexGaps;
pub use saved::Saved;
pub use settings::{ClusterId, Retention, RetentionOptions, Settings};
pub use space::{Refusal, Usage};
pub use tree::Tree;
pub use upgrades::{Author, UPGRADE_KEEP_S};
pub use volume::{Access, Volume};
pub use writer::Writer;
