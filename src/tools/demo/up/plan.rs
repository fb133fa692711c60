//! The options of `synod up`, checked together with the node variables before anything starts.

use crate::simulation::OWNERS;
use crate::simulation::flags::{self, NEXT_FAULT};
use crate::simulation::variables::{Environment, Variables};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;
use synod_node::config::TokenHash;
use synod_node::{Config, Faults, RawOptions};

/// Time until the first leader, on top of what the configured timeouts need.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of `synod up`. Text is as the user typed it, so that all invalid values are reported together.
#[derive(Default)]
pub struct Options<'a> {
    pub nodes: &'a str,
    pub rpc_port: &'a str,
    pub base_http_port: &'a str,
    pub data_dir: Option<&'a str>,
    pub dstack_socket: Option<&'a str>,
    /// Flags that every node gets unchanged.
    pub node_flags: RawOptions,
    pub strict_signing: bool,
    pub no_prompt: bool,
    pub no_nodes: bool,
    pub other_chain: Option<u16>,
    pub dstack_version: Option<dstack_simulator::HostVersion>,
    pub apps: u64,
    pub app_key_epoch: Option<synod_agent::KeyEpoch>,
}

/// The reason why `up` cannot apply the variable of a node option.
fn unusable(option: &str) -> Option<&'static str> {
    Some(match option {
        "config" | "rpc" | "rpc-ca" | "rpc-hosts" | "rpc-agree" | "contract"
        | "anchor-contract" | "chain-id" => {
            "synod up runs its own chain and deploys its own contract"
        }
        "token" | "nodes" => "synod up numbers its nodes from 1. Pass --nodes to set how many",
        "data-dir" => "it names the directory of one node. Pass --data-dir for the whole cluster",
        "dstack-socket" | "node-name" | "insecure-unattested-peers" | "insecure-simulator-root" => {
            "synod up sets up the guest agents itself. Pass --dstack-socket to use another agent"
        }
        "http-port" | "udp-port" | "link-port" => {
            "each node needs its own ports. Pass --base-http-port or --udp-port-base"
        }
        "http-host" | "advertise-url" | "gateway" => "synod up serves the API on 127.0.0.1 only",
        _ => return None,
    })
}

/// The checked options of `synod up`.
pub(crate) struct Plan {
    pub nodes: u64,
    pub strict_signing: bool,
    /// Applications that get a simulated guest agent.
    pub apps: u64,
    pub app_key_epoch: Option<synod_agent::KeyEpoch>,
    pub rpc_port: u16,
    pub other_chain: Option<u16>,
    http_base: u16,
    udp_base: u16,
    /// The address on which the nodes listen for each other.
    pub host: Ipv4Addr,
    /// The nodes' API token, if one is configured.
    pub http_token: Option<TokenHash>,
    /// The flags that all nodes have in common.
    pub node_flags: RawOptions,
    pub variables: Variables,
    /// `up` gives up if no leader accepts writes within this time.
    pub leader_timeout: Duration,
    /// A running guest agent that all nodes share. `None` simulates one for each node.
    pub dstack_socket: Option<PathBuf>,
    /// The host to simulate. `None` keeps that of the data directory.
    pub dstack_version: Option<dstack_simulator::HostVersion>,
    /// The user starts the nodes (`--no-nodes`).
    pub elsewhere: bool,
    /// Read commands when the cluster is ready.
    pub prompt: bool,
}

