//! Named monotonic counters, as a state machine of the log.
//!
//! Creates, advances and reads are all commands. Each records a [`CounterOperation`], even if it is refused, and the proof
//! of that operation is the signed answer. No command lowers or deletes a counter.

use immutable_chunkmap::map::Map;
use serde::{Deserialize, Serialize};
use synod_log::{Context, FeatureLevel, LogState, OperationId, StateMachine};
use synod_proof::{
    CounterAction, CounterOperation, CounterOutcome, CounterRequest, CounterState, Operation,
};
use synod_wire::{Address, Hash, Term};

// These limits decide answers, so changing one needs a new feature level.
/// Counters of one app.
pub const APP_COUNTERS_MAX: usize = 256;
/// The client creates a marker for each counter that it authenticates. From feature level 3 on, an app may have as many
/// markers as other counters.
const MARKER_PREFIX: &str = "~mac.";
/// Counters of the namespace that operators share.
pub const SHARED_COUNTERS_MAX: usize = 65_536;
/// Apps that have counters.
pub const APPS_MAX: usize = 1_024;
/// The usual size of a counter in a snapshot.
const COUNTER_BYTES: u64 = 160;
/// The first write after a snapshot copies one chunk of each map.
const CHUNK_LEN: usize = 32;

type Namespace = Map<String, Counter, CHUNK_LEN>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Counter {
    value: u64,
    digest: Hash,
    note: Vec<u8>,
    epoch: Epoch,
    /// [`CounterRequest::hash`] of the last write, which identifies a retry.
    last_write: Hash,
}

/// What the log had survived at some entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Epoch {
    cold_starts: u64,
    recovery_term: Term,
}

impl Counter {
    fn new(value: u64, epoch: Epoch, request: &CounterRequest, last_write: Hash) -> Self {
        Self {
            value,
            digest: request.digest,
            note: request.note.clone(),
            epoch,
            last_write,
        }
    }

    fn state(&self) -> CounterState {
        CounterState {
            value: self.value,
            digest: self.digest,
            cold_starts: self.epoch.cold_starts,
            recovery_term: self.epoch.recovery_term,
            note: self.note.clone(),
        }
    }

    /// The value after an advance.
    fn next(&self, epoch: Epoch, request: &CounterRequest) -> Result<u64, CounterOutcome> {
        let term = epoch.recovery_term;
        if self.epoch.recovery_term != term && request.accept_recovery != Some(term) {
            return Err(CounterOutcome::Recovered);
        }
        let is_expected = self.value == request.expected
            && request.expected_digest.is_none_or(|it| it == self.digest);
        let next = self.value.checked_add(1).filter(|_| is_expected);
        next.ok_or(CounterOutcome::Conflict)
    }
}

/// The counters of all namespaces. It is cheap to clone, and has no `Debug`, because they are confidential.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct NamedCounters {
    /// `None` is the namespace that operators share. No namespace is empty.
    namespaces: Map<Option<Address>, Namespace, CHUNK_LEN>,
    len: u64,
}

fn counters_max(app: Option<Address>) -> usize {
    app.map_or(SHARED_COUNTERS_MAX, |_| APP_COUNTERS_MAX)
}

impl NamedCounters {
    fn get(&self, request: &CounterRequest) -> Option<&Counter> {
        self.namespaces.get(&request.app)?.get(&request.name)
    }

    fn apps(&self) -> usize {
        self.namespaces.len() - usize::from(self.namespaces.get(&None).is_some())
    }

    fn has_room(&self, level: FeatureLevel, request: &CounterRequest) -> bool {
        let (app, is_marker) = (request.app, request.name.starts_with(MARKER_PREFIX));
        match self.namespaces.get(&app) {
            Some(namespace) if app.is_some() && level >= FeatureLevel::V3 => {
                let kinds = namespace
                    .into_iter()
                    .map(|(name, _)| name.starts_with(MARKER_PREFIX));
                kinds.filter(|kind| *kind == is_marker).count() < APP_COUNTERS_MAX
            }
            Some(namespace) => namespace.len() < counters_max(app),
            None => app.is_none() || self.apps() < APPS_MAX,
        }
    }

