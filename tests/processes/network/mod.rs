//! Clusters across network namespaces, with delay, loss, partitions and floods.

mod advertised;
mod discovery;
mod flood;
mod latency;
mod packet_loss;
pub mod partitions;
