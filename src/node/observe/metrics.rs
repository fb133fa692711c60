//! What this node has counted: one set of numbers behind both `/metrics` (Prometheus text) and `/status`.
//! Counters are cheap to raise from anywhere; gauges are shown as last told. Nothing decides by them.

mod families;
#[cfg(test)]
mod pages;
mod progress;
mod queues;
mod requests;
mod tcb;

pub use queues::Queues;

use crate::observe::status::Gas;
use families::{by, by_way, raise};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use synod_api::types::Tcb;
use synod_net::links::{LinkStats, Links};
use synod_net::paths::PeerPath;
use synod_net::udp::{Tally, Udp, UdpStats};
use synod_wire::message::Kind;

/// Values that are shown as last told, not counted here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    /// The counter, as applied here.
    pub counter_value: u64,
    /// The contract's election term.
    pub term: u64,
    /// We are the leader in office.
    pub is_leader: bool,
    /// We may not vote, sign or answer reads.
    pub muted: bool,
    /// Active members in the contract.
    pub members: u64,
    /// Elections that the engine began without being asked; more than 0 is a bug.
    pub unasked_elections: u64,
    /// The chain's newest block as read here.
    pub chain_block: u64,
    /// The last read of the chain succeeded.
    pub chain_reachable: bool,
    /// Last index applied.
    pub applied_index: u64,
    /// How often muted voters elected by their disks.
    pub cold_starts: u64,
    /// How often owners went on although something of the log was lost.
    pub recoveries: u64,
    /// Nothing can be written here.
    pub disk_full: bool,
    /// This node takes no part in the log any more.
    pub log_stopped: bool,
    /// Trades that the log has decided.
    pub trades: u64,
    /// Who listens to `/events`.
    pub listeners: u64,
    /// What waits.
    pub queues: Queues,
    /// The wallet, once it was looked at.
    pub gas: Option<Gas>,
}

/// A copy for `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Frames sent, by kind; kinds that occurred.
    pub sent: BTreeMap<String, u64>,
    /// Frames received, by kind.
    pub received: BTreeMap<String, u64>,
    /// The same by way, then kind.
    pub by_way: BTreeMap<String, BTreeMap<String, u64>>,
    /// Datagrams refused, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Ballots and proposals that our own gates refused, by reason.
    pub gate_refusals: BTreeMap<String, u64>,
    /// Entries of the log that did nothing, wholly or in part, by [`synod_counter::AlarmKind::name`].
    pub alarms: BTreeMap<String, u64>,
    /// Strangers' and members' challenges that got no quote, by reason.
    pub attestations_refused: BTreeMap<String, u64>,
    /// Renewals of the registration that were tried, by outcome.
    pub renewals: BTreeMap<String, u64>,
    /// End of the registration, unix seconds; 0 = nothing is registered.
    pub evidence_until: u64,
    /// The links.
    pub links: LinkStats,
    /// The datagram sockets.
    pub udp: UdpStats,
    /// Gauges.
    pub shown: Shown,
}

/// The numbers of one node.
pub struct Metrics {
    numbers: Arc<Numbers>,
    registry: Registry,
}

#[derive(Default)]
struct Numbers {
    sent: PerKind,
    received: PerKind,
    by_way: [PerKind; PeerPath::ALL.len()],
    refused: Mutex<BTreeMap<&'static str, u64>>,
    gate_refusals: Mutex<BTreeMap<&'static str, u64>>,
    alarms: Mutex<BTreeMap<&'static str, u64>>,
    attestations_refused: Mutex<BTreeMap<&'static str, u64>>,
    renewals: Mutex<BTreeMap<&'static str, u64>>,
    /// 0 = nothing is registered.
    evidence_until: AtomicU64,
    shown: Mutex<Shown>,
    tcb: Mutex<Option<Tcb>>,
    progress: progress::Progress,
    links: OnceLock<Links>,
    udp: OnceLock<Arc<Udp>>,
    chain: OnceLock<synod_chain::Chain>,
}

/// One atomic per kind of frame, in the order of [`Kind::ALL`].
#[derive(Default)]
struct PerKind([AtomicU64; Kind::ALL.len()]);

impl Default for Metrics {
    fn default() -> Self {
        let numbers = Arc::new(Numbers::default());
        let mut registry = Registry::with_prefix("synod");
        registry.register_collector(Box::new(Arc::clone(&numbers)));
        Self { numbers, registry }
    }
}

impl Metrics {
    /// A frame went out.
    pub fn frame_sent(&self, kind: Kind) {
        self.numbers.sent.raise(kind);
    }

