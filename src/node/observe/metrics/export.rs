//! The name, help text and value of every metric. Each one has a row in `docs/reference/metrics.md`.
//!
//! The metrics are exported by a [`Collector`], because most values are read at scrape time, and because a registry
//! would leave out the description of a family that has no series yet.

use super::Values;
use super::counters::Labels;
use crate::lock;
use crate::observe::refusals;
use crate::observe::volumes::Problem;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::{family::Family, gauge::ConstGauge, gauge::Gauge};
use std::fmt;
use synod_api::types::TcbState;
use synod_chain::Chain;
use synod_etcd::MethodCount;
use synod_net::links::LinkStats;
use synod_net::udp::Tally;

/// The volumes that get series of their own. Applications choose their names.
const LABELLED_VOLUMES_MAX: usize = 100;

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").finish_non_exhaustive()
    }
}

impl Collector for Values {
    #[rustfmt::skip]
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (links, udp, shown) = (self.link_stats(), self.udp_stats(), *lock(&self.shown));
        let mut put = |name: &str, metric: &dyn EncodeMetric, help: &str| {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
        };
        let (counter, queues) = (ConstCounter::<u64>::new, shown.queues);

        put("frames_sent", &self.sent.family, "Frames sent")?;
        put("frames_received", &self.received.family, "Frames received and verified")?;
        put("frames_refused", &self.refused.family, "Frames rejected")?;
        put("gate_refusals", &family("reason", &lock(&self.gate_refusals)),
            "Raft messages rejected by this node's fencing checks")?;
        put("alarms", &family("kind", &lock(&self.alarms)), "Invalid log entries that this node applied as no-ops")?;
        put("links_refused", &links_refused(&links), "Peer handshakes and link messages rejected")?;
        put("attestation_refused", &self.attestations_refused.family,
            "Attestation requests from clients and members that got no quote")?;
        put("evidence_renewals", &self.renewals.family, "Attempts to renew the registration")?;
        put("frames_arrived", &self.arrived, "Frames received and verified, by transport")?;
        put("rpc_requests", &rpc_requests(self.chain.get()), "JSON-RPC requests, including retries")?;

        put("links_accepted", &counter(links.accepted), "Incoming peer links that completed the handshake")?;
        put("links_dialled", &counter(links.dialled), "Outgoing peer links that completed the handshake")?;
        put("link_bytes_in", &counter(links.bytes_in), "Bytes of link messages received")?;
        put("link_bytes_out", &counter(links.bytes_out), "Bytes of link messages sent")?;
        put("datagrams_received", &counter(udp.received), "Datagrams that passed the packet filter and were queued")?;
        put("datagrams_dropped", &counter(udp.dropped), "Datagrams dropped because the queue was full")?;
        put("datagrams_sent", &counter(udp.sent), "Datagrams sent")?;
        put("datagram_receive_errors", &counter(udp.receive_errors), "UDP receive errors")?;
        put("datagram_send_errors", &counter(udp.send_errors), "UDP send errors")?;
        put("engine_timer_elections", &counter(shown.unasked_elections),
            "Elections that Raft started on its own timer; should stay 0")?;
        put("trades", &counter(shown.trades), "Trades with a committed outcome")?;
        let archive = *lock(&self.archive);
        put("history_blocks_damaged", &counter(archive.damaged),
            "Blocks of the trade history that were found damaged or missing on this node's disk")?;
        put("history_blocks_missing", &gauge(archive.missing),
            "Blocks of the trade history that this node has yet to check or fetch; 0 if its copy is complete")?;

