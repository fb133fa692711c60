//! `GET /metrics`, in the OpenMetrics text format.

use super::prelude::*;
use crate::observe::metrics::{Queues, Shown};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) async fn metrics(State(backend): State<Shared>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, OPEN_METRICS)], backend.metrics())
}

impl NodeBackend {
    /// Metrics and `/status` come from the same status snapshot.
    pub(super) fn update_metrics(&self, snapshot: &StatusSnapshot) {
        let (log, view) = (self.replica(), snapshot.view.as_ref());
        if let Some(registered) = self.registered.get() {
            self.metrics.show_gate(registered.gate.refusals());
            let level = registered.log.feature_level();
            self.metrics.show_feature_level(level.get());
            self.metrics.show_timings(registered.log.timings());
            self.metrics.show_archive(registered.log.archive_status());
            self.metrics
                .show_checkpoints(registered.log.checkpoint_stats());
        }
        let value = self.with_state(|state| state.value);
        self.metrics.show_progress(snapshot);
        self.metrics.show(|shown| {
            shown.counter_value = value;
            shown.term = view.map_or(0, |view| view.term.0);
            shown.is_leader = snapshot.is_leading;
            shown.muted = snapshot.muted;
            let members = view.iter().flat_map(|view| &view.members);
            shown.members = members.filter(|m| m.active).count() as u64;
            shown.unasked_elections = log.map_or(0, |log| log.unasked_elections());
            shown.chain_block = view.map_or(0, |view| view.block.number);
            shown.chain_reachable = snapshot.chain_trouble.is_none();
            shown.gas = snapshot.gas;
            shown.listeners = self.events.listeners();
            shown.applied_index = log.map_or(0, |log| log.status().applied);
            if let Some(registered) = self.registered.get() {
                registered.measure(snapshot, shown);
            }
        });
    }
}

impl Registered {
    fn measure(&self, snapshot: &StatusSnapshot, shown: &mut Shown) {
        self.log.read_local(|state| {
            shown.cold_starts = state.log.cold_starts;
            shown.recoveries = state.log.recoveries;
            shown.trades = state.accounts.trades_total();
        });
        shown.disk_full = snapshot.full.is_some();
        shown.log_stopped = self.log.status().fault.is_some();
        shown.queues = Queues {
            increments: self.log.increments().waiting(),
            unsynced: self.log.entries_unsynced(),
            held_back: snapshot.ledger.buffered,
            undecided: snapshot.ledger.open.len() as u64,
        };
    }
}