    /// A frame verified, and came this way.
    pub fn frame_received(&self, kind: Kind, way: PeerPath) {
        self.numbers.received.raise(kind);
        let at = PeerPath::ALL.iter().position(|w| *w == way);
        if let Some(kinds) = at.and_then(|at| self.numbers.by_way.get(at)) {
            kinds.raise(kind);
        }
    }

    /// A datagram was not read, see [`synod_wire::seal::Refused::label`].
    pub fn frame_refused(&self, reason: &'static str) {
        raise(&self.numbers.refused, reason);
    }

    /// The same for many at once.
    pub fn frames_refused(&self, tally: &Tally) {
        let mut refused = lock(&self.numbers.refused);
        for (reason, more) in tally {
            let n = refused.entry(*reason).or_default();
            *n = n.saturating_add(*more);
        }
    }

    /// A stranger got no quote.
    pub fn attestation_refused(&self, reason: &'static str) {
        raise(&self.numbers.attestations_refused, reason);
    }

    /// A renewal of the registration was tried.
    pub fn renewal(&self, done: bool) {
        raise(&self.numbers.renewals, if done { "done" } else { "failed" });
    }

    /// The registration ends then, unix seconds.
    pub fn evidence_until(&self, until: u64) {
        self.numbers.evidence_until.store(until, Ordering::Relaxed);
    }

    /// What the gate before the engine has refused so far, by reason.
    pub fn show_gate(&self, refusals: BTreeMap<&'static str, u64>) {
        *lock(&self.numbers.gate_refusals) = refusals;
    }

    /// Entries of the log that did not fit, so far, by kind.
    pub fn show_alarms(&self, alarms: &BTreeMap<&'static str, u64>) {
        lock(&self.numbers.alarms).clone_from(alarms);
    }

    /// Tell a gauge.
    pub fn show(&self, change: impl FnOnce(&mut Shown)) {
        change(&mut lock(&self.numbers.shown));
    }

    /// Count these links too; the first call counts.
    pub fn follow_links(&self, links: Links) {
        self.numbers.links.set(links).ok();
    }

    /// Count these sockets too; the first call counts.
    pub fn follow_udp(&self, udp: Arc<Udp>) {
        self.numbers.udp.set(udp).ok();
    }

    /// A copy of everything.
    pub fn counted(&self) -> Counted {
        self.numbers.counted()
    }

    /// Prometheus text (OpenMetrics 1.0).
    pub fn render(&self) -> String {
        let mut text = String::new();
        // writing into a String has no way to fail
        prometheus_client::encoding::text::encode(&mut text, &self.registry).ok();
        text
    }
}

impl Numbers {
    fn counted(&self) -> Counted {
        let named = |map: &Mutex<BTreeMap<&'static str, u64>>| {
            lock(map)
                .iter()
                .map(|(reason, n)| ((*reason).to_owned(), *n))
                .collect()
        };
        Counted {
            sent: self.sent.read(),
            received: self.received.read(),
            by_way: PeerPath::ALL
                .iter()
                .zip(&self.by_way)
                .map(|(way, kinds)| (way.name().to_owned(), kinds.read()))
                .collect(),
            refused: named(&self.refused),
            gate_refusals: named(&self.gate_refusals),
            alarms: named(&self.alarms),
            attestations_refused: named(&self.attestations_refused),
            renewals: named(&self.renewals),
            evidence_until: self.evidence_until.load(Ordering::Relaxed),
            links: self.links.get().map(Links::stats).unwrap_or_default(),
            udp: self.udp.get().map(|udp| udp.stats()).unwrap_or_default(),
            shown: *lock(&self.shown),
        }
    }
}

impl PerKind {
    fn raise(&self, kind: Kind) {
        let at = Kind::ALL.iter().position(|k| *k == kind);
        if let Some(n) = at.and_then(|at| self.0.get(at)) {
            n.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn read(&self) -> BTreeMap<String, u64> {
        let all = Kind::ALL
            .iter()
            .zip(&self.0)
            .map(|(k, n)| (k.name().to_owned(), n.load(Ordering::Relaxed)));
        all.filter(|(_, n)| *n > 0).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Numbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Numbers")
    }
}

impl Collector for Numbers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let now = self.counted();
        for (name, help, label, values) in now.families() {
            by(&mut encoder, name, help, label, &values)?;
        }
        by_way(&mut encoder, &now.by_way)?;
        self.encode_requests(&mut encoder)?;
        for (name, help, value) in now.counters() {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(value).encode(metric)?;
        }
        let gauges = now.gauges().into_iter().chain(now.shown.queues.gauges());
        let gauges = gauges.chain(now.evidence()).chain(now.gas());
        let gauges = gauges.chain(self.progress_gauges());
        for (name, help, value) in gauges.chain(self.tcb_gauges()) {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)?;
        }
        Ok(())
    }
}

