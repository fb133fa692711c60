//! Chooses the cluster to join, and checks the node's options before anything starts. The cluster supplies the chain,
//! the contract and the guest agent. All other options pass through to the node.

use super::beacons::{Addresses, Beacons};
use super::endpoint::Endpoint;
use crate::class::{Choice, ClassCode};
use crate::devnet::{own_address, route_to};
use crate::simulation::variables::{Environment, Variables};
use crate::simulation::{OWNERS, discovery, flags};
use anyhow::{Context, anyhow, bail, ensure};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::path::PathBuf;
use synod_node::{Config, RawOptions};

/// Options that point a node at a deployment. If a variable sets one, the node does not look for a devnet.
const DEPLOYMENT: [&str; 4] = ["contract", "config", "rpc", "chain-id"];
/// Options that the simulated cluster supplies.
const OWN: &[&str] = &[
    "config",
    "rpc",
    "rpc-ca",
    "rpc-hosts",
    "rpc-agree",
    "contract",
    "chain-id",
    "dstack-socket",
    "insecure-simulator-root",
];
/// Further options that rule out the local cluster. Every deployed node has a data directory.
const NOT_LOCAL: [&str; 4] = ["data-dir", "gateway", "policy", "anchor-contract"];

/// The options of a simulated `synod node`.
pub struct Options<'a> {
    pub flags: RawOptions,
    /// The address of a devnet.
    pub join: Option<&'a str>,
    /// The class code. Without `join`, it can also be `new` or `none`.
    pub class: Option<&'a str>,
    /// Write debug lines to the node's log file.
    pub debug: bool,
}

pub(super) struct Plan {
    pub node: u64,
    /// `None` selects a class on the LAN, or the local cluster.
    pub devnet: Option<(Endpoint, ClassCode)>,
    /// What `--class` says, or the class in which this node last ran.
    pub choice: Option<Choice>,
    /// Whether an option names this machine's LAN address, or another machine.
    pub names_network: bool,
    /// The node's flags, without those that depend on the cluster.
    pub flags: RawOptions,
    pub variables: Variables,
    /// `None` selects the cluster's default.
    pub data_dir: Option<PathBuf>,
    config: Config,
}

/// Whether a flag or a variable points the node at a deployment.
pub fn is_deployed(flags: &RawOptions, env: Environment<'_>) -> bool {
    OWN.iter().any(|name| flags.0.contains_key(name)) || deployment_variable(env).is_some()
}

/// The name of a variable that points the node at a deployment.
pub fn deployment_variable(env: Environment<'_>) -> Option<String> {
    let variables = Variables::read(env, &RawOptions::default(), |_| None);
    let (name, _) = DEPLOYMENT.iter().find_map(|option| variables.get(option))?;
    Some(name.to_owned())
}

impl Plan {
    pub(super) fn from(options: &Options<'_>, env: Environment<'_>) -> anyhow::Result<Self> {
        let mut flags = options.flags.clone();
        if options.debug {
            flags.0.insert("log-level", "debug".to_owned());
        }
        let variables = Variables::read(env, &flags, |option| {
            OWN.contains(&option)
                .then_some("the devnet supplies the chain, contract and guest agent")
        });
        let token = given(&flags, &variables, "token")
            .context("No node number. Pass one, such as `synod node 1`.");
        let node = token.and_then(|token| {
            flags::up_to(OWNERS, token).map_err(|_| {
                anyhow!(
                    "A simulated cluster has no node {token:?}. Use a number from 1 to {OWNERS}."
                )
            })
        });
        let (devnet, choice) = select(options, node.as_ref().ok().copied(), env)?;
        let node = node?;
        // Gas is free here, so the highest node takes over at once. Takeovers are twenty times this far apart.
        set_default(&mut flags, &variables, "preempt-after", "0.25");
        if devnet.is_none() {
            // A placeholder, because the other anchor options are checked before the contract exists.
            flags
                .0
                .insert("anchor-contract", format!("0x{}", "22".repeat(20)));
            // The chain may be moving to another node just when the leader stops.
            set_default(&mut flags, &variables, "fast-elections", "true");
        }
        let config = variables.validate(&flags)?;
        ensure!(
            config.http.port() != 0,
            "--http-port 0 does not work in a simulated cluster, because synod must poll the node's API. Choose a port."
        );
        if let Some((endpoint, _)) = &devnet {
            let host = match given(&flags, &variables, "host") {
                Some(_) => *config.link.ip(),
                None => host_towards(endpoint.address)?,
            };
            for option in ["host", "interface"] {
                set_default(&mut flags, &variables, option, host);
            }
        }
        Ok(Self {
            node,
            names_network: devnet.is_none()
                && (lan_host(&config).is_some() || remote_peer(&config).is_some()),
            devnet,
            choice,
            data_dir: given(&flags, &variables, "data-dir").map(|_| config.data_dir.clone()),
            flags,
            variables,
            config,
        })
    }

