//! The built-in application in a running log.

use crate::increment::{Add, Added};
use crate::quota::ClientId;
use crate::request::{Reply, Request};
use crate::state::{Command, Counter, Response};
use std::ops::Deref;
use std::sync::Arc;
use synod_log::{
    Application, Batchable, FeatureLevel, Handle, Log, Recalled, StateRef, Writer, wall_ms,
};
use synod_wire::Address;

/// The applied state. It dereferences to the [`Counter`].
pub type CounterState<'a> = StateRef<'a, Counter>;

/// Adds the counter's state machine and its kinds of writes.
pub fn register(application: Application) -> Application {
    application
        .with::<Counter>()
        .with_batcher::<Add>()
        .with_batcher::<Request>()
}

/// This node's replica of the built-in application. It is cheap to clone, and dereferences to its [`Handle`].
#[derive(Clone)]
pub struct Replica(Arc<(Handle<Counter>, Writer<Add>, Writer<Request>)>);

impl Replica {
    /// Panics unless the log's application has passed through [`register`].
    pub fn new(log: &Log) -> Self {
        Self(Arc::new((log.handle(), log.writer(), log.writer())))
    }

    /// Submits increments.
    pub fn increments(&self) -> &Writer<Add> {
        &self.0.1
    }

    /// Submits the requests of feature level 2: sessions, and keys that count against a client's own quota.
    pub fn requests(&self) -> &Writer<Request> {
        &self.0.2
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
    const DELAYS_COMMIT_NOTICE: bool = true;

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
        recall(log, ClientId::UNNAMED, self, |added| added)
    }
}

/// Concurrent requests share one [`Command::Requests`].
impl Batchable for Request {
    type Machine = Counter;
    type Response = Reply;
    /// The entry tag of `Increment`, which no other state machine can have.
    const TAG: Option<u8> = Some(3);
    const NOUN: &'static str = "a client request";
    const DELAYS_COMMIT_NOTICE: bool = true;

    fn level(&self) -> FeatureLevel {
        FeatureLevel::V2
    }

    fn validate(&self) -> Result<(), &'static str> {
        self.is_valid()
            .then_some(())
            .ok_or("the increment is zero or too large")
    }

    fn len_max(&self) -> usize {
        size_of::<Self>()
    }

    fn pack(leader: Address, requests: Vec<Self>) -> Vec<Command> {
        vec![Command::Requests { leader, requests }]
    }

    fn unpack(mut responses: Vec<Response>) -> Result<Vec<Reply>, String> {
        match responses.pop() {
            Some(Response::Replies(replies)) => Ok(replies),
            Some(Response::Refused(alarm)) => Err(alarm.to_string()),
            other => unreachable!("requests are served or refused, found {other:?}"),
        }
    }

    /// A session's request always goes through the log. Even a retry keeps the session alive.
    fn recall(&self, log: &Log) -> Option<Recalled<Reply>> {
        let Self::Keyed { client, key, count } = *self else {
            return None;
        };
        let key = Some(key);
        recall(log, client, &Add { count, key }, Reply::Added)
    }
}

fn recall<R>(
    log: &Log,
    client: ClientId,
    add: &Add,
    respond: fn(Added) -> R,
) -> Option<Recalled<R>> {
    // An increment without a key does not wait for the state's lock.
    add.key?;
    let added =
        log.with_state(|state| state.get::<Counter>().keys.recall(client, add, wall_ms()))?;
    Some(match added {
        Added::Before(_) => Recalled::Duplicate(respond(added)),
        Added::Now(_) | Added::OtherCount(_) | Added::NoRoom | Added::Full => {
            Recalled::Refused(respond(added))
        }
    })
}
