//! Makes the test cluster run the built-in application.

use synod_counter::{Add, Command, Response};
use synod_log::{Log, Outcome, Proposal};
use synod_wire::Address;

pub use synod_counter::{Counter as Machine, Replica, application};

pub fn replica(log: &Log) -> Replica {
    Replica::new(log)
}

/// An increment by one, in the name of this leader.
pub fn up(token: u64) -> Proposal<Command> {
    Proposal::Command(Command::Increment {
        leader: Address([u8::try_from(token).unwrap(); 20]),
        adds: vec![Add::ONE],
    })
}

pub fn is_counted(outcome: &Outcome<Response>) -> bool {
    matches!(outcome, Outcome::Applied(Response::Incremented(_)))
}
