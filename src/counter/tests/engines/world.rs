//! The log's test cluster, running the built-in application.

use synod_counter::{Add, Command, Counter, Replica, Response};
pub(crate) use synod_log::test_cluster::*;
use synod_log::{Application, Handle, Log, Outcome, Proposal, test_cluster};
use synod_wire::Address;

pub(crate) type World = test_cluster::World<BuiltIn>;
pub(crate) type Post = test_cluster::Post<BuiltIn>;

pub(crate) struct BuiltIn;

/// An increment by one, in the name of this leader.
pub(crate) fn up(token: u64) -> Proposal<Command> {
    Proposal::Command(Command::Increment {
        leader: Address([u8::try_from(token).unwrap(); 20]),
        adds: vec![Add::ONE],
    })
}

impl App for BuiltIn {
    type Machine = Counter;
    type Replica = Replica;

    fn application() -> Application {
        synod_counter::register(synod_log::Application::default())
            .with::<synod_kv::Kv>()
            .with::<synod_kv::monotonic::NamedCounters>()
            .with::<synod_kv::Namespaces>()
    }

    fn replica(log: &Log) -> Self::Replica {
        Replica::new(log)
    }

    fn handle(replica: &Self::Replica) -> &Handle<Counter> {
        replica
    }

    fn up(token: u64) -> Proposal<Command> {
        up(token)
    }

    fn is_counted(outcome: &Outcome<Response>) -> bool {
        matches!(outcome, Outcome::Applied(Response::Incremented(_)))
    }

    fn value(machine: &Counter) -> u64 {
        machine.value
    }
}
