//! The public names of earlier releases, as re-exports of and facades over `synod_log` and this crate.

mod engine;
mod entry;
mod state;

pub use engine::{Committed, Engine, Files};
pub use entry::{Body, Entry};
pub use state::{Outcome, State, TermRecord};
pub use synod_log::{
    BATCH_LEN_MAX as ADDS_LEN_MAX, BadEntry, Before, Difference, ENTRY_LEN_MAX, Fence as Gate,
    FenceState as Standing, LogError as EngineError, MemberKey, MembersRecord, MembersStep,
    MembershipHistory as Charter, Mute, NoProof, Now, OpenError, PROPOSE_LEN_MAX, Peer, Promise,
    Proof, ProposeError, REQUEST_LEN_MAX, Recovery, Refusal, RequestHead as Head,
    RequestKind as Kind, Role, RosterAt, Settings, Status as View, Transport as Courier,
    TransportError as CourierError, VoterSets, WAITING_LEN_MAX, check_request as judge, entry_leaf,
};

/// The built-in state machines of release 0.2.0. The node's own list is in `synod_node`.
pub fn application() -> synod_log::Application {
    crate::register(synod_log::Application::default())
        .with::<synod_kv::Kv>()
        .with::<synod_monotonic::NamedCounters>()
        .with::<synod_kv::Namespaces>()
}