        put("links_open", &gauge(links.open), "Open peer links")?;
        put("counter_value", &gauge(shown.counter_value), "Counter value applied on this node")?;
        put("term", &gauge(shown.term), "Election term in the contract")?;
        put("is_leader", &gauge(shown.is_leader), "1 while this node is the leader")?;
        put("muted", &gauge(shown.muted),
            "1 while this node is recovering from a restart and cannot vote, sign or serve reads")?;
        put("members", &gauge(shown.members), "Active members in the contract")?;
        put("chain_block", &gauge(shown.chain_block), "Latest block number that this node has read")?;
        put("chain_reachable", &gauge(shown.chain_reachable), "1 while the RPC endpoint is reachable")?;
        put("applied_index", &gauge(shown.applied_index), "Last log index applied")?;
        put("feature_level", &self.feature_level, "Feature level of the cluster; 0 until the log is open")?;
        put("cold_starts", &gauge(shown.cold_starts),
            "Elections in which restarted nodes voted using the log on their disk")?;
        put("recoveries", &gauge(shown.recoveries), "Recoveries in which owners accepted data loss")?;
        put("disk_full", &gauge(shown.disk_full), "1 while the disk is full and this node is read-only")?;
        put("log_stopped", &gauge(shown.log_stopped),
            "1 if this node has stopped replicating because its disk failed or its log diverged")?;
        put("event_listeners", &gauge(shown.listeners), "Clients connected to /events")?;
        put("increments_waiting", &gauge(queues.increments), "Increments waiting to be batched into a log entry")?;
        put("entries_unsynced", &gauge(queues.unsynced), "Log entries not yet synced to disk")?;
        put("messages_held_back", &gauge(queues.held_back), "Messages buffered for causal delivery")?;
        put("trades_undecided", &gauge(queues.undecided),
            "Trades delivered to this node whose outcome is not committed yet")?;
        put("hashes_pending", &self.hashes_pending,
            "Compose and image hashes inside their delay, except those that this node and all its peers run")?;
        put("hashes_unreadable", &self.hashes_unreadable, "1 if this node cannot read the contract's allowed hashes")?;
        put("takes_writes", &self.takes_writes, "1 if this node is the leader and commits writes")?;
        put("writes_stalled", &self.writes_stalled, "1 if this node does not see the cluster commit writes")?;

        self.encode_kv(&mut put)?;
        self.encode_checkpoints(&mut put)?;
        self.encode_volumes(&mut put)?;
        let optional = self.optional_gauges().into_iter().chain(self.backup_gauges());
        for (name, value, help) in optional.chain(self.anchor_gauges()) {
            value.map_or(Ok(()), |value| put(name, &gauge(value), help))?;
        }
        Ok(())
    }
}

