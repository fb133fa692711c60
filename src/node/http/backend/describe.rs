//! What the log says, in the words of the API.

use super::{Late, NodeBackend, admission, text_keys, trades};
use crate::http::Reader;
use crate::observe::metrics::{Queues, Shown};
use crate::observe::status::{Missing, PeerStatus, StatusSnapshot};
use std::collections::BTreeMap;
use synod_api::types;
use synod_cluster::Health;
use synod_counter::{Alarm, Engine, Operation, TermRecord};

impl Late {
    pub(super) fn describe(&self, status: &mut types::Status) {
        let view = self.engine.view();
        status.unasked_elections = self.engine.unasked_elections();
        status.gate_refusals = text_keys(self.gate.refusals());
        status.log.position = types::Position {
            raft_term: view.position.raft_term,
            index: view.position.index,
        };
        status.log.begins = view.begins;
        status.log.cut = view.cut;
        status.log.fault.clone_from(&view.fault);
        status.log.full.clone_from(&view.full);
        status.log.committed = view.committed;
        status.log.applied = view.applied;
        status.log.role = format!("{:?}", view.role).to_lowercase();
        self.engine.with_state(|state| {
            status.counter_value = state.value;
            status.log.root = state.tree.root().to_string();
            status.log.log_id = state.log_id.map(|id| id.to_string());
            status.log_term = state.term.as_ref().map(log_term);
            status.log_terms = state
                .terms
                .iter()
                .chain(state.term.as_ref())
                .map(log_term)
                .collect();
            status.cold_starts = state.cold_starts;
            status.recoveries = state.recoveries;
            status.alarms = state.alarms.iter().map(ToString::to_string).collect();
        });
    }
}

impl Late {
    /// What only metrics show.
    pub(super) fn measure(&self, facts: &StatusSnapshot, shown: &mut Shown) {
        self.engine.with_state(|state| {
            shown.cold_starts = state.cold_starts;
            shown.recoveries = state.recoveries;
            shown.trades = state.accounts.trades().len() as u64;
        });
        shown.disk_full = facts.full.is_some();
        shown.log_stopped = self.engine.view().fault.is_some();
        shown.queues = Queues {
            increments: self.engine.increments_waiting(),
            unsynced: self.engine.entries_unsynced(),
            held_back: facts.ledger.buffered,
            undecided: facts.ledger.open.len() as u64,
        };
    }
}

impl NodeBackend {
    /// What this reader may know.
    pub(super) fn facts_for(&self, reader: Reader) -> StatusSnapshot {
        let facts = self.board.read();
        let mut facts = match reader {
            Reader::Own => facts,
            Reader::Stranger => facts.for_strangers(),
        };
        admission::explain(&mut facts, &self.rejected_by());
        facts
    }

    /// Metrics show what `/status` shows: told from the same facts at the same moment.
    pub(super) fn show(&self, facts: &StatusSnapshot) {
        let engine = self.late.get().map(|late| &late.engine);
        if let Some(late) = self.late.get() {
            self.metrics.show_gate(late.gate.refusals());
        }
        let value = engine.map_or(0, |engine| engine.with_state(|state| state.value));
        self.metrics.show_progress(facts);
        self.metrics.show(|shown| {
            shown.counter_value = value;
            shown.term = facts.view.as_ref().map_or(0, |view| view.term.0);
            shown.is_leader = facts.in_office;
            shown.muted = facts.muted;
            shown.members = facts.view.as_ref().map_or(0, |view| {
                view.members.iter().filter(|m| m.active).count() as u64
            });
            shown.unasked_elections = engine.map_or(0, Engine::unasked_elections);
            shown.chain_block = facts.view.as_ref().map_or(0, |view| view.block.number);
            shown.chain_reachable = facts.chain_trouble.is_none();
            shown.gas = facts.gas;
            shown.listeners = self.events.listeners();
            shown.applied_index = engine.map_or(0, |engine| engine.view().applied);
            if let Some(late) = self.late.get() {
                late.measure(facts, shown);
            }
        });
    }

    /// A page of the entries that alarms are about, and who contradicts himself.
    pub(super) fn proofs_from(&self, from: u64, limit: u32) -> types::Proofs {
        let told = |alarm: &&Alarm| !alarm.bytes.is_empty() && alarm.index >= from;
        let late = self.late.get();
        // the log keeps few, and one entry may raise several
        let mut alarms: BTreeMap<u64, String> = late.map_or_else(BTreeMap::new, |late| {
            late.engine.with_state(|state| {
                let proofs = state.alarms.iter().filter(told);
                let proofs = proofs.map(|alarm| (alarm.index, hex::encode(&alarm.bytes)));
                proofs.collect()
            })
        });
        let next = alarms.keys().nth(limit as usize).copied();
        if let Some(next) = next {
            drop(alarms.split_off(&next));
        }
        types::Proofs {
            alarms,
            contradictions: trades::contradictions(&self.board.read()),
            next,
        }
    }
}

pub(super) fn missing(missing: &Missing) -> types::Missing {
    types::Missing {
        what: missing.what.to_owned(),
        expected: missing.expected.clone(),
        found: missing.found.clone(),
        remedy: missing.remedy.clone(),
    }
}

pub(super) fn operation(operation: &Operation) -> types::Operation {
    types::Operation {
        timestamp: operation.timestamp_ms as f64 / 1_000.0,
        operation: "increment".to_owned(),
        new_value: operation.new_value,
        count: operation.count,
        leader: operation.leader.to_string(),
        index: operation.index,
    }
}

pub(super) fn state(own: bool, peer: Option<&PeerStatus>) -> &'static str {
    match peer {
        _ if own => "SELF",
        None => "UNKNOWN",
        Some(peer) if peer.age_ms.is_none() => "UNKNOWN",
        Some(peer) => match peer.health {
            Health::Alive => "ALIVE",
            Health::Suspected => "SUSPECTED",
            Health::Failed => "FAILED",
        },
    }
}

fn log_term(record: &TermRecord) -> types::LogTerm {
    types::LogTerm {
        term: record.term.0,
        leader: record.leader.0,
        incarnation: record.incarnation.0,
        tx: record.tx.to_string(),
        block: record.block,
        voted_muted: record.voted_muted.iter().map(|token| token.0).collect(),
        recovered: record.recovered.iter().map(|token| token.0).collect(),
    }
}
