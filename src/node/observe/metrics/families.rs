//! Counters that come in families: one number for each value of a label.

use super::lock;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

/// Adds one to the counter with this label.
pub(super) fn raise(map: &Mutex<BTreeMap<&'static str, u64>>, reason: &'static str) {
    let mut map = lock(map);
    let n = map.entry(reason).or_default();
    *n = n.saturating_add(1);
}

/// One family of counters with one label.
pub(super) fn by(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    values: &BTreeMap<String, u64>,
) -> Result<(), fmt::Error> {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (value, n) in values {
        let labels = [(label, value.as_str())];
        ConstCounter::new(*n).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Frames by kind and way: datagrams to the group, to one address, or the link.
pub(super) fn by_way(
    encoder: &mut DescriptorEncoder<'_>,
    ways: &BTreeMap<String, BTreeMap<String, u64>>,
) -> Result<(), fmt::Error> {
    let help = "Frames received and verified, by transport";
    let mut family =
        encoder.encode_descriptor("frames_arrived", help, None, MetricType::Counter)?;
    for (way, kinds) in ways {
        for (kind, n) in kinds {
            let labels = [("kind", kind.as_str()), ("way", way.as_str())];
            ConstCounter::new(*n).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