impl Values {
    #[rustfmt::skip]
    fn encode_kv(&self, put: &mut impl FnMut(&str, &dyn EncodeMetric, &str) -> fmt::Result) -> fmt::Result {
        let (kv, counter) = (lock(&self.kv), ConstCounter::<u64>::new);
        let by_method = |pick: fn(&MethodCount) -> u64| {
            family("method", &kv.requests.iter().map(|count| (count.method, pick(count))).collect())
        };
        put("kv_requests", &by_method(|count| count.total), "etcd API calls and streams")?;
        put("kv_requests_failed", &by_method(|count| count.failed),
            "etcd API calls and streams that got an error instead of a response")?;
        put("clients_refused", &family("limit", &refusals::totals().chain(kv.refused.iter().copied()).collect()),
            "Requests, streams and connections that a limit refused or ended")?;
        put("kv_waiting", &gauge(kv.waiting), "etcd API calls and streams that wait for memory or for a scan")?;
        put("kv_events_sent", &counter(kv.events_sent), "Watch events sent")?;
        put("kv_slow_watchers", &counter(kv.slow_watchers), "Streams cancelled because their client did not read")?;
        put("kv_leases_expired", &counter(kv.leases_expired), "Leases that this node expired as the leader")?;
        put("kv_compactions", &counter(kv.compactions), "Automatic compactions that this node started as the leader")?;
        put("kv_revision", &gauge(kv.revision), "Revision of the key-value store on this node")?;
        put("kv_compacted_revision", &gauge(kv.compacted_revision), "Revision below which history is compacted")?;
        put("kv_keys", &gauge(kv.keys), "Keys in the store")?;
        put("kv_leases", &gauge(kv.leases), "Leases in the store")?;
        put("kv_size_bytes", &gauge(kv.size_bytes),
            "Size of the store with its history, as counted against the quota")?;
        put("kv_quota_bytes", &gauge(kv.quota_bytes), "Storage quota of the cluster")?;
        put("kv_no_space", &gauge(kv.no_space), "1 while the NOSPACE alarm is raised")?;
        put("state_size_bytes", &gauge(kv.state_bytes),
            "Size of all stores and counters, as counted against the capacity")?;
        put("state_capacity_bytes", &gauge(kv.capacity_bytes),
            "Size of the state that fits in the memory of the smallest member")?;
        put("memory_full", &gauge(kv.full_member.is_some()),
            "1 while a member's memory has no room for a large put")?;
        put("kv_import_abandoned", &self.import_abandoned, "1 while an unfinished import from etcd makes no progress")?;
        put("kv_namespaces", &gauge(kv.namespaces), "Applications that have a namespace of keys")?;
        put("kv_namespaces_no_space", &gauge(kv.namespaces_no_space), "Namespaces that are full and refuse puts")?;
        put("kv_namespaces_size_bytes", &gauge(kv.namespaces_size_bytes), "Size of all applications' namespaces together")?;
        put("kv_namespaces_quota_bytes", &gauge(kv.namespaces_quota_bytes), "Quota of all applications' namespaces together")?;
        put("kv_streams", &gauge(kv.streams), "Open etcd API streams")?;
        put("kv_watchers", &gauge(kv.watchers), "Watchers on this node")?;
        put("kv_buffered_bytes", &gauge(kv.buffered_bytes), "Bytes of large responses that etcd clients have not read yet")?;
        Ok(())
    }

    #[rustfmt::skip]
    fn encode_checkpoints(&self, put: &mut impl FnMut(&str, &dyn EncodeMetric, &str) -> fmt::Result) -> fmt::Result {
        let (stats, counter) = (*lock(&self.checkpoints), ConstCounter::<u64>::new);
        put("checkpoint_rounds", &counter(stats.rounds),
            "Rounds in which this node asked the voters to sign a checkpoint")?;
        put("checkpoint_failures", &counter(stats.failures),
            "Checkpoint rounds that ended without a majority")?;
        put("checkpoint_size", &gauge(stats.size),
            "Log entries in the newest checkpoint that this node has collected")?;
        put("snapshot_signed_index", &gauge(stats.snapshot_index),
            "Log index of the newest snapshot that this node keeps with the signatures of a majority")?;
        Ok(())
    }

    /// The volumes with the most severe problems come first, so the limit hides no outage behind a healthy volume.
    #[rustfmt::skip]
    fn encode_volumes(&self, put: &mut impl FnMut(&str, &dyn EncodeMetric, &str) -> fmt::Result) -> fmt::Result {
        let all = lock(&self.volumes).clone();
        let mut volumes = Vec::from_iter(all.iter());
        volumes.sort_by_cached_key(|it| it.problems().next().map_or(u8::MAX, |worst| worst as u8));
        let [states, conditions] = [(); 2].map(|()| Family::<Labels, Gauge>::default());
        for volume in volumes.into_iter().take(LABELLED_VOLUMES_MAX) {
            let labels = |label, value: &str| {
                vec![("app", volume.app.to_string()), ("volume", volume.name.clone()), (label, value.to_owned())]
            };
            states.get_or_create(&labels("state", volume.state().name())).set(1);
            for problem in Problem::ALL {
                conditions.get_or_create(&labels("code", problem.code())).set(volume.has(problem).into());
            }
        }
        put("volume_state", &states, "1 for the state that a published volume is in")?;
        put("volume_condition", &conditions, "1 while a published volume has this condition")
    }

