//! The addresses that outlast the replacement of a host.
//!
//! A node's own address names its CVM. A dstack gateway also takes the app id in that place, and then connects to any
//! of the app's CVMs behind it (`select_top_n_hosts` in dstack-gateway).

use super::file::{Kind, Spec};
use std::collections::BTreeSet;
use synod_wire::Address;

/// The simulated gateway's port, counted from `port`.
const SIMULATED_GATEWAY: u64 = 10;

/// The cluster's address at each gateway, separated by commas. etcd's clients need the port.
pub(super) fn at_gateways(spec: &Spec, app: Address) -> String {
    if spec.provider == Kind::Simulator {
        let port = spec.simulator.port + SIMULATED_GATEWAY;
        return format!("https://127.0.0.1:{port}");
    }
    let gateways = BTreeSet::from_iter(spec.nodes.values().map(|it| &it.gateway));
    let urls = gateways.into_iter().map(|gateway| {
        let port = if gateway.contains(':') { "" } else { ":443" };
        format!("https://{}-8081s.{gateway}{port}", hex::encode(app.0))
    });
    Vec::from_iter(urls).join(",")
}
