//! Registration of state machines, and typed access to them in a running log.

use crate::format::entry::{BadEntry, Control, Entry};
use crate::format::extend;
use crate::format::level::{FeatureLevel, RaiseLevel};
use crate::format::types::Payload;
use crate::machines::{State, StateRef, encode_commands};
use crate::raft::{
    Batchable, Committed, Log, ProposeError, Screened, StartBatcher, Writer, start_batcher,
};
use crate::state_machine::StateMachine;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;
use synod_wire::Address;

/// Deadline of [`Handle::submit`] and [`Handle::read`].
const DEADLINE: Duration = Duration::from_secs(5);

/// The state machines of a log. From feature level 2 on, they must be the same on every node and at every start.
#[derive(Default)]
pub struct Application {
    pub(crate) state: State,
    pub(crate) batchers: BTreeMap<Option<u8>, StartBatcher>,
}

impl Application {
    /// Adds a state machine. Panics if its tag is taken.
    #[must_use]
    pub fn with<M: StateMachine>(mut self) -> Self {
        self.state = self.state.with::<M>();
        self.with_batcher::<Plain<M>>()
    }

    /// Makes the log behave like that of an older program, which supports no feature level above this one.
    #[must_use]
    pub fn max_level(mut self, level: FeatureLevel) -> Self {
        self.state.level_limit = Some(level);
        self
    }

    /// Adds a kind of write that has its own batch format. [`Log::writer`] submits it. Panics if its tag is taken, or
    /// if its state machine has not been added.
    #[must_use]
    pub fn with_batcher<W: Batchable>(mut self) -> Self {
        // Followers refuse an entry that no state machine owns, which would block the log.
        self.state.get::<W::Machine>();
        // The leader would decode a forwarded write as another kind.
        let is_free = self.batchers.insert(W::TAG, start_batcher::<W>).is_none();
        assert!(is_free, "the write tag {:?} is taken", W::TAG);
        self
    }
}

/// A command that is batched as it is.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Plain<M: StateMachine>(M::Command);

impl<M: StateMachine> Batchable for Plain<M> {
    type Machine = M;
    type Response = M::Response;
    const TAG: Option<u8> = Some(M::TAG);
    const NOUN: &'static str = "a command";

    fn validate(&self) -> Result<(), &'static str> {
        if M::is_packed(&self.0) {
            return Err("only the leader writes this command");
        }
        M::validate(&self.0)
    }

    fn level(&self) -> FeatureLevel {
        M::level(&self.0)
    }

    fn pack(_: Address, batch: Vec<Self>) -> Vec<M::Command> {
        batch.into_iter().map(|command| command.0).collect()
    }

    fn unpack(responses: Vec<M::Response>) -> Result<Vec<M::Response>, String> {
        Ok(responses)
    }
}

/// The content of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Proposal<C> {
    /// An entry for the log itself.
    Control(Control),
    /// A command for a state machine.
    Command(C),
    /// Raises the feature level, without asking whether the voters support it.
    RaiseLevel(RaiseLevel),
}

impl<C> Proposal<C> {
    /// The entry that raises a new cluster to `level`. It must follow Genesis.
    pub fn raise(level: FeatureLevel) -> Self {
        Self::RaiseLevel(RaiseLevel::new(level, None))
    }

    fn encode<M: StateMachine<Command = C>>(self) -> Result<Vec<u8>, BadEntry> {
        match self {
            Self::Control(control) => Ok(extend(Vec::new(), &control)),
            Self::RaiseLevel(raise) => Ok(raise.encode()),
            Self::Command(command) => encode_commands::<M>(&[command]).map(|it| it.bytes),
        }
    }

    /// The entry that a leader would write at this time. A test can pass it to [`State::apply`].
    pub fn stamp<M: StateMachine<Command = C>>(self, time_ms: u64) -> Result<Payload, BadEntry> {
        Ok(Payload::Normal(Entry::new(time_ms, &self.encode::<M>()?)))
    }
}

