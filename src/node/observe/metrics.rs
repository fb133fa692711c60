//! The node's metrics. `/metrics` and `/status` read the same numbers.
//!
//! Frames, attestation requests and renewals are counted here. Every other value belongs to another component, and is
//! either reported with a `show` method or read from its source during a scrape. `export` and `standard` list them.

mod counters;
#[cfg(test)]
mod docs_tests;
mod export;
mod standard;

use crate::lock;
use crate::observe::status::{Gas, StatusSnapshot};
use crate::observe::trace::Trace;
use crate::observe::volumes::Published;
use counters::{FrameCounters, LabelledCounters, Labels};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use synod_api::types::{AnchorStatus, BackupSchedule, Tcb, TraceEvent};
use synod_chain::Chain;
use synod_log::{ArchiveStatus, CheckpointStats, Timings};
use synod_net::links::{LinkStats, Links};
use synod_net::paths::PeerPath;
use synod_net::udp::{Tally, Udp, UdpStats};
use synod_wire::Token;
use synod_wire::message::Kind;

/// Values that other components own, as last reported with [`Metrics::show`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    /// The counter value applied on this node.
    pub counter_value: u64,
    /// The contract's election term.
    pub term: u64,
    /// This node is the leader.
    pub is_leader: bool,
    /// This node is recovering, and cannot vote, sign or serve reads.
    pub muted: bool,
    /// Active members in the contract.
    pub members: u64,
    /// Elections that Raft started on its own timer. More than 0 is a bug.
    pub unasked_elections: u64,
    /// The latest block number that this node has read.
    pub chain_block: u64,
    /// The last read of the chain succeeded.
    pub chain_reachable: bool,
    /// The last log index applied.
    pub applied_index: u64,
    /// Elections in which restarted nodes voted using the log on their disk.
    pub cold_starts: u64,
    /// Recoveries in which owners accepted data loss.
    pub recoveries: u64,
    /// The disk is full.
    pub disk_full: bool,
    /// This node has stopped replicating.
    pub log_stopped: bool,
    /// Trades with a committed outcome.
    pub trades: u64,
    /// Clients connected to `/events`.
    pub listeners: u64,
    /// Queue lengths.
    pub queues: Queues,
    /// The wallet's funds, once they have been read.
    pub gas: Option<Gas>,
}

/// Current lengths of the node's bounded queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Increments waiting to be batched into a log entry.
    pub increments: u64,
    /// Log entries not yet synced to disk.
    pub unsynced: u64,
    /// Messages buffered for causal delivery.
    pub held_back: u64,
    /// Trades without a committed outcome.
    pub undecided: u64,
}

/// A snapshot of the metrics, for `/status`. The maps hold only labels that have occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Frames sent, by kind.
    pub sent: BTreeMap<String, u64>,
    /// Frames received, by kind.
    pub received: BTreeMap<String, u64>,
    /// Frames received, by path and then by kind. Every path is present.
    pub by_way: BTreeMap<String, BTreeMap<String, u64>>,
    /// Frames rejected, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Raft messages rejected by fencing, by reason.
    pub gate_refusals: BTreeMap<String, u64>,
    /// Invalid log entries, by kind.
    pub alarms: BTreeMap<String, u64>,
    /// Attestation requests that got no quote, by reason.
    pub attestations_refused: BTreeMap<String, u64>,
    /// Attempts to renew the registration, by outcome.
    pub renewals: BTreeMap<String, u64>,
    /// Unix time at which the registration expires, or 0 before registration.
    pub evidence_until: u64,
    /// Statistics of the peer links.
    pub links: LinkStats,
    /// Statistics of the UDP sockets.
    pub udp: UdpStats,
    /// The reported values.
    pub shown: Shown,
}

/// The metrics of one node.
pub struct Metrics {
    values: Arc<Values>,
    registry: Registry,
    /// Its names get no prefix, and its lines must keep their order.
    standard: Registry,
    pub(crate) trace: Trace,
}