    /// Where this node looks for other machines.
    pub(super) fn lan_addresses(&self) -> anyhow::Result<Addresses> {
        let host = *self.config.link.ip();
        ensure!(
            !host.is_loopback() || given(&self.flags, &self.variables, "host").is_none(),
            "Other machines cannot reach --host {host}. Restart with this machine's LAN address, or without --host."
        );
        let host = match (lan_host(&self.config), remote_peer(&self.config)) {
            (Some(host), _) => host,
            (None, Some(peer)) => host_towards(peer)?,
            (None, None) => own_address()?,
        };
        Addresses::new(host, &self.config)
    }

    /// The node's options in a class.
    pub(super) fn on_lan(&self, beacons: &Beacons, class: &ClassCode) -> (RawOptions, Variables) {
        let mut flags = self.flags.clone();
        flags.0.insert("host", beacons.address.ip().to_string());
        flags.0.insert("interface", beacons.interface.to_string());
        set_default(
            &mut flags,
            &self.variables,
            "multicast-group",
            class.group(),
        );
        (flags, self.variables.clone())
    }

    /// The node's options in the local cluster. Those that name a network apply only once it has joined a class.
    pub(super) fn on_loopback(&self) -> (RawOptions, Variables) {
        let (mut flags, mut variables) = (self.flags.clone(), self.variables.clone());
        if self.names_network {
            for option in ["host", "interface", "peers"] {
                flags.0.remove(option);
                variables.remove(option);
            }
        } else {
            set_default(&mut flags, &variables, "interface", self.config.link.ip());
        }
        (flags, variables)
    }
}

type Selection = (Option<(Endpoint, ClassCode)>, Option<Choice>);

/// Selects a devnet, a class, or neither for the local cluster.
fn select(
    options: &Options<'_>,
    node: Option<u64>,
    env: Environment<'_>,
) -> anyhow::Result<Selection> {
    if let Some(target) = options.join {
        let devnet = named(target, options.class)?;
        let own = OWN
            .iter()
            .filter(|name| options.flags.0.contains_key(**name));
        let own: Vec<String> = own.map(|name| format!("--{name}")).collect();
        ensure!(
            own.is_empty(),
            "--join gets the chain, contract and guest agent from the devnet. Leave out {}.",
            own.join(", ")
        );
        return Ok((Some(devnet), None));
    }
    // A real node whose contract was left out must fail, and not become a simulated one.
    if let Some(name) = deployment_option(&options.flags, env) {
        ensure!(
            options.class.is_none(),
            "--class without --join forms a simulated cluster, which does not take {name}. Leave out one of them."
        );
        let devnet = discovered()?.with_context(|| {
            format!(
                "No contract address. Pass --contract (SYNOD_CONTRACT). For a simulated cluster, leave out {name}, or \
                 run `synod devnet` or `synod up`."
            )
        })?;
        return Ok((Some(devnet), None));
    }
    // A node that restarts returns to its cluster, even with `--class new`, or if a devnet has started meanwhile.
    let choice = match options
        .class
        .map(str::parse)
        .transpose()
        .context("--class")?
    {
        asked @ (None | Some(Choice::New)) => {
            let remembered = node.map(super::lan::remembered).transpose()?.flatten();
            remembered.map(Choice::Code).or(asked)
        }
        asked => asked,
    };
    match choice.is_some() || super::local::is_running() {
        true => Ok((None, choice)),
        false => Ok((discovered()?, None)),
    }
}

fn given<'a>(flags: &'a RawOptions, variables: &'a Variables, option: &str) -> Option<&'a str> {
    let flag = flags.0.get(option).map(String::as_str);
    flag.or_else(|| Some(variables.get(option)?.1))
}

fn set_default(
    flags: &mut RawOptions,
    variables: &Variables,
    option: &'static str,
    value: impl ToString,
) {
    if given(flags, variables, option).is_none() {
        flags.0.insert(option, value.to_string());
    }
}

