//! The latency histograms, and the metrics that etcd's standard alerts use, under etcd's names and labels.

use super::Values;
use super::counters::Labels;
use crate::lock;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, counter::ConstCounter};
use std::fmt;
use std::sync::Arc;
use synod_etcd::MethodCount;
use synod_log::Histogram;
use synod_wire::Token;

#[derive(Debug)]
pub(super) struct Standard(pub Arc<Values>);

impl Collector for Standard {
    #[rustfmt::skip]
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (kv, log) = (lock(&self.0.kv), lock(&self.0.timings));
        let mut put = |name: &str, metric: &dyn EncodeMetric, help: &str| {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
        };
        let (counter, gauge) = (ConstCounter::<u64>::new, super::export::gauge);
        let handled = kv.requests.iter().flat_map(|method| method.codes.iter().map(move |(code, count)| {
            ([vec![("grpc_code", (*code).to_owned())], method_labels(method)].concat(), counter(*count))
        }));
        let handling = kv.requests.iter().filter(|it| it.latency.count() > 0)
            .map(|it| (method_labels(it), Seconds(it.latency)));
        let round_trips = log.round_trips.iter().map(|(to, it)| (peer_labels(*to), Seconds(*it)));
        let failures = log.failures.iter().map(|(to, it)| (peer_labels(*to), counter(*it)));

        put("synod_commit_duration_seconds", &Seconds(log.commits),
            "Time from the append of a sampled entry until this node applies it")?;
        put("grpc_server_handling_seconds", &Series(MetricType::Histogram, handling.collect()),
            "Time to answer an etcd API call, except streams, Lock and Campaign")?;
        put("grpc_server_handled", &Series(MetricType::Counter, handled.collect()),
            "etcd API calls in both protocols; a stream counts when it opens")?;
        put("etcd_disk_wal_fsync_duration_seconds", &Seconds(log.syncs), "Time to write and sync a batch of the log")?;
        put("etcd_disk_backend_commit_duration_seconds", &Seconds(log.transactions),
            "Time to commit a transaction of the log's database")?;
        put("etcd_network_peer_round_trip_time_seconds", &Series(MetricType::Histogram, round_trips.collect()),
            "Round trips of this node's Raft heartbeats and vote requests")?;
        put("etcd_network_peer_sent_failures", &Series(MetricType::Counter, failures.collect()),
            "Requests to a peer that got no response")?;
        put("etcd_server_has_leader", &gauge(u64::from(kv.has_leader)), "1 while this node knows a working leader")?;
        put("etcd_server_is_leader", &gauge(u64::from(lock(&self.0.shown).is_leader)), "1 while this node is the leader")?;
        put("etcd_server_leader_changes_seen", &counter(kv.leader_changes), "New leaders that this node has seen")?;
        put("etcd_server_proposals_failed", &counter(kv.proposals_failed),
            "etcd API writes that were not replicated, or whose outcome is unknown")?;
        // A quota of 0 would trigger alerts while the node starts.
        if kv.quota_bytes > 0 {
            put("etcd_server_quota_backend_bytes", &gauge(kv.quota_bytes), "Storage quota of the cluster")?;
        }
        put("etcd_mvcc_db_total_size_in_bytes", &gauge(kv.retained_bytes),
            "Size of the store, without the history that it drops when it needs space")?;
        put("etcd_mvcc_db_total_size_in_use_in_bytes", &gauge(kv.retained_bytes),
            "Equal to the total size, because the store does not fragment")
    }
}

fn method_labels(method: &MethodCount) -> Labels {
    let (service, name) = method
        .grpc_path
        .trim_start_matches('/')
        .split_once('/')
        .unwrap_or_default();
    let labels = [
        ("grpc_method", name),
        ("grpc_service", service),
        ("grpc_type", method.grpc_type),
    ];
    labels
        .map(|(label, value)| (label, value.to_owned()))
        .into()
}

/// etcd writes a member's id in hex.
fn peer_labels(to: Token) -> Labels {
    vec![("To", format!("{:x}", to.0))]
}

struct Seconds(Histogram);

impl EncodeMetric for Seconds {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // Dividing whole microseconds gives each bound its shortest spelling.
        let buckets = self.0.buckets().map(|(bound, count)| {
            (
                bound.map_or(f64::INFINITY, |it| it.as_micros() as f64 / 1e6),
                count,
            )
        });
        encoder.encode_histogram::<NoLabelSet>(
            self.0.sum().as_secs_f64(),
            self.0.count(),
            &Vec::from_iter(buckets),
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// A family whose series keep their order.
struct Series<M>(MetricType, Vec<(Labels, M)>);

impl<M: EncodeMetric> EncodeMetric for Series<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.1
            .iter()
            .try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use crate::observe::metrics::Metrics;
    use std::time::Duration;

    #[test]
    fn buckets_are_cumulative_and_in_the_order_of_their_bounds() {
        let (metrics, mut timings) = (Metrics::default(), synod_log::Timings::default());
        for micros in [250, 251, 60_000_000] {
            timings.syncs.record(Duration::from_micros(micros));
        }
        metrics.show_timings(timings);
        let text = metrics.render();
        let buckets = text
            .lines()
            .filter_map(|it| it.strip_prefix("etcd_disk_wal_fsync_duration_seconds_bucket"));
        let buckets = Vec::from_iter(buckets);
        assert_eq!(buckets[..2], [r#"{le="0.00025"} 1"#, r#"{le="0.0005"} 2"#]);
        assert_eq!(buckets[16..], [r#"{le="16.384"} 2"#, r#"{le="+Inf"} 3"#]);
    }
}