#[derive(Default)]
struct Values {
    sent: FrameCounters,
    received: FrameCounters,
    /// In the order of [`PeerPath::ALL`]. They share the family `arrived`.
    by_path: [FrameCounters; PeerPath::ALL.len()],
    arrived: Family<Labels, Counter>,
    refused: LabelledCounters,
    attestations_refused: LabelledCounters,
    renewals: LabelledCounters,
    evidence_until: Gauge<u64, AtomicU64>,
    gas_low: Gauge<u64, AtomicU64>,
    feature_level: Gauge,
    takes_writes: Gauge,
    writes_stalled: Gauge,
    hashes_pending: Gauge,
    hashes_unreadable: Gauge,
    import_abandoned: Gauge,
    volumes: Mutex<Arc<Vec<Published>>>,
    gate_refusals: Mutex<Tally>,
    alarms: Mutex<Tally>,
    shown: Mutex<Shown>,
    tcb: Mutex<Option<Tcb>>,
    anchor: Mutex<Option<AnchorStatus>>,
    checked_anchor: Mutex<(synod_wire::Term, u64)>,
    /// With the seconds since the last backup.
    backups: Mutex<Option<(BackupSchedule, u64)>>,
    kv: Mutex<synod_etcd::Metrics>,
    archive: Mutex<ArchiveStatus>,
    checkpoints: Mutex<CheckpointStats>,
    timings: Mutex<Timings>,
    links: OnceLock<Links>,
    udp: OnceLock<Arc<Udp>>,
    chain: OnceLock<Chain>,
    data_dir: OnceLock<PathBuf>,
}

impl Default for Metrics {
    fn default() -> Self {
        let arrived = Family::default();
        let values = Arc::new(Values {
            by_path: PeerPath::ALL.map(|path| FrameCounters::for_path(&arrived, path)),
            arrived,
            ..Values::default()
        });
        let mut registry = Registry::with_prefix("synod");
        registry.register_collector(Box::new(Arc::clone(&values)));
        let mut standard = Registry::default();
        standard.register_collector(Box::new(standard::Standard(Arc::clone(&values))));
        Self {
            values,
            standard,
            registry,
            trace: Trace::default(),
        }
    }
}

impl Metrics {
    /// Counts a sent frame.
    pub fn frame_sent(&self, kind: Kind) {
        self.values.sent.inc(kind);
    }

    pub(crate) fn show_hashes_pending(&self, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.values.hashes_pending.set(count);
    }

    pub(crate) fn show_hashes_unreadable(&self, unreadable: bool) {
        self.values.hashes_unreadable.set(unreadable.into());
    }

    /// Counts a received and verified frame.
    pub fn frame_received(&self, kind: Kind, path: PeerPath) {
        self.values.received.inc(kind);
        if let Some(at) = PeerPath::ALL.iter().position(|known| *known == path) {
            self.values.by_path[at].inc(kind);
        }
    }

    /// Traces a frame that was just counted, or relayed.
    pub(crate) fn trace_frame(&self, event: TraceEvent, peer: Option<Token>, frame: &[u8]) {
        self.trace.frame(event, peer, frame, |kind| match event {
            TraceEvent::Send => self.values.sent.get(kind),
            TraceEvent::Receive => self.values.received.get(kind),
            _ => None,
        });
    }

    /// Counts a rejected frame. Most reasons come from [`synod_wire::signed::Refused::label`].
    pub fn frame_refused(&self, reason: &'static str) {
        self.values.refused.inc_by("reason", reason, 1);
    }

    /// Counts a batch of rejected frames.
    pub fn frames_refused(&self, tally: &Tally) {
        for (reason, count) in tally {
            self.values.refused.inc_by("reason", reason, *count);
        }
    }

    /// Counts an attestation request that got no quote.
    pub fn attestation_refused(&self, reason: &'static str) {
        self.values.attestations_refused.inc_by("reason", reason, 1);
    }

    /// Counts an attempt to renew the registration.
    pub fn renewal(&self, done: bool) {
        let outcome = if done { "done" } else { "failed" };
        self.values.renewals.inc_by("outcome", outcome, 1);
    }

    pub(crate) fn gas_low(&self, is_low: bool) {
        self.values.gas_low.set(is_low.into());
    }

    /// Reports the Unix time at which the registration expires.
    pub fn evidence_until(&self, until: u64) {
        self.values.evidence_until.set(until);
    }

    /// Reports the totals of Raft messages rejected by fencing, by reason.
    pub fn show_gate(&self, refusals: BTreeMap<&'static str, u64>) {
        *lock(&self.values.gate_refusals) = refusals;
    }

