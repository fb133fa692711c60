//! Audits whether peers and clients can reach the node through dstack's gateway.

use super::Audit;
use crate::compose::docker;
use serde::Deserialize;

const KEY: &str = "port_policy";

#[derive(Default, Deserialize)]
#[serde(default)]
struct PortPolicy {
    /// The gateway forwards only the listed ports.
    restrict_mode: bool,
    ports: Vec<Port>,
}

#[derive(Deserialize)]
struct Port {
    port: u16,
    /// The gateway starts each connection with a PROXY protocol header.
    #[serde(default)]
    pp: bool,
}

impl Audit {
    pub(super) fn gateway(&mut self) {
        let switches = ["gateway_enabled", "tproxy_enabled"]
            .map(|key| self.take::<Option<bool>>(key).flatten());
        let policy: PortPolicy = self.take(KEY).unwrap_or_default();
        let text = self
            .unchecked
            .get("docker_compose_file")
            .and_then(|it| it.as_str());
        let may_use_gateway = text.is_some_and(|it| it.contains("${SYNOD_GATEWAY:-}"));
        // An invalid compose file is reported under its own key.
        let Some(Ok(options)) = text.map(docker::options) else {
            return;
        };
        let needs_gateway = options.contains_key("gateway");
        if needs_gateway && !switches.contains(&Some(true)) {
            self.error(
                "gateway_enabled",
                "the node registers an address at the gateway, which is off. Set it to true",
            );
        }
        if may_use_gateway && !switches.contains(&Some(true)) {
            self.warn(
                "gateway_enabled",
                "a node with SYNOD_GATEWAY cannot be reached. Set it to true",
            );
        }
        for (option, is_needed) in [("link-port", needs_gateway), ("http-port", false)] {
            let Some(port) = options.get(option).and_then(|it| it.parse::<u16>().ok()) else {
                if policy.restrict_mode || policy.ports.iter().any(|it| it.pp) {
                    self.warn(
                        KEY,
                        format!("it cannot be checked for {option}. Set that in SYNOD_CONFIG"),
                    );
                }
                continue;
            };
            let entries = || policy.ports.iter().filter(|it| it.port == port);
            if entries().any(|it| it.pp) {
                self.error(
                    KEY,
                    format!(
                        "the node does not read the PROXY protocol. Remove pp from port {port}"
                    ),
                );
            } else if policy.restrict_mode && entries().next().is_none() {
                let why = format!("the gateway would close {option} {port}. Add it to ports");
                match is_needed {
                    true => self.error(KEY, why),
                    false => self.warn(KEY, why),
                }
            }
        }
    }
}