    /// The value to store, or else the outcome of a request that changes nothing.
    fn decide(
        &self,
        level: FeatureLevel,
        epoch: Epoch,
        request: &CounterRequest,
        hash: Hash,
    ) -> Result<u64, CounterOutcome> {
        // A write stores the current epoch, so it would hide a loss from later reads.
        let may_be_lost = epoch.recovery_term != request.accept_recovery.unwrap_or_default();
        let is_after_cold_start = request
            .max_cold_starts
            .is_some_and(|max| epoch.cold_starts > max);
        match (request.action, self.get(request)) {
            (_, Some(counter)) if counter.last_write == hash => Err(CounterOutcome::Ok),
            (CounterAction::Create, Some(_)) => Err(CounterOutcome::Conflict),
            (CounterAction::Create, None) if may_be_lost || is_after_cold_start => {
                Err(CounterOutcome::Recovered)
            }
            (CounterAction::Advance, Some(_)) if is_after_cold_start => {
                Err(CounterOutcome::Recovered)
            }
            (CounterAction::Create, None) if self.has_room(level, request) => Ok(0),
            (CounterAction::Create, None) => Err(CounterOutcome::QuotaExceeded),
            (CounterAction::Advance, Some(counter)) => counter.next(epoch, request),
            (_, Some(_)) => Err(CounterOutcome::Ok),
            (_, None) => Err(CounterOutcome::NotFound),
        }
    }

    fn store(&mut self, request: &CounterRequest, counter: Counter) {
        let namespace = self.namespaces.get_or_default_cow(request.app);
        match namespace.get_mut_cow(&request.name) {
            Some(stored) => *stored = counter,
            None => {
                namespace.insert_cow(request.name.clone(), counter);
                self.len += 1;
            }
        }
    }

    /// Runs a request, whose operation the caller must record. `write` is called if and only if the counter is about to
    /// change. If it returns `false`, the counter stays, and the outcome is `QuotaExceeded`.
    pub fn execute_if(
        &mut self,
        log: &LogState,
        request: CounterRequest,
        write: impl FnOnce() -> bool,
    ) -> CounterOperation {
        let epoch = Epoch {
            cold_starts: log.cold_starts,
            recovery_term: log.recovery_term(),
        };
        self.execute(log.level, epoch, request, write)
    }

    fn execute(
        &mut self,
        level: FeatureLevel,
        epoch: Epoch,
        request: CounterRequest,
        write: impl FnOnce() -> bool,
    ) -> CounterOperation {
        let request_hash = request.hash();
        let decided = self.decide(level, epoch, &request, request_hash);
        let written = |value| {
            write()
                .then_some(value)
                .ok_or(CounterOutcome::QuotaExceeded)
        };
        let (outcome, state) = match decided.and_then(written) {
            Ok(value) => {
                let counter = Counter::new(value, epoch, &request, request_hash);
                let state = counter.state();
                self.store(&request, counter);
                (CounterOutcome::Ok, state)
            }
            Err(outcome) => {
                let state = self.get(&request).map(Counter::state);
                (outcome, state.unwrap_or_default())
            }
        };
        CounterOperation {
            app: request.app,
            action: request.action,
            nonce: request.nonce,
            outcome,
            state,
            request_hash,
            name: request.name,
        }
    }
}

impl StateMachine for NamedCounters {
    const NAME: &'static str = "named counters";
    const TAG: u8 = 9;

    type Command = CounterRequest;
    type Response = OperationId;
    type Snapshot = Self;

    fn apply(&mut self, context: &mut Context, request: CounterRequest) -> OperationId {
        let operation = self.execute_if(context.log(), request, || true);
        context.record(&Operation::Counter(operation))
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Result<Self, &'static str> {
        let (mut len, mut fits) = (0, snapshot.apps() <= APPS_MAX);
        for (app, namespace) in &snapshot.namespaces {
            len += namespace.len() as u64;
            let markers_max = app.map_or(0, |_| APP_COUNTERS_MAX);
            fits &= (1..=counters_max(*app) + markers_max).contains(&namespace.len());
        }
        match fits && len == snapshot.len {
            true => Ok(snapshot),
            false => Err("the named counters are miscounted, or exceed their quotas"),
        }
    }

    fn validate(request: &CounterRequest) -> Result<(), &'static str> {
        request.check()
    }

    fn size_bytes(&self) -> u64 {
        self.len * COUNTER_BYTES
    }
}

#[cfg(test)]
mod tests;
