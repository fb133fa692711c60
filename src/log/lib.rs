//! A replicated log for any [`StateMachine`].
//!
//! An [`Application`] lists the state machines of a log. [`Files`] opens its directory, [`Log`] runs Raft on it, and a
//! [`Handle`] writes to and reads from one state machine. The log never elects a leader by itself: the node tells the
//! [`Fence`] whom the contract has elected. It touches its own directory, the clock and tasks. It sends messages only
//! through the transport that it is given.

mod application;
mod archive;
mod backup;
mod checkpoints;
mod confidence;
mod fencing;
mod files;
#[cfg(fuzzing)]
pub mod fuzz;
mod histogram;
mod machines;
mod merkle;
mod operations;
mod raft;
mod state;
mod state_machine;
mod util;

// Public only for the crates that run in the simulation.
#[doc(hidden)]
pub mod runtime;

// These three are public only for the tests that compare their bytes with those of each release.
#[doc(hidden)]
pub mod format;
#[doc(hidden)]
pub mod snapshot;
#[doc(hidden)]
pub mod storage;

#[cfg(any(test, feature = "test-cluster"))]
#[doc(hidden)]
pub mod test_cluster;
#[cfg(test)]
mod tests;

pub use application::{Application, Handle, Proposal};
pub use archive::manifest::Manifest;
pub use archive::{ArchiveError, ArchiveStatus};
pub use backup::{Backup, RestoredLog};
pub use confidence::Distrust;
pub use fencing::{
    Before, ChainAnchor, Fence, FenceState, MemberListAt, Mute, Now, Peer, Promise, Refusal,
    RequestHead, RequestKind, VoterSets, check_request,
};
pub use files::Files;
#[doc(hidden)]
pub use files::{PendingRepair, RepairObstacle};
pub use format::entry::{
    BATCH_LEN_MAX, BadEntry, Control, ENTRY_LEN_MAX, Entry, LARGE_ENTRY_LEN_MAX, MemberKey,
    Recovery,
};
pub use format::level::{FeatureLevel, RaiseLevel};
pub use format::rpc::{REQUEST_LEN_MAX, decode_exact};
pub use format::salt::SaltSecret;
pub use format::stream::{Decoder, Encoder};
pub use format::types::Payload;
pub use histogram::{Histogram, Timings};
#[doc(hidden)]
pub use machines::BackupReader;
pub use machines::{Responses, State, StateRef};
pub use merkle::leaves::NoProof;
pub use merkle::proof::Proof;
pub use merkle::roots::Difference;
pub use merkle::tree::{Tree, entry_leaf};
pub use operations::error::OperationError;
pub use operations::recorder::OperationId;
#[doc(hidden)]
pub use raft::ExtraVote;
#[cfg(all(feature = "simulation", debug_assertions))]
#[doc(hidden)]
pub use raft::SigningRule;
pub use raft::{
    Batchable, Changes, Committed, Log, LogError, MembersStep, PROPOSE_LEN_MAX, ProposeError,
    RaiseError, Recalled, Role, Settings, Status, Support, Transport, TransportError,
    WAITING_LEN_MAX, Writer,
};
pub use raft::{CheckpointError, CheckpointStats};
#[doc(hidden)]
pub use raft::{Reservation, Screened};
#[doc(inline)]
pub use runtime::wall_ms;
pub use snapshot::schedule::Schedule;
pub use state::{LogState, MembersRecord, MembershipHistory, Outcome, TermRecord, Violation};
pub use state_machine::{Context, Event, LegacyFormat, Message, StateMachine};
pub use storage::quarantine::RESTORED_MARKER;
pub use storage::{CommitLatency, OpenError};
