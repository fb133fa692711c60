//! The counter of JSON-RPC requests.

use super::{Metrics, Numbers};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use std::fmt;
use synod_chain::Chain;

impl Metrics {
    /// Exports the request counts of this client. Only the first call has an effect.
    pub fn follow_chain(&self, chain: &Chain) {
        self.numbers.chain.set(chain.clone()).ok();
    }
}

impl Numbers {
    pub(super) fn encode_requests(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "JSON-RPC requests, including retries";
        let mut family =
            encoder.encode_descriptor("rpc_requests", help, None, MetricType::Counter)?;
        for requests in self.chain.get().map(Chain::requests).unwrap_or_default() {
            let endpoint = requests.endpoint.to_string();
            let labels = [
                ("endpoint", endpoint.as_str()),
                ("method", requests.method),
                ("outcome", requests.outcome),
            ];
            ConstCounter::new(requests.count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
