//! The replicated log: a fence around the Raft engine. Engine inside, plain types outside.
//!
//! `entry` and `state` say what is written and what it means; `gate` says who may speak to the engine at
//! all; `engine` is what the node holds, `propose` what it writes, `clerk` how many clients share an entry, `reads` what a fresh read waits for, `members` how its voters follow the
//! roster, `snapshot` what takes the place of old entries, `install` how a member gets it, `files` what lies on the disk, `damage` what is told of a log that is not what was written, `leaves`, `blocks`, `proof` and `state/charter`
//! what is left of old entries for receipts. Nobody outside this crate sees openraft.

mod answer;
mod backfill;
mod barrier;
mod blocks;
mod changes;
mod clerk;
mod compaction;
mod damage;
mod disk;
mod engine;
mod entry;
mod files;
mod folder;
mod gate;
mod install;
mod lease;
mod leaves;
mod machine;
mod members;
mod network;
mod pacing;
mod peers;
mod probe;
mod proof;
mod propose;
mod raft;
mod reads;
mod record;
mod request;
mod resign;
mod room;
mod roots;
mod snapshot;
mod state;
mod store;
mod tree;
mod view;

#[cfg(test)]
mod alone;
#[cfg(test)]
mod conserved;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod power;
#[cfg(test)]
mod suite;
#[cfg(test)]
mod traps;
/// Several engines, for tests that look inside them, too; it knows this crate by its name.
#[cfg(test)]
#[path = "tests/engines/world/mod.rs"]
mod world;
#[cfg(test)]
extern crate self as synod_counter;

pub use changes::Changes;
pub use clerk::WAITING_LEN_MAX;
pub use disk::OpenError;
pub use engine::{Engine, EngineError, Settings};
pub use entry::{
    ADDS_LEN_MAX, Add, BadEntry, Body, COUNT_MAX, ENTRY_LEN_MAX, Entry, MemberKey, Recovery,
    WriteKey,
};
pub use files::Files;
pub use gate::{
    Before, Gate, Head, Kind, Mute, Now, Peer, Promise, Refusal, RosterAt, Standing, VoterSets,
    judge,
};
pub use leaves::NoProof;
pub use members::MembersStep;
pub use network::{Courier, CourierError};
pub use proof::Proof;
pub use propose::{Committed, PROPOSE_LEN_MAX, ProposeError};
pub use request::REQUEST_LEN_MAX;
pub use roots::Difference;
pub use state::{
    Added, Alarm, AlarmKind, Charter, Decided, KEYS_LEN_MAX, MembersRecord, OPERATIONS_LEN_MAX,
    Operation, Outcome, State, TermRecord, Written,
};
pub use tree::entry_leaf;
pub use view::{Role, View};
