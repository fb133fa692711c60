//! Fixtures for this crate's tests: two small state machines, and builders for entries and stores.

pub(crate) mod alone;
mod applications;
mod checkpoints;
mod levels;
mod pipeline;
mod pruning;

use crate::format::extend;
use crate::format::types::{LogEntry, LogId, Membership, Vote};
use crate::machines::encode_commands;
use crate::storage::LogStore;
use crate::storage::disk::Owner;
use crate::test_cluster::App;
use crate::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use synod_wire::{BlockRef, Hash, Incarnation, Term, Token, Wh};
use world::CLUSTER;

/// Adds up numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub value: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Up {
    /// Tells entries apart.
    pub author: [u8; 20],
    pub counts: Vec<u8>,
}

impl StateMachine for Tally {
    const NAME: &'static str = "tally";
    const TAG: u8 = 3;
    const LEVEL: crate::FeatureLevel = crate::FeatureLevel::V1;
    type Command = Up;
    type Response = u64;
    type Snapshot = Self;

    fn validate(up: &Up) -> Result<(), &'static str> {
        up.counts.first().map(drop).ok_or("nothing to add")
    }

    fn apply(&mut self, _: &mut Context, up: Up) -> u64 {
        self.value += up.counts.into_iter().map(u64::from).sum::<u64>();
        self.value
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Result<Self, &'static str> {
        Ok(snapshot)
    }
}

/// At level 2, [`Notes`] archives the text of each key from this one on.
pub(crate) const ARCHIVED: u64 = 1 << 62;

/// A map that also counts the memberships which it has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notes {
    pub notes: BTreeMap<u64, String>,
    pub memberships: u64,
}

impl StateMachine for Notes {
    const NAME: &'static str = "notes";
    const TAG: u8 = 200;
    const LEVEL: crate::FeatureLevel = crate::FeatureLevel::V1;
    type Command = (u64, String);
    /// The entry's index and the previous text.
    type Response = (u64, Option<String>);
    type Snapshot = (BTreeMap<u64, String>, u64);

    fn apply(&mut self, context: &mut Context, (key, text): Self::Command) -> Self::Response {
        if key >= ARCHIVED && context.log().level >= FeatureLevel::V2 {
            context.archive(key - ARCHIVED, text.clone().into_bytes());
        }
        (context.index(), self.notes.insert(key, text))
    }

    fn observe(&mut self, context: &mut Context, event: Event) {
        if matches!(event, Event::LevelRaised(FeatureLevel::V2)) {
            for (key, text) in self.notes.range(ARCHIVED..) {
                context.archive(key - ARCHIVED, text.clone().into_bytes());
            }
        }
        self.memberships += u64::from(matches!(event, Event::Control(Control::Members { .. })));
    }

    fn snapshot(&self) -> Self::Snapshot {
        (self.notes.clone(), self.memberships)
    }

    fn restore((notes, memberships): Self::Snapshot) -> Result<Self, &'static str> {
        Ok(Self { notes, memberships })
    }
}

/// The test cluster, running [`Notes`] and [`Tally`].
pub(crate) mod world {
    pub(crate) use crate::test_cluster::*;

    pub(crate) type World = crate::test_cluster::World<super::Tally>;
    pub(crate) type Node = crate::test_cluster::Node<super::Tally>;
    pub(crate) type Post = crate::test_cluster::Post<super::Tally>;
    pub(crate) use super::app::up;
}

impl App for Tally {
    type Machine = Self;
    type Replica = Handle<Self>;

    fn application() -> Application {
        app::application()
    }

    fn replica(log: &Log) -> Self::Replica {
        log.handle()
    }

    fn handle(replica: &Self::Replica) -> &Handle<Self> {
        replica
    }

    fn up(token: u64) -> Proposal<Up> {
        app::up(token)
    }

    fn is_counted(outcome: &Outcome<u64>) -> bool {
        matches!(outcome, Outcome::Applied(_))
    }

    fn value(machine: &Self) -> u64 {
        machine.value
    }
}

pub(crate) mod app {
    use super::*;

    pub(crate) type Replica = Handle<Tally>;

    pub(crate) fn application() -> Application {
        Application::default().with::<Notes>().with::<Tally>()
    }

    /// Adds one.
    pub(crate) fn up(token: u64) -> Proposal<Up> {
        let (author, counts) = ([u8::try_from(token).unwrap(); 20], vec![1]);
        Proposal::Command(Up { author, counts })
    }
}

pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

pub(crate) fn vote(term: u64, voted_for: u64, committed: bool) -> Vote {
    Vote {
        term,
        voted_for,
        committed,
    }
}

pub(crate) fn entry(time_ms: u64, proposal: Proposal<Up>) -> Entry {
    let body = match proposal {
        Proposal::Control(control) => extend(Vec::new(), &control),
        Proposal::Command(up) => encode_commands::<Tally>(&[up]).unwrap().bytes,
        Proposal::RaiseLevel(raise) => raise.encode(),
    };
    Entry::new(time_ms, &body)
}

pub(crate) fn normal(log_id: LogId, time_ms: u64, proposal: Proposal<Up>) -> LogEntry {
    let payload = Payload::Normal(entry(time_ms, proposal));
    LogEntry { log_id, payload }
}

/// A command of about `len` bytes.
pub(crate) fn large(len: usize) -> Proposal<Up> {
    let (author, counts) = ([1; 20], vec![1; len]);
    Proposal::Command(Up { author, counts })
}

/// A configuration with these voter sets. Its nodes are the voters and `named`.
pub(crate) fn voters(term: u64, index: u64, sets: &[&[u64]], named: &[u64]) -> LogEntry {
    let nodes = sets
        .iter()
        .copied()
        .flatten()
        .chain(named)
        .copied()
        .collect();
    let sets = sets
        .iter()
        .map(|set| set.iter().copied().collect())
        .collect();
    LogEntry {
        log_id: id(term, index),
        payload: Payload::Membership(Membership { sets, nodes }),
    }
}

pub(crate) fn genesis(snapshot_after_bytes: u64) -> Control {
    Control::Genesis {
        cluster: CLUSTER,
        block: BlockRef::default(),
        members: vec![Token(1)],
        initial_credit: Wh(100_000),
        snapshot_after_bytes,
    }
}

/// A term that token 1 leads.
pub(crate) fn start(term: u64, muted: &[u64]) -> Control {
    Control::TermStart {
        term: Term(term),
        leader: Token(1),
        incarnation: Incarnation(1),
        tx: Hash([7; 32]),
        block: term,
        voted_muted: muted.iter().copied().map(Token).collect(),
        recovery: None,
    }
}

pub(crate) fn owner(token: Token) -> Owner {
    let layout = String::new();
    Owner {
        cluster: CLUSTER,
        token,
        layout,
        highest: FeatureLevel::LATEST,
    }
}

pub(crate) fn open_store(dir: &Path) -> LogStore {
    LogStore::open(dir, &owner(Token(1))).unwrap()
}

/// Appends entries and waits until they are durable.
pub(crate) async fn append(store: &LogStore, entries: Vec<LogEntry>) -> io::Result<()> {
    let (done, flushed) = tokio::sync::oneshot::channel();
    store
        .append(entries, Box::new(|result| drop(done.send(result))))
        .await?;
    flushed.await.map_err(io::Error::other)?
}