    /// Reports the totals of invalid log entries, by kind.
    pub fn show_alarms(&self, alarms: &BTreeMap<&'static str, u64>) {
        lock(&self.values.alarms).clone_from(alarms);
    }

    pub(crate) fn show_feature_level(&self, level: u8) {
        self.values.feature_level.set(level.into());
    }

    /// Updates the reported values.
    pub fn show(&self, change: impl FnOnce(&mut Shown)) {
        change(&mut lock(&self.values.shown));
    }

    pub(crate) fn show_progress(&self, status: &StatusSnapshot) {
        self.values.takes_writes.set(status.takes_writes().into());
        self.values.writes_stalled.set(status.is_stalled().into());
    }

    pub(crate) fn show_kv(&self, kv: synod_etcd::Metrics) {
        *lock(&self.values.kv) = kv;
    }

    pub(crate) fn show_import_abandoned(&self, is_abandoned: bool) {
        self.values.import_abandoned.set(is_abandoned.into());
    }

    pub(crate) fn show_volumes(&self, volumes: Vec<Published>) {
        *lock(&self.values.volumes) = Arc::new(volumes);
    }

    pub(crate) fn volumes(&self) -> Arc<Vec<Published>> {
        Arc::clone(&lock(&self.values.volumes))
    }

    pub(crate) fn show_timings(&self, timings: Timings) {
        *lock(&self.values.timings) = timings;
    }

    pub(crate) fn show_archive(&self, status: ArchiveStatus) {
        *lock(&self.values.archive) = status;
    }

    pub(crate) fn show_checkpoints(&self, stats: CheckpointStats) {
        *lock(&self.values.checkpoints) = stats;
    }

    pub(crate) fn show_anchor(&self, status: AnchorStatus) {
        *lock(&self.values.anchor) = Some(status);
    }

    pub(crate) fn show_checked_anchor(&self, recovery_term: synod_wire::Term, size: u64) {
        *lock(&self.values.checked_anchor) = (recovery_term, size);
    }

    /// The recovery term and the size of the anchor on chain. The size is 0 unless the anchor has passed this node's check.
    pub(crate) fn checked_anchor(&self) -> (synod_wire::Term, u64) {
        *lock(&self.values.checked_anchor)
    }

    pub(crate) fn anchor(&self) -> Option<AnchorStatus> {
        lock(&self.values.anchor).clone()
    }

    pub(crate) fn show_backups(&self, schedule: BackupSchedule, age_s: u64) {
        *lock(&self.values.backups) = Some((schedule, age_s));
    }

    pub(crate) fn backups(&self) -> Option<BackupSchedule> {
        lock(&self.values.backups).as_ref().map(|it| it.0.clone())
    }

    pub(crate) fn show_tcb(&self, tcb: Tcb) {
        *lock(&self.values.tcb) = Some(tcb);
    }

    pub(crate) fn tcb(&self) -> Option<Tcb> {
        lock(&self.values.tcb).clone()
    }

    /// Exports the statistics of these links. Only the first call has an effect.
    pub fn follow_links(&self, links: Links) {
        self.values.links.set(links).ok();
    }

    /// Exports the statistics of these sockets. Only the first call has an effect.
    pub fn follow_udp(&self, udp: Arc<Udp>) {
        self.values.udp.set(udp).ok();
    }

    /// Exports the request counts of this client. Only the first call has an effect.
    pub fn follow_chain(&self, chain: &Chain) {
        self.values.chain.set(chain.clone()).ok();
    }

    /// Exports the free space of this directory's file system. Only the first call has an effect.
    pub(crate) fn follow_disk(&self, data_dir: &Path) {
        self.values.data_dir.set(data_dir.to_owned()).ok();
    }

    /// Takes a snapshot.
    pub fn counted(&self) -> Counted {
        let values = &self.values;
        let owned = |tally: &Mutex<Tally>| string_keys(&lock(tally));
        let paths = PeerPath::ALL.map(|path| path.name().to_owned());
        let by_path = values.by_path.iter().map(FrameCounters::read);
        Counted {
            sent: values.sent.read(),
            received: values.received.read(),
            by_way: paths.into_iter().zip(by_path).collect(),
            refused: values.refused.read(),
            gate_refusals: owned(&values.gate_refusals),
            alarms: owned(&values.alarms),
            attestations_refused: values.attestations_refused.read(),
            renewals: values.renewals.read(),
            evidence_until: values.evidence_until.get(),
            links: values.link_stats(),
            udp: values.udp_stats(),
            shown: *lock(&values.shown),
        }
    }