    /// Absent without a schedule.
    #[rustfmt::skip]
    fn backup_gauges(&self) -> [(&'static str, Option<u64>, &'static str); 3] {
        let backups = lock(&self.backups);
        let backups = backups.as_ref();
        [
            ("backup_age_seconds", backups.map(|it| it.1),
                "Time since the last scheduled backup, or since this node started if there is none"),
            ("backup_overdue", backups.map(|it| it.0.overdue.into()), "1 while the scheduled backup is overdue"),
            ("backup_failed", backups.map(|it| it.0.error.is_some().into()),
                "1 if this node's last attempt to list, store or delete backups failed"),
        ]
    }

    /// Absent without an anchor contract.
    #[rustfmt::skip]
    fn anchor_gauges(&self) -> [(&'static str, Option<u64>, &'static str); 5] {
        let anchor = lock(&self.anchor);
        let anchor = anchor.as_ref();
        [
            ("anchor_size", anchor.map(|it| it.size), "Log entries that are anchored on chain"),
            ("anchor_lag_seconds", anchor.map(|it| it.unanchored_s),
                "Time for which the oldest unanchored entry has waited"),
            ("anchor_overdue", anchor.map(|it| it.overdue.into()), "1 while entries have been unanchored for too long"),
            ("anchor_conflict", anchor.map(|it| it.conflict.into()), "1 if this node's log contradicts the anchor"),
            ("anchor_writes_paused", anchor.map(|it| it.writes_paused.into()),
                "1 while an overdue anchor or a conflict pauses writes"),
        ]
    }

    /// Gauges that are absent until their value is known, because a zero would trigger alerts.
    #[rustfmt::skip]
    fn optional_gauges(&self) -> [(&'static str, Option<u64>, &'static str); 6] {
        let tcb = lock(&self.tcb).clone().filter(|tcb| tcb.state != TcbState::Unknown);
        let gas = lock(&self.shown).gas;
        let disk = self.data_dir.get().and_then(|dir| rustix::fs::statvfs(dir).ok());
        [
            ("disk_free_bytes", disk.map(|it| it.f_bavail.saturating_mul(it.f_frsize)),
                "Free space on the file system of the data directory"),
            ("evidence_expires_timestamp_seconds", Some(self.evidence_until.get()).filter(|until| *until > 0),
                "Unix time at which the registered evidence expires and this node loses its vote"),
            ("gas_elections_left", gas.map(|gas| gas.elections()),
                "Elections that this node's wallet can pay for at the current gas price"),
            ("gas_low", gas.map(|_| self.gas_low.get()),
                "1 if this node's wallet holds less than a month of renewals and ten restarts"),
            ("tcb_update_needed", tcb.as_ref().map(|tcb| tcb.needs_update().into()),
                "1 if Intel's current or coming TCB level demotes this platform"),
            ("tcb_deadline_timestamp_seconds", tcb.and_then(|tcb| tcb.deadline),
                "Unix time at which the policy is expected to stop admitting this platform"),
        ]
    }
}

/// Saturates, because the library encodes integer gauges as `i64`.
pub(super) fn gauge(value: impl Into<u64>) -> ConstGauge {
    ConstGauge::new(i64::try_from(value.into()).unwrap_or(i64::MAX))
}

fn family(label: &'static str, totals: &Tally) -> Family<Labels, Counter> {
    let family = Family::<Labels, Counter>::default();
    for (value, total) in totals {
        let labels = vec![(label, (*value).to_owned())];
        family.get_or_create(&labels).inc_by(*total);
    }
    family
}

pub(super) fn links_refused(links: &LinkStats) -> Family<Labels, Counter> {
    family("reason", &links.refused)
}

fn rpc_requests(chain: Option<&Chain>) -> Family<Labels, Counter> {
    let family = Family::<Labels, Counter>::default();
    for requests in chain.map(Chain::requests).unwrap_or_default() {
        let labels = vec![
            ("endpoint", requests.endpoint.to_string()),
            ("method", requests.method.to_owned()),
            ("outcome", requests.outcome.to_owned()),
        ];
        family.get_or_create(&labels).inc_by(requests.count);
    }
    family
}