/// The LAN address that `--host` or `--interface` names.
fn lan_host(config: &Config) -> Option<Ipv4Addr> {
    let named = [*config.link.ip(), config.interface];
    named
        .into_iter()
        .find(|it| !it.is_loopback() && !it.is_unspecified())
}

fn remote_peer(config: &Config) -> Option<SocketAddrV4> {
    // Only an address of this machine can be bound.
    let mut peers = config.peers.values().copied();
    peers.find(|peer| UdpSocket::bind((*peer.ip(), 0)).is_err())
}

fn host_towards(target: SocketAddrV4) -> anyhow::Result<Ipv4Addr> {
    route_to(target)
        .map_err(|why| anyhow!("No route to {target}: {why}. Check the network, or pass --host."))
}

fn named(target: &str, class: Option<&str>) -> anyhow::Result<(Endpoint, ClassCode)> {
    let class = class.with_context(|| {
        format!("No class code for {target}. Pass --class with the five words that synod devnet printed.")
    })?;
    let class = class.parse().context("--class")?;
    Ok((Endpoint::find(target)?, class))
}

fn discovered() -> anyhow::Result<Option<(Endpoint, ClassCode)>> {
    let found = discovery::directory().map(|dir| discovery::find(&dir));
    let found = found.transpose();
    let found = found.context("no contract address, and the search for a local devnet failed")?;
    let mut found = found.unwrap_or_default();
    if found.len() > 1 {
        let addresses: Vec<String> = found.iter().map(|it| it.address.to_string()).collect();
        bail!(
            "Several devnets are running on this machine ({}). Choose one with the --join and --class options that \
             it printed.",
            addresses.join(", ")
        );
    }
    Ok(found
        .pop()
        .map(|devnet| (Endpoint::at(devnet.address), devnet.class)))
}

/// The name of a flag or variable that only a deployed node, or a node of a devnet, can have.
fn deployment_option(flags: &RawOptions, env: Environment<'_>) -> Option<String> {
    let variables = Variables::read(env, flags, |_| None);
    OWN.iter().chain(&NOT_LOCAL).find_map(|option| {
        let flag = flags.0.contains_key(option).then(|| format!("--{option}"));
        flag.or_else(|| Some(variables.get(option)?.0.to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joining(node: &str) -> Options<'static> {
        Options {
            flags: RawOptions([("token", node.to_owned())].into()),
            join: Some("127.0.0.1:8545"),
            class: Some("lusab-babad-gutih-tugad-bisog"),
            debug: false,
        }
    }

    fn plan(options: &Options<'_>, env: &[(&str, &str)]) -> Result<Plan, String> {
        let env = |name: &str| {
            let found = env.iter().find(|(n, _)| *n == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Plan::from(options, &env).map_err(|why| format!("{why:#}"))
    }

    #[test]
    fn options_that_join_discovers_cannot_also_be_given() {
        let set = [
            ("SYNOD_RPC", "http://10.0.0.1"),
            ("DS_HEARTBEAT_INTERVAL", "0.05"),
        ];
        let variables = plan(&joining("2"), &set).expect("complete").variables;
        let passed: Vec<_> = variables.environment().collect();
        assert_eq!(passed, [("DS_HEARTBEAT_INTERVAL", "0.05")]);
        for own in OWN {
            let mut options = joining("2");
            options.flags.0.insert(own, "x".to_owned());
            let text = plan(&options, &[]).map(drop).expect_err("given twice");
            assert!(text.contains(&format!("--{own}")), "{text}");
        }
    }

    #[test]
    fn an_invalid_variable_is_reported_by_name() {
        let planned = plan(&joining("2"), &[("DS_ELECTION_TIMEOUT", "soon")]);
        let text = planned.map(drop).expect_err("invalid");
        assert!(text.contains("DS_ELECTION_TIMEOUT"), "{text}");
    }

    #[test]
    fn debug_selects_the_debug_log_level() {
        let mut options = joining("2");
        options.debug = true;
        assert_eq!(plan(&options, &[]).unwrap().flags.0["log-level"], "debug");
    }

    #[test]
    fn missing_class_code_and_invalid_node_number_are_reported() {
        let mut options = joining("2");
        options.class = None;
        let text = plan(&options, &[]).map(drop).expect_err("no class");
        assert!(text.contains("--class"), "{text}");
        for number in ["0", "10", "two"] {
            let text = plan(&joining(number), &[]).map(drop).expect_err("no owner");
            assert!(text.contains("1 to 9") && text.contains(number), "{text}");
        }
    }
}
