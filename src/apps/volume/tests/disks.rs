//! The replicated state of a cluster. Commits go through the nodes' own state machines.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_kv::monotonic::NamedCounters;
use synod_kv::{NamespaceCommand, Namespaces, Response};
use synod_log::{Control, FeatureLevel, Outcome, Proposal, State, StateMachine, TermRecord};
use synod_proof::volume::{Commit, Room, Stage};
use synod_proof::{CounterAction, CounterOutcome, CounterRequest};
use synod_volume::{Entry, History, Note, ObjectChanges, Write};
use synod_wire::{Address, Anchor, BlockRef, ClusterId, Hash, Incarnation, Term, Token, Wh};

const APP: Address = Address([0xaa; 20]);
const NAME: &str = "data";

/// A counter and its objects at one moment.
#[derive(Clone, Default)]
pub(crate) struct View {
    pub counter: Option<Entry>,
    pub objects: BTreeMap<Bytes, Bytes>,
    pub history: History,
}

impl View {
    pub(crate) fn note(&self) -> Note {
        self.counter.as_ref().and_then(Note::of).unwrap_or_default()
    }
}

pub(crate) struct Disks {
    state: State,
    pub view: Arc<View>,
    pub reserved_bytes: u64,
}

/// Builds the request that a client sends for this write.
pub(crate) fn request(write: &Write, nonce: [u8; 32]) -> Commit {
    let term = write.history.recovery_term;
    let commit = Commit {
        request: CounterRequest {
            action: write
                .last
                .map_or(CounterAction::Create, |_| CounterAction::Advance),
            expected: write.last.map_or(0, |it| it.value),
            expected_digest: write.last.map(|it| Hash(it.digest)),
            digest: Hash(write.digest),
            note: write.note.to_vec(),
            accept_recovery: (term != 0).then_some(Term(term)),
            max_cold_starts: Some(write.history.cold_starts),
            ..CounterRequest::read(Some(APP), NAME, Hash(nonce))
        },
        deletes: write.changes.deletes.clone(),
        puts: write.changes.puts.clone(),
        reserve_bytes: write.changes.reserve_bytes,
        is_full: write.changes.is_full,
        summary: None,
    };
    assert!(write.note.len() <= 216, "the note leaves no room for a MAC");
    commit.check().unwrap();
    commit
}

fn empty_state() -> State {
    State::default()
        .with::<NamedCounters>()
        .with::<Namespaces>()
}

impl Clone for Disks {
    fn clone(&self) -> Self {
        let mut state = empty_state();
        state.log = self.state.log.clone();
        *state.get_mut() = self.counters();
        *state.get_mut() = Namespaces::restore(self.state.get::<Namespaces>().snapshot()).unwrap();
        Self {
            state,
            view: self.view.clone(),
            reserved_bytes: self.reserved_bytes,
        }
    }
}

impl Disks {
    pub(crate) fn new(quota_bytes: u64) -> Self {
        let genesis = Control::Genesis {
            cluster: ClusterId(Hash([1; 32])),
            block: BlockRef::default(),
            members: vec![Token(1)],
            initial_credit: Wh(0),
            snapshot_after_bytes: 1 << 30,
        };
        let mut state = empty_state();
        for (index, proposal) in [(1, genesis.into()), (2, Proposal::raise(FeatureLevel::V5))] {
            state
                .apply(index, &proposal.stamp::<Namespaces>(0).unwrap())
                .unwrap();
        }
        let mut disks = Self {
            state,
            view: Arc::default(),
            reserved_bytes: 0,
        };
        disks.set_quota(quota_bytes);
        disks
    }

    fn counters(&self) -> NamedCounters {
        self.state.get::<NamedCounters>().snapshot()
    }

    pub(crate) fn index(&self) -> u64 {
        self.state.log.applied_index
    }

    fn apply(&mut self, command: NamespaceCommand) -> Response {
        let entry = Proposal::Command(command).stamp::<Namespaces>(0).unwrap();
        let Outcome::Applied(responses) = self.state.apply(self.index() + 1, &entry).unwrap().0
        else {
            panic!("the log has ignored an entry");
        };
        responses.of::<Namespaces>().pop().unwrap().unwrap()
    }

    pub(crate) fn set_quota(&mut self, app_bytes: u64) {
        self.apply(NamespaceCommand::SetQuotas {
            app_bytes,
            all_apps_bytes: u64::MAX,
        });
    }

    /// Leaves in the log what the elections of this history would.
    pub(crate) fn set_history(&mut self, history: History) {
        let log = &mut self.state.log;
        (log.cold_starts, log.recoveries) = (history.cold_starts, history.recovery_term);
        log.terms = vec![TermRecord {
            term: Term(history.recovery_term),
            leader: Token(1),
            incarnation: Incarnation(1),
            tx: Hash::ZERO,
            block: 0,
            index: 0,
            anchor: Anchor::default(),
            voted_muted: vec![Token(1)],
            recovered: vec![Token(1)],
            let_go: None,
            time_ms: 0,
            author: None,
        }];
        Arc::make_mut(&mut self.view).history = history;
    }

    pub(crate) fn commit(&mut self, commit: Commit, staged: Vec<Bytes>) -> Room {
        let (commit, capacity_bytes) = (Box::new(commit), u64::MAX);
        let command = match staged.is_empty() {
            true => NamespaceCommand::Commit {
                commit,
                capacity_bytes,
            },
            false => NamespaceCommand::CommitStaged {
                commit,
                staged,
                capacity_bytes,
            },
        };
        let Response::Volume { room, .. } = self.apply(command) else {
            panic!("a commit has got another response");
        };
        self.update_view();
        self.reserved_bytes = room.reserved_bytes;
        room
    }

    pub(crate) fn stage(&mut self, last: &Entry, object: (Bytes, Bytes)) {
        let stage = Stage {
            volume: NAME.to_owned(),
            last: (last.value, Hash(last.digest)),
            puts: vec![object],
        };
        self.apply(NamespaceCommand::Stage {
            app: APP,
            stage: Box::new(stage),
            capacity_bytes: u64::MAX,
        });
        self.update_view();
    }

    fn update_view(&mut self) {
        let read = CounterRequest::read(Some(APP), NAME, Hash::ZERO);
        let found = self.counters().execute_if(&self.state.log, read, || false);
        let volume = self.state.get::<Namespaces>().volume(APP, NAME);
        self.view = Arc::new(View {
            counter: (found.outcome == CounterOutcome::Ok).then_some(Entry {
                value: found.state.value,
                digest: found.state.digest.0,
                note: found.state.note,
                written: History {
                    recovery_term: found.state.recovery_term.0,
                    cold_starts: found.state.cold_starts,
                },
                is_authentic: true,
            }),
            objects: volume
                .after(&[])
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            history: self.view.history,
        });
    }

    /// Changes objects without the counter, as a compromised node could.
    pub(crate) fn tamper(&mut self, changes: &ObjectChanges) {
        let (counters, view) = (self.counters(), self.view.clone());
        let write = Write {
            last: view.counter.as_ref(),
            history: view.history,
            digest: [0; 32],
            note: &[],
            changes,
        };
        self.commit(request(&write, [0; 32]), Vec::new());
        *self.state.get_mut() = counters;
        Arc::make_mut(&mut self.view)
            .counter
            .clone_from(&view.counter);
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        let costs = self
            .view
            .objects
            .iter()
            .map(|(name, value)| name.len() + value.len() + 128);
        costs.sum::<usize>() as u64
    }
}