impl Plan {
    pub(crate) fn from(options: &Options<'_>, env: Environment<'_>) -> anyhow::Result<Self> {
        let mut faults = Vec::new();
        let nodes = flags::number("nodes", options.nodes, OWNERS, &mut faults);
        let rpc_port = flags::port_number("rpc-port", options.rpc_port, &mut faults);
        let http_base = flags::port_number("base-http-port", options.base_http_port, &mut faults);
        let elsewhere = options.no_nodes;
        let mut node_flags = options.node_flags.clone();
        let variables = Variables::read(env, &node_flags, |option| match elsewhere {
            true => Some("--no-nodes starts no node. Set node variables for synod node"),
            false => unusable(option),
        });
        let apps = options.apps;
        let config = match validate(&variables, &mut node_flags, apps) {
            Ok(config) => config,
            Err(invalid) => {
                faults.push(invalid.to_string());
                anyhow::bail!("{}", faults.join(NEXT_FAULT));
            }
        };
        // The validated configuration is that of node 1.
        let (host, udp_base) = (*config.udp.ip(), config.udp.port() - 1);
        faults.extend(port_conflict(http_base, udp_base, rpc_port, nodes));
        anyhow::ensure!(faults.is_empty(), "{}", faults.join(NEXT_FAULT));
        // Gas is free here, so the highest node takes the leadership back after one second.
        for (option, default) in [
            ("preempt-after", "1".to_owned()),
            ("fast-elections", "1".to_owned()),
            ("interface", host.to_string()),
        ] {
            if variables.get(option).is_none() {
                node_flags.0.insert(option, default);
            }
        }
        let strict_signing = options.strict_signing;
        node_flags
            .0
            .extend(strict_signing.then(|| ("strict-signing", "true".to_owned())));
        let election_ms = 2 * (config.timing.fail_ms + config.timing.ok_wait_ms);
        Ok(Self {
            strict_signing,
            nodes,
            apps,
            app_key_epoch: options.app_key_epoch,
            rpc_port,
            other_chain: options.other_chain,
            http_base,
            udp_base,
            host,
            http_token: config.http_token,
            node_flags,
            variables,
            leader_timeout: LEADER_TIMEOUT + Duration::from_millis(election_ms),
            dstack_socket: flags::path("dstack-socket", options.dstack_socket)?,
            dstack_version: options.dstack_version,
            elsewhere,
            // The prompt needs the control sockets in the nodes' data directories.
            prompt: !options.no_prompt && !elsewhere,
        })
    }

    pub(crate) fn http_port(&self, node: u64) -> u16 {
        u16::try_from(u64::from(self.http_base) + node - 1).unwrap_or(u16::MAX)
    }

    /// The port before node 1's API, or 0 for any free port if a node needs that one for its peers.
    pub(crate) fn console_port(&self) -> u16 {
        let port = self.http_base.saturating_sub(1);
        match (1..=self.nodes).any(|node| self.udp_port(node) == port) {
            true => 0,
            false => port,
        }
    }

    pub(crate) fn udp_port(&self, node: u64) -> u16 {
        u16::try_from(u64::from(self.udp_base) + node).unwrap_or(u16::MAX)
    }
}

/// Checks the nodes' options, and turns TLS on if applications need it. The anchor contract and the applications' KMS do
/// not exist yet, so placeholders stand in for them.
fn validate(variables: &Variables, flags: &mut RawOptions, apps: u64) -> Result<Config, Faults> {
    if apps > 0
        && variables
            .get("http-tls")
            .or(variables.get("http-tls-cert"))
            .is_none()
    {
        flags.0.insert("http-tls", "cluster".to_owned());
    }
    let mut flags = flags.clone();
    flags
        .0
        .insert("anchor-contract", format!("0x{}", "22".repeat(20)));
    flags
        .0
        .extend((apps > 0).then(|| ("app-kms-roots", "22".repeat(32))));
    variables.validate(&flags)
}

