//! The released `State`, which combines the log's state with the built-in application's.

use super::entry::{Body, Entry};
use crate::alarm::{Alarm, AlarmKind};
use crate::increment::{Add, Added, Operation};
use crate::keys::Keys;
use crate::quota::ClientId;
use crate::sessions::Sessions;
use crate::state::{Counter, Decided, Response};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use synod_ledger::Accounts;
use synod_log::{LogState, MembersRecord, MembershipHistory, Payload, Recovery, Schedule, Tree};
use synod_wire::{Address, Anchor, ClusterId, Hash, Incarnation, Term, Token};

/// The whole replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Hash of Genesis.
    pub log_id: Option<Hash>,
    /// The cluster that Genesis names.
    pub cluster: Option<ClusterId>,
    /// The counter.
    pub value: u64,
    /// The newest increments, oldest first.
    pub operations: VecDeque<Operation>,
    /// The number of all increments.
    pub operations_total: u64,
    /// The results of increments that had an idempotency key.
    pub keys: Keys,
    /// The current term.
    pub term: Option<TermRecord>,
    /// A bounded list of earlier terms, oldest first.
    pub terms: Vec<TermRecord>,
    /// The current membership.
    pub members: Option<MembersRecord>,
    /// Genesis and the earlier memberships.
    pub charter: MembershipHistory,
    /// The highest incarnation of each token that any membership has listed.
    pub incarnations: BTreeMap<Token, Incarnation>,
    /// The newest alarms.
    pub alarms: VecDeque<Alarm>,
    /// The last applied index, including Raft's own entries, or 0.
    pub applied_index: u64,
    /// Highest time of any entry.
    pub log_time_ms: u64,
    /// The number of terms whose leader was elected by recovering voters.
    pub cold_starts: u64,
    /// The number of terms that began after owners accepted a loss.
    pub recoveries: u64,
    /// The term mark that the last recovery gave up. Later marks count from it, as the contract takes only higher ones.
    pub let_go: Option<Anchor>,
    /// Credits, and the trades that moved them.
    pub accounts: Accounts,
    /// The Merkle tree over every applied entry.
    pub tree: Tree,
    /// When the next snapshot is due.
    pub pace: Schedule,
}

impl State {
    pub(super) fn join(log: LogState, counter: Counter) -> Self {
        Self {
            log_id: log.log_id,
            cluster: log.cluster,
            term: log.term.map(Into::into),
            terms: log.terms.into_iter().map(Into::into).collect(),
            members: log.members,
            charter: log.history,
            incarnations: log.incarnations,
            applied_index: log.applied_index,
            log_time_ms: log.log_time_ms,
            cold_starts: log.cold_starts,
            recoveries: log.recoveries,
            let_go: log.let_go,
            tree: log.tree,
            pace: log.schedule,
            value: counter.value,
            operations: counter.operations,
            operations_total: counter.operations_total,
            keys: counter.keys,
            alarms: counter.alarms,
            accounts: counter.accounts,
        }
    }

    fn split(self) -> (LogState, Counter) {
        let log = LogState {
            log_id: self.log_id,
            cluster: self.cluster,
            term: self.term.map(Into::into),
            terms: self.terms.into_iter().map(Into::into).collect(),
            members: self.members,
            history: self.charter,
            incarnations: self.incarnations,
            applied_index: self.applied_index,
            log_time_ms: self.log_time_ms,
            cold_starts: self.cold_starts,
            recoveries: self.recoveries,
            let_go: self.let_go,
            tree: self.tree,
            schedule: self.pace,
            level: synod_log::FeatureLevel::V1,
            archive: synod_log::Manifest::default(),
            salt_secret: synod_log::SaltSecret::default(),
        };
        let counter = Counter {
            value: self.value,
            operations: self.operations,
            operations_total: self.operations_total,
            keys: self.keys,
            sessions: Sessions::default(),
            alarms: self.alarms,
            accounts: self.accounts,
        };
        (log, counter)
    }

    /// Moves the fields into the current types for one call.
    fn with<R>(&mut self, change: impl FnOnce(&mut synod_log::State) -> R) -> R {
        let mut state = synod_log::State::default().with::<Counter>();
        let (log, counter) = take(self).split();
        *state.get_mut() = counter;
        state.log = log;
        let result = change(&mut state);
        *self = Self::join(take(&mut state.log), take(state.get_mut()));
        result
    }

    /// Records an entry without interpreting it.
    pub fn skip(&mut self, index: u64, entry: &Payload) {
        self.with(|state| state.log.record(index, entry));
    }

