//! Clusters across network namespaces, with delay, loss, partitions and floods.

mod advertised;
mod discovery;
mod flood;
mod latency;
pub mod partitions;