/// An error message if the port ranges of this many nodes overlap or exceed 65535.
fn port_conflict(http_base: u16, udp_base: u16, rpc_port: u16, nodes: u64) -> Option<String> {
    let http = u64::from(http_base)..u64::from(http_base) + nodes;
    let udp = u64::from(udp_base) + 1..u64::from(udp_base) + 1 + nodes;
    let rpc = u64::from(rpc_port);
    let problem = if http.end.max(udp.end) > 65_536 {
        "Ports exceed 65535"
    } else if http.contains(&rpc)
        || udp.contains(&rpc)
        || http.start < udp.end && udp.start < http.end
    {
        "Ports overlap"
    } else {
        return None;
    };
    Some(format!(
        "{problem}: API {}-{}, peers {}-{}, chain {rpc}. Change --base-http-port, --udp-port-base \
         (DS_UNICAST_PORT_BASE) or --rpc-port.",
        http.start,
        http.end - 1,
        udp.start,
        udp.end - 1
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Wh;

    fn defaults() -> Options<'static> {
        Options {
            nodes: "3",
            rpc_port: "8545",
            base_http_port: "8081",
            ..Options::default()
        }
    }

    fn plan(options: &Options<'_>, set: &[(&str, &str)]) -> Result<Plan, String> {
        let env = |wanted: &str| {
            let found = set.iter().find(|(name, _)| *name == wanted);
            found.map(|(_, value)| (*value).to_owned())
        };
        Plan::from(options, &env).map_err(|why| format!("{why:#}"))
    }

    fn node_config(flags: &[(&'static str, &str)], set: &[(&str, &str)]) -> Config {
        let mut options = defaults();
        options
            .node_flags
            .0
            .extend(flags.iter().map(|(name, text)| (*name, (*text).to_owned())));
        let plan = plan(&options, set).unwrap();
        plan.variables.validate(&plan.node_flags).unwrap()
    }

    #[test]
    fn options_for_applications_need_only_the_apps_flag() {
        let (id, mut with_app) = ("01".repeat(20), defaults());
        with_app.apps = 1;
        for variable in [("SYNOD_APP_IDS", id.as_str()), ("SYNOD_APP_RATE", "7")] {
            assert_eq!(plan(&with_app, &[variable]).err(), None);
            assert!(plan(&defaults(), &[variable]).is_err());
        }
    }

    #[test]
    fn variables_reach_the_nodes_and_flags_override_them() {
        let set = [
            ("DS_HEARTBEAT_INTERVAL", "2.0"),
            ("DS_HEARTBEAT_TIMEOUT", "10.0"),
            ("DS_UNICAST_PORT_BASE", "7000"),
            ("DS_INITIAL_CREDITS", "50"),
            ("DS_HOST", "127.0.0.2"),
            ("SYNOD_PREEMPT_AFTER", "7"),
            ("SYNOD_UDP_PORT", "9"),
        ];
        let config = node_config(&[], &set);
        assert_eq!(
            (config.timing.heartbeat_ms, config.timing.suspect_ms),
            (2_000, 10_000)
        );
        assert_eq!(config.timing.preempt_after_ms, Some(7_000));
        assert_eq!(config.udp.to_string(), "127.0.0.2:7001");
        assert_eq!(config.interface, *config.udp.ip());
        assert_eq!(config.initial_credit, Some(Wh(50_000)));
        assert_eq!(plan(&defaults(), &set).unwrap().udp_port(3), 7_003);

        let config = node_config(
            &[("initial-credits", "2.5"), ("udp-port-base", "7100")],
            &set,
        );
        assert_eq!(
            (config.initial_credit, config.udp.port()),
            (Some(Wh(2_500)), 7_101)
        );
        assert_eq!(node_config(&[], &[]).timing.preempt_after_ms, Some(1_000));
    }

    #[test]
    fn invalid_flags_and_variables_are_reported_together() {
        let mut options = defaults();
        options.nodes = "10";
        let planned = plan(&options, &[("DS_INITIAL_CREDITS", "lots")]);
        let text = planned.map(drop).expect_err("two faults");
        for part in ["--nodes", "DS_INITIAL_CREDITS", "lots"] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
    }

    #[test]
    fn a_port_base_from_a_variable_is_checked_for_conflicts() {
        for (base, problem) in [("8080", "overlap"), ("65533", "exceed")] {
            let planned = plan(&defaults(), &[("DS_UNICAST_PORT_BASE", base)]);
            let text = planned.map(drop).expect_err(base);
            assert!(text.contains(problem), "{text}");
        }
    }
}