    /// Applies a committed entry, or raises an alarm.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        let applied = self.with(|state| state.apply(index, &Payload::Normal(entry.to_log())));
        let (outcome, _) = applied.expect("every body has a valid encoding");
        Outcome::of(
            index,
            outcome.map(|responses| responses.of::<Counter>().remove(0)),
        )
    }

    /// The result that an increment would have at this time, if its key already determines it.
    pub fn answer(&self, add: &Add, time_ms: u64) -> Option<Added> {
        self.keys.recall(ClientId::UNNAMED, add, time_ms)
    }

    /// Whether this anchor of the contract belongs to this log.
    pub fn has_anchor(&self, anchor: Anchor) -> bool {
        let mut terms = self.term.iter().chain(&self.terms);
        self.let_go == Some(anchor) || terms.any(|term| term.anchor == anchor)
    }
}

/// A term as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermRecord {
    /// The contract's term.
    pub term: Term,
    /// The term's leader.
    pub leader: Token,
    /// The leader's registration.
    pub incarnation: Incarnation,
    /// The `elect` transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// The index of the `TermStart`.
    pub index: u64,
    /// The term mark that the contract stores for this term at the next election.
    pub anchor: Anchor,
    /// The nodes that voted while they were recovering.
    pub voted_muted: Vec<Token>,
    /// Those of them whose owners accepted a loss of data.
    pub recovered: Vec<Token>,
    /// The term mark that its entry names as given up, if it names one.
    pub let_go: Option<Anchor>,
    /// The time of its entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The wallet that the term's first increment named. Later increments must name the same one.
    pub author: Option<Address>,
}

impl TermRecord {
    /// The entry that began it, which may be gone from the log.
    pub fn entry(&self) -> Entry {
        let body = Body::TermStart {
            term: self.term,
            leader: self.leader,
            incarnation: self.incarnation,
            tx: self.tx,
            block: self.block,
            voted_muted: self.voted_muted.clone(),
            recovery: self.let_go.map(|let_go| Recovery {
                by: self.recovered.clone(),
                let_go,
            }),
        };
        Entry {
            time_ms: self.time_ms,
            body,
        }
    }
}

impl From<synod_log::TermRecord> for TermRecord {
    fn from(record: synod_log::TermRecord) -> Self {
        Self {
            term: record.term,
            leader: record.leader,
            incarnation: record.incarnation,
            tx: record.tx,
            block: record.block,
            index: record.index,
            anchor: record.anchor,
            voted_muted: record.voted_muted,
            recovered: record.recovered,
            let_go: record.let_go,
            time_ms: record.time_ms,
            author: record.author,
        }
    }
}

impl From<TermRecord> for synod_log::TermRecord {
    fn from(record: TermRecord) -> Self {
        Self {
            term: record.term,
            leader: record.leader,
            incarnation: record.incarnation,
            tx: record.tx,
            block: record.block,
            index: record.index,
            anchor: record.anchor,
            voted_muted: record.voted_muted,
            recovered: record.recovered,
            let_go: record.let_go,
            time_ms: record.time_ms,
            author: record.author,
        }
    }
}

/// What applying one entry did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It was one of Raft's own entries, which the state ignores.
    Engine,
    /// The log is bootstrapped.
    Genesis,
    /// `true`: this is the first of its term and fixes the leader; `false`: a no-op.
    TermStarted(bool),
    /// The membership has taken effect.
    Members,
    /// What became of each increment of the entry, in its order.
    Incremented(Vec<Added>),
    /// The log has decided this trade, by this entry or an earlier one.
    Settled(Decided),
    /// A settlement that decides nothing, or a `Close` that closes nothing: it is about a session that has ended.
    Void,
    /// An incarnation's messages end here.
    Closed,
    /// A no-op with an alarm.
    Refused(Alarm),
}

impl Outcome {
    pub(super) fn of(index: u64, outcome: synod_log::Outcome<Response>) -> Self {
        use synod_log::Outcome as New;
        match outcome {
            New::Genesis => Self::Genesis,
            New::TermStarted(first) => Self::TermStarted(first),
            New::Members => Self::Members,
            New::Applied(Response::Incremented(added)) => Self::Incremented(added),
            New::Applied(Response::Settled(decided)) => Self::Settled(decided),
            New::Applied(Response::Void) => Self::Void,
            New::Applied(Response::Closed) => Self::Closed,
            New::Applied(Response::Refused(alarm)) => Self::Refused(alarm),
            New::Rejected(violation, entry) => {
                let alarm = AlarmKind::of(violation).map(|kind| Alarm::new(index, &entry, kind));
                alarm.map_or(Self::Void, Self::Refused)
            }
            // A released body cannot cause a newer outcome.
            _ => Self::Engine,
        }
    }
}