impl<C> From<Control> for Proposal<C> {
    fn from(control: Control) -> Self {
        Self::Control(control)
    }
}

/// Writes to and reads from one state machine. It is cheap to clone, and dereferences to its [`Log`].
pub struct Handle<M: StateMachine>(Writer<Plain<M>>);

impl Log {
    /// Panics if `M` is not part of this log's [`Application`].
    pub fn handle<M: StateMachine>(&self) -> Handle<M> {
        Handle(self.writer())
    }

    /// As [`Handle::propose`], for an entry of the log itself. Returns its index.
    #[doc(hidden)]
    pub async fn propose_control(
        &self,
        control: Control,
        deadline: Duration,
    ) -> Result<u64, ProposeError> {
        let body = Ok(extend(Vec::new(), &control));
        let mut results = self.append(vec![body], deadline).await;
        Ok(results.pop().expect("one entry has one result")?.index)
    }
}

impl<M: StateMachine> Handle<M> {
    /// Replicates a command and returns its response once the leader has applied it. A follower forwards it, and
    /// concurrent commands share an entry. After [`ProposeError::Unknown`] the command may still take effect.
    pub async fn submit(&self, command: M::Command) -> Result<M::Response, ProposeError> {
        self.0.submit(Plain(command), None, DEADLINE).await
    }

    /// As [`Self::submit`], but fails on a follower. A leader's own decisions must not reach its successor.
    pub async fn submit_as_leader(&self, command: M::Command) -> Result<M::Response, ProposeError> {
        self.0.submit_as_leader(Plain(command), DEADLINE).await
    }

    /// Sets the one check that this node, as the leader, runs on each submitted or forwarded command. The check must
    /// not own the log, or that is never dropped.
    #[doc(hidden)]
    pub fn screen_with(
        &self,
        screen: impl Fn(&Log, &M::Command) -> Screened<M::Response> + Send + Sync + 'static,
    ) {
        self.0
            .set_screen(Box::new(move |log: &Log, write: &Plain<M>| {
                screen(log, &write.0)
            }));
    }

    /// A linearizable read on any node: it sees every write that was acknowledged before the call.
    pub async fn read<R>(&self, look: impl FnOnce(&StateRef<M>) -> R) -> Result<R, ProposeError> {
        self.read_barrier(None, DEADLINE).await?;
        Ok(self.read_local(look))
    }

    /// Reads this node's applied state, which may be stale. No entry is applied while `look` runs.
    pub fn read_local<R>(&self, look: impl FnOnce(&StateRef<M>) -> R) -> R {
        self.with_state(|state| look(&state.get()))
    }

    /// Writes one entry on the leader, without batching or forwarding, and waits until it is applied.
    pub async fn propose(
        &self,
        proposal: impl Into<Proposal<M::Command>>,
        deadline: Duration,
    ) -> Result<Committed<M::Response>, ProposeError> {
        let mut results = self.propose_in_order(vec![proposal.into()], deadline).await;
        results.pop().expect("one entry has one result")
    }

    /// Writes entries back to back, so that they share an fsync. Those that are written keep their order, but other
    /// entries may come between them.
    pub async fn propose_in_order(
        &self,
        proposals: Vec<Proposal<M::Command>>,
        deadline: Duration,
    ) -> Vec<Result<Committed<M::Response>, ProposeError>> {
        let bodies = proposals.into_iter().map(|proposal| {
            if let Proposal::Command(command) = &proposal {
                self.ensure_level(M::level(command))?;
            }
            proposal.encode::<M>().map_err(|why| why.to_string())
        });
        let results = self.append(bodies.collect(), deadline).await.into_iter();
        let typed = |Committed { index, outcome }: Committed<crate::Responses>| {
            let outcome = outcome.map(|responses| responses.of::<M>().remove(0));
            Committed { index, outcome }
        };
        results.map(|result| result.map(typed)).collect()
    }
}

impl<M: StateMachine> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: StateMachine> Deref for Handle<M> {
    type Target = Log;

    fn deref(&self) -> &Log {
        self.0.log()
    }
}
