//! What a recovery needs from guard: the disk beneath the mount, the owner's signatures, and a place for messages.

use crate::error::Error;
use crate::fencing::Obstacle;
use crate::follower::Follower;
use crate::id::{PackId, RootId, VolumeId};
use crate::image::Snapshot;
use crate::note::{ApprovalId, Note};
use crate::ports::{Bucket, Reading};
use crate::saved::Saved;
use crate::volume::Volume;
use crate::writer::Writer;
use std::cell::RefCell;

pub type Claimed = (Writer, RefCell<Volume>);

pub trait Host {
    type Failure: From<Error>;

    /// What an earlier run on this machine has saved.
    fn saved(&self) -> Result<Option<Saved>, Self::Failure>;
    /// Replaces the saved copy, and returns whether that has succeeded.
    fn save(&self, saved: &Saved) -> bool;
    fn forget_saved(&self);

    /// Returns the index of the choice that the owner has signed. Without a signature or without choices, it fails.
    fn ask(&self, question: &Question) -> Result<(usize, ApprovalId), Self::Failure>;
    /// Whether the approval of the note's last restore is among those that this start was given.
    fn has_used_approval(&self, note: &Note) -> bool;
    fn notify(&self, notice: Notice);
    /// Pauses before an unreadable object is requested again. Returns `false` once the start has waited long enough.
    fn pause(&self) -> bool {
        false
    }
    /// For the rest of this start, a pack that a working bucket keeps refusing counts as missing. Until then its read
    /// is repeated, so that a standby with better access can take over.
    fn skip_refused_packs(&self) {}

    /// Gives a new volume its first files, and publishes it.
    fn fill(&self, writer: &mut Writer, volume: &mut RefCell<Volume>) -> Result<(), Self::Failure>;
    /// Claims a directory of format 1, and converts it.
    fn migrate(&self, follower: &mut Follower) -> Result<Claimed, Self::Failure>;
}

/// The options of a start.
#[derive(Clone, Copy, Default)]
pub struct Request<'a> {
    pub restore: Option<Source>,
    /// The bucket that `restore` reads, if it is not the volume's own.
    pub from_bucket: Option<&'a dyn Bucket>,
    pub imports: bool,
}

/// What `--restore` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Snapshot(u64),
    /// One of the checkpoints in the bucket.
    Bucket,
}

#[derive(Clone, Debug)]
pub struct Question {
    pub reading: Reading,
    pub reason: Reason,
    /// The best one first.
    pub choices: Vec<Choice>,
    /// Roots that may be newer by their names, but are refused, missing, damaged or forged.
    pub unreadable_roots: Vec<RootId>,
}

/// Why a copy cannot go on by itself.
#[derive(Clone, Debug)]
pub enum Reason {
    Obstacle(Obstacle),
    /// The bucket or the saved copy has writes that the cluster lacks.
    NewerData,
    /// The bucket lists roots that may have such writes, but does not deliver them.
    UnreadableRoots,
    /// The obstacle of a copy whose program is running.
    Frozen(Obstacle),
    Restore(Source),
    /// With the snapshots that the cluster has.
    NoSnapshot(u64, Vec<Snapshot>),
    Importing,
    Deleted,
    /// Another guard has just created the counter for a local directory.
    OtherFormat,
}

#[derive(Clone, Copy, Debug)]
pub struct Choice {
    pub action: Action,
    pub digest: [u8; 32],
    /// `None` for a root that is not offered. It may have been the newest when the owner signed.
    pub facts: Option<Facts>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Go on from what the cluster has.
    Start,
    Replace,
    Restore(u64),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    pub origin: Origin,
    pub volume: VolumeId,
    pub checkpoint: u64,
    /// Unix time, by the writer's clock. It is 0 if the cluster has no readable records.
    pub time_s: u64,
    /// `None` if the index of the files cannot be read.
    pub data_bytes: Option<u64>,
    pub missing_packs: usize,
    pub relation: Relation,
    pub is_given_up: bool,
    /// Another cluster has committed it, perhaps in a drill.
    pub is_foreign: bool,
}

impl Facts {
    pub fn is_whole(&self) -> bool {
        self.data_bytes.is_some() && self.missing_packs == 0
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    #[default]
    Cluster,
    /// This copy's memory, or what an earlier run has saved on its disk.
    Copy,
    Bucket,
}

/// How some data relates to all other data that was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Relation {
    #[default]
    Newest,
    /// Other data has writes that it lacks, but none has all of its own.
    Diverged,
    /// Other data has all of its writes, and more.
    Older,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    RestoreIgnored,
    ImportIgnored,
    Restored(u64),
    /// The saved copy has writes that the cluster lacks, but the owner has approved other data since.
    SavedCopyIgnored,
    /// An export or a listing goes on without these roots.
    UnreadableRoots(usize),
    Copying {
        from: VolumeId,
        to: VolumeId,
        bytes: u64,
    },
    /// The original lacks this pack or has it damaged, and so does the copy.
    NotCopied(PackId),
}
