//! The built-in application in a running log.

use crate::increment::{Add, Added};
use crate::state::{Command, Counter, Response};
use std::ops::Deref;
use std::sync::Arc;
use synod_log::{Application, Batchable, Handle, Log, Recalled, StateRef, Writer, wall_ms};
use synod_wire::Address;

/// The applied state. It dereferences to the [`Counter`].
pub type CounterState<'a> = StateRef<'a, Counter>;

/// An application with the built-in state machine. Others can be added to it.
pub fn application() -> Application {
    Application::default()
        .with::<Counter>()
        .with_batcher::<Add>()
}

/// This node's replica of the built-in application. It is cheap to clone, and dereferences to its [`Handle`].
#[derive(Clone)]
pub struct Replica(Arc<(Handle<Counter>, Writer<Add>)>);

impl Replica {
    /// Panics unless the log runs [`application`].
    pub fn new(log: &Log) -> Self {
        Self(Arc::new((log.handle(), log.writer())))
    }

    /// Submits increments.
    pub fn increments(&self) -> &Writer<Add> {
        &self.0.1
    }
}

impl Deref for Replica {
    type Target = Handle<Counter>;

    fn deref(&self) -> &Self::Target {
        &self.0.0
    }
}

/// Concurrent increments share one [`Command::Increment`].
impl Batchable for Add {
    type Machine = Counter;
    type Response = Added;
    const TAG: Option<u8> = None;
    const NOUN: &'static str = "an increment";

    fn validate(&self) -> Result<(), &'static str> {
        self.is_valid()
            .then_some(())
            .ok_or("the increment is zero or too large")
    }

    fn len_max(&self) -> usize {
        size_of::<Self>()
    }

    fn pack(leader: Address, adds: Vec<Self>) -> Vec<Command> {
        vec![Command::Increment { leader, adds }]
    }

    fn unpack(mut responses: Vec<Response>) -> Result<Vec<Added>, String> {
        match responses.pop() {
            Some(Response::Incremented(added)) => Ok(added),
            Some(Response::Refused(alarm)) => Err(alarm.to_string()),
            other => unreachable!("an increment is applied or refused, found {other:?}"),
        }
    }

    fn recall(&self, log: &Log) -> Option<Recalled<Added>> {
        // An increment without a key does not wait for the state's lock.
        self.key?;
        let added = log.with_state(|state| state.get::<Counter>().keys.recall(self, wall_ms()))?;
        Some(match added {
            Added::Before(_) => Recalled::Duplicate(added),
            Added::Now(_) | Added::OtherCount(_) | Added::NoRoom | Added::Full => {
                Recalled::Refused(added)
            }
        })
    }
}
