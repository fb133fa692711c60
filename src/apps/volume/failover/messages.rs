//! The events that the failover takes, and the effects that it returns.

use crate::id::PackId;
use bytes::Bytes;

/// The id of an etcd lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId(pub i64);

/// The state of the volume on this copy.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The copy waits for the application owner, and may have writes that the cluster lacks.
    pub is_blocked: bool,
    pub is_bucket_stuck: bool,
    /// Set while the program's calls wait for the bucket, with the packs that its reads need.
    pub stalled_on: Option<Vec<PackId>>,
}

/// The key `holder`, which is attached to the lease of the copy that may run.
#[derive(Clone, Copy, Debug, Default)]
pub struct HolderKey {
    /// `None` if the key is missing, or has no lease.
    pub lease: Option<LeaseId>,
    /// The revision of its last change, or 0 if it is missing.
    pub revision: i64,
}

/// The answer to [`Effect::Look`].
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// When the requests that gave this answer were sent.
    pub sent_ms: u64,
    /// Whether the lease still existed.
    pub is_renewed: bool,
    pub key: HolderKey,
}

/// The result of [`Effect::Take`].
#[derive(Clone, Copy, Debug)]
pub enum Attempt {
    Won,
    /// The key has changed, or the cluster has not answered in time.
    Lost,
    NoRoom,
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub is_transient: bool,
    pub why: String,
}

/// A standby's response to a challenge.
#[derive(Clone, Debug)]
pub struct Response {
    pub challenge: Bytes,
    pub lease: LeaseId,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// Time has passed. Send it several times a second.
    Tick(Health),
    Looked(Result<Look, Fault>),
    /// With the lease, if one was granted.
    Took(Option<LeaseId>, Result<Attempt, Fault>),
    Mounted,
    /// The takeover may not happen now, so the copy becomes a standby again.
    Refused,
    Confirmed,
    /// With whether the key was stored.
    ChallengeWritten(bool),
    ResponseRead(Option<Response>),
    ChallengeDeleted,
    ChallengeRead(Option<Bytes>),
    /// With the reason why this standby could not serve.
    Checked(Result<(), String>),
    Granted(Option<LeaseId>),
    /// With whether the key was stored.
    ResponseWritten(bool),
    /// The program has ended, and the volume is unmounted. Carry out the remaining effects one after another.
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Renew this lease, read the key `holder`, and answer with [`Event::Looked`].
    Look(Option<LeaseId>),
    /// Attach the key to a new lease if it still has this revision, and answer with [`Event::Took`].
    Take {
        revision: i64,
        /// Delete the key if the quota has no room, so that the replaced copy notices.
        evicts: bool,
    },
    /// Fence the other copies and mount the volume. Answer with [`Event::Mounted`] or [`Event::Refused`].
    TakeOver,
    /// Commit, and answer with [`Event::Confirmed`] if no other copy has claimed the volume.
    Confirm,
    /// Commit, so that the copy ends if another has claimed the volume.
    Probe,
    /// Answer with [`Event::ChallengeWritten`].
    WriteChallenge(Bytes, LeaseId),
    /// Answer with [`Event::ResponseRead`].
    ReadResponse,
    /// Answer with [`Event::ChallengeDeleted`].
    DeleteChallenge,
    /// Answer with [`Event::ChallengeRead`].
    ReadChallenge,
    /// Test that this standby could serve and can read these packs. Answer with [`Event::Checked`].
    CheckReadiness(Vec<PackId>),
    /// Get a lease, and answer with [`Event::Granted`].
    Grant,
    /// Answer with [`Event::ResponseWritten`].
    WriteResponse(Bytes, LeaseId),
    /// Kill the program, commit what it has written, and send [`Event::Stopped`].
    HandOver,
    /// Attach the key to another lease, if it is still attached to this copy's.
    Pass {
        from: LeaseId,
        to: LeaseId,
    },
    Revoke(LeaseId),
    /// Forget all open requests, and answer none of them.
    Cancel,
    /// Send further requests to another node.
    NextNode,
    /// End guard, because the nodes refuse a lease for this reason.
    GiveUp(String),
    Notify(Notice),
}

/// What the operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Another copy holds the lease.
    Standby {
        is_first: bool,
    },
    /// The quota has no room for a lease.
    NoRoom,
    Retrying(String),
    NotRenewed(String),
    /// The holder is stuck, but this standby cannot take over.
    Unfit(String),
}