type Named = (&'static str, &'static str, u64);
type Family = (
    &'static str,
    &'static str,
    &'static str,
    BTreeMap<String, u64>,
);

impl Counted {
    fn families(&self) -> [Family; 8] {
        let links = self.links.refused.iter();
        let links = links
            .map(|(reason, n)| ((*reason).to_owned(), *n))
            .collect();
        [
            ("frames_sent", "Frames sent", "kind", self.sent.clone()),
            (
                "frames_received",
                "Frames received and verified",
                "kind",
                self.received.clone(),
            ),
            (
                "frames_refused",
                "Frames rejected",
                "reason",
                self.refused.clone(),
            ),
            (
                "gate_refusals",
                "Raft messages rejected by this node's fencing checks",
                "reason",
                self.gate_refusals.clone(),
            ),
            (
                "alarms",
                "Invalid log entries that this node applied as no-ops",
                "kind",
                self.alarms.clone(),
            ),
            (
                "links_refused",
                "Peer handshakes and link messages rejected",
                "reason",
                links,
            ),
            (
                "attestation_refused",
                "Attestation requests from clients and members that got no quote",
                "reason",
                self.attestations_refused.clone(),
            ),
            (
                "evidence_renewals",
                "Attempts to renew the registration",
                "outcome",
                self.renewals.clone(),
            ),
        ]
    }

    /// Absent before the registration: an end in 1970 would alarm somebody.
    fn evidence(&self) -> Option<Named> {
        let help =
            "Unix time at which the registered evidence expires and this node loses its vote";
        (self.evidence_until > 0).then_some((
            "evidence_expires_timestamp_seconds",
            help,
            self.evidence_until,
        ))
    }

    /// Absent until the wallet was looked at.
    fn gas(&self) -> Option<Named> {
        let help = "Elections that this node's wallet can pay for at the current gas price";
        let left = self.shown.gas.map(|gas| gas.elections());
        left.map(|left| ("gas_elections_left", help, left))
    }

    fn counters(&self) -> [Named; 11] {
        let (links, udp) = (&self.links, &self.udp);
        let unasked = self.shown.unasked_elections;
        [
            (
                "links_accepted",
                "Incoming peer links that completed the handshake",
                links.accepted,
            ),
            (
                "links_dialled",
                "Outgoing peer links that completed the handshake",
                links.dialled,
            ),
            (
                "link_bytes_in",
                "Bytes of link messages received",
                links.bytes_in,
            ),
            (
                "link_bytes_out",
                "Bytes of link messages sent",
                links.bytes_out,
            ),
            (
                "datagrams_received",
                "Datagrams that passed the packet filter and were queued",
                udp.received,
            ),
            (
                "datagrams_dropped",
                "Datagrams dropped because the queue was full",
                udp.dropped,
            ),
            ("datagrams_sent", "Datagrams sent", udp.sent),
            (
                "datagram_receive_errors",
                "UDP receive errors",
                udp.receive_errors,
            ),
            ("datagram_send_errors", "UDP send errors", udp.send_errors),
            (
                "engine_timer_elections",
                "Elections that Raft started on its own timer; should stay 0",
                unasked,
            ),
            (
                "trades",
                "Trades with a committed outcome",
                self.shown.trades,
            ),
        ]
    }

    fn gauges(&self) -> [Named; 14] {
        let (links, shown) = (&self.links, &self.shown);
        let reachable = shown.chain_reachable.into();
        [
            ("links_open", "Open peer links", links.open),
            (
                "counter_value",
                "Counter value applied on this node",
                shown.counter_value,
            ),
            ("term", "Election term in the contract", shown.term),
            (
                "is_leader",
                "1 while this node is the leader",
                shown.is_leader.into(),
            ),
            (
                "muted",
                "1 while this node is recovering from a restart and cannot vote, sign or serve reads",
                shown.muted.into(),
            ),
            ("members", "Active members in the contract", shown.members),
            (
                "chain_block",
                "Latest block number that this node has read",
                shown.chain_block,
            ),
            (
                "chain_reachable",
                "1 while the RPC endpoint is reachable",
                reachable,
            ),
            (
                "applied_index",
                "Last log index applied",
                shown.applied_index,
            ),
            (
                "cold_starts",
                "Elections in which restarted nodes voted using the log on their disk",
                shown.cold_starts,
            ),
            (
                "recoveries",
                "Recoveries in which owners accepted data loss",
                shown.recoveries,
            ),
            (
                "disk_full",
                "1 while the disk is full and this node is read-only",
                shown.disk_full.into(),
            ),
            (
                "log_stopped",
                "1 if this node has stopped replicating because its disk failed or its log diverged",
                shown.log_stopped.into(),
            ),
            (
                "event_listeners",
                "Clients connected to /events",
                shown.listeners,
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