    /// Encodes all metrics as OpenMetrics 1.0 text. The series of each metric have a fixed order.
    pub fn render(&self) -> String {
        let mut text = String::new();
        // Writing to a String cannot fail.
        prometheus_client::encoding::text::encode_registry(&mut text, &self.registry).ok();
        // A family is a hash map. Each metric starts with comment lines, and each series is one line.
        let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
        for series in lines.split_mut(|line| line.starts_with('#')) {
            series.sort_unstable();
        }
        let mut text = lines.concat();
        prometheus_client::encoding::text::encode(&mut text, &self.standard).ok();
        text
    }
}

pub(crate) fn string_keys(tally: &Tally) -> BTreeMap<String, u64> {
    BTreeMap::from_iter(tally.iter().map(|(key, count)| ((*key).to_owned(), *count)))
}

impl Values {
    fn link_stats(&self) -> LinkStats {
        self.links.get().map(Links::stats).unwrap_or_default()
    }

    fn udp_stats(&self) -> UdpStats {
        self.udp.get().map(|udp| udp.stats()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_of_a_metric_are_sorted() {
        let metrics = Metrics::default();
        let mut reasons = ["f", "b", "h", "d", "a", "g", "c", "e"];
        for reason in reasons {
            metrics.frame_refused(reason);
        }
        reasons.sort_unstable();
        let series = reasons.map(|it| format!("synod_frames_refused_total{{reason=\"{it}\"}} 1\n"));
        let expected = format!(
            "# TYPE synod_frames_refused counter\n{}# HELP ",
            series.concat()
        );
        let text = metrics.render();
        assert!(text.contains(&expected), "{text}");
    }

    #[test]
    fn status_and_prometheus_show_the_same_numbers() {
        let metrics = Metrics::default();
        metrics.frame_sent(Kind::Heartbeat);
        metrics.frame_sent(Kind::Heartbeat);
        metrics.frame_received(Kind::BallotRefused, PeerPath::Link);
        metrics.frame_refused("not a frame");
        metrics.show_gate(BTreeMap::from([("muted", 1)]));
        metrics.show_alarms(&BTreeMap::from([("wrong_trade", 2)]));
        metrics.show(|shown| {
            shown.term = 7;
            shown.muted = true;
            shown.cold_starts = 2;
            shown.recoveries = 1;
            shown.queues.increments = 5;
        });
        let counted = metrics.counted();
        assert!(
            !metrics.render().contains("evidence_expires"),
            "not registered"
        );
        metrics.evidence_until(1_800_000_000);
        metrics.renewal(true);
        metrics.attestation_refused("too_soon");
        assert_eq!(counted.sent, BTreeMap::from([("HEARTBEAT".to_owned(), 2)]));
        assert_eq!(counted.by_way["link"], counted.received);
        assert!(counted.by_way["unicast"].is_empty());
        assert_eq!(counted.refused["not a frame"], 1);
        let text = metrics.render();
        for line in [
            "synod_frames_sent_total{kind=\"HEARTBEAT\"} 2",
            "synod_frames_received_total{kind=\"BALLOT_REFUSED\"} 1",
            "synod_frames_arrived_total{kind=\"BALLOT_REFUSED\",way=\"link\"} 1",
            "synod_frames_refused_total{reason=\"not a frame\"} 1",
            "synod_gate_refusals_total{reason=\"muted\"} 1",
            "synod_alarms_total{kind=\"wrong_trade\"} 2",
            "synod_evidence_expires_timestamp_seconds 1800000000",
            "synod_evidence_renewals_total{outcome=\"done\"} 1",
            "synod_attestation_refused_total{reason=\"too_soon\"} 1",
            "synod_engine_timer_elections_total 0",
            "synod_term 7",
            "synod_muted 1",
            "synod_cold_starts 2",
            "synod_recoveries 1",
            "synod_disk_full 0",
            "synod_increments_waiting 5",
            "synod_is_leader 0",
            "# EOF",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is not in\n{text}"
            );
        }
    }
}
