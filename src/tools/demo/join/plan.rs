//! Chooses the cluster to join, and checks the node's options before anything starts. The cluster supplies the chain,
//! the contract and the guest agent. All other options pass through to the node.

use super::endpoint::Endpoint;
use crate::class::ClassCode;
use crate::devnet::route_to;
use crate::simulation::variables::{Environment, Variables};
use crate::simulation::{OWNERS, discovery, flags};
use anyhow::{Context, anyhow, bail, ensure};
use std::net::UdpSocket;
use std::path::PathBuf;
use synod_node::{Config, RawOptions};

/// Options that point a node at a deployment. If a variable sets one, the node does not look for a devnet.
const DEPLOYMENT: [&str; 4] = ["contract", "config", "rpc", "chain-id"];
/// What `--join` finds out or makes itself.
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
    pub class: Option<&'a str>,
    /// Write debug lines to the node's log file.
    pub debug: bool,
}

pub(crate) struct Plan {
    pub node: u64,
    /// `None` selects the local cluster.
    pub devnet: Option<(Endpoint, ClassCode)>,
    /// The node's flags, without those that depend on the devnet's response.
    pub flags: RawOptions,
    pub variables: Variables,
    /// `None` selects the cluster's default.
    pub data_dir: Option<PathBuf>,
}

/// Whether a flag or a variable points the node at a deployment.
pub fn is_deployed(flags: &RawOptions, env: Environment<'_>) -> bool {
    let variables = Variables::read(env, &RawOptions::default(), |_| None);
    OWN.iter().any(|name| flags.0.contains_key(name))
        || DEPLOYMENT.iter().any(|name| variables.get(name).is_some())
}

impl Plan {
    pub(crate) fn from(options: &Options<'_>, env: Environment<'_>) -> anyhow::Result<Self> {
        let mut flags = options.flags.clone();
        let devnet = match options.join {
            Some(target) => Some(named(target, options.class)?),
            // A node that restarts returns to its cluster, even if a devnet has started meanwhile.
            None if super::local::is_running() && check_not_deployed(&flags, env).is_ok() => None,
            None => discovered()?,
        };
        let own = OWN.iter().filter(|name| flags.0.contains_key(**name));
        let own: Vec<String> = own.map(|name| format!("--{name}")).collect();
        ensure!(
            own.is_empty(),
            "--join gets the chain, contract and guest agent from the devnet. Leave out {}.",
            own.join(", ")
        );
        if options.debug {
            flags.0.insert("log-level", "debug".to_owned());
        }
        let variables = Variables::read(env, &flags, |option| {
            OWN.contains(&option)
                .then_some("the devnet supplies the chain, contract and guest agent")
        });
        if devnet.is_none() {
            check_not_deployed(&flags, env)?;
            add_local_defaults(&mut flags, &variables);
        }
        let given = |option: &str| {
            let flag = flags.0.get(option).map(String::as_str);
            flag.or_else(|| Some(variables.get(option)?.1))
        };
        let token = given("token").context("No node number. Pass one, such as `synod node 1`.")?;
        let node = flags::up_to(OWNERS, token).map_err(|_| {
            anyhow!("A simulated cluster has no node {token:?}. Use a number from 1 to {OWNERS}.")
        })?;
        let config = variables.validate(&flags)?;
        ensure!(
            config.http.port() != 0,
            "--http-port 0 does not work in a simulated cluster, because synod must poll the node's API. Choose a port."
        );
        if devnet.is_none() {
            check_peers_are_local(node, &config)?;
        }
        let host = match (given("host"), &devnet) {
            (Some(_), _) | (None, None) => *config.link.ip(),
            (None, Some((endpoint, _))) => route_to(endpoint.address).map_err(|why| {
                anyhow!(
                    "No route to the devnet at {}: {why}. Check the network, or pass --host.",
                    endpoint.address
                )
            })?,
        };
        let data_dir = given("data-dir").map(|_| config.data_dir);
        let unset = ["host", "interface"].map(|option| given(option).is_none().then_some(option));
        let unset = unset.into_iter().flatten();
        flags
            .0
            .extend(unset.map(|option| (option, host.to_string())));
        Ok(Self {
            node,
            devnet,
            flags,
            variables,
            data_dir,
        })
    }
}

fn add_local_defaults(flags: &mut RawOptions, variables: &Variables) {
    // A placeholder, because the other anchor options are checked before the contract exists.
    flags
        .0
        .insert("anchor-contract", format!("0x{}", "22".repeat(20)));
    // The chain may be moving to another node just when the leader stops.
    if variables.get("fast-elections").is_none() {
        flags.0.entry("fast-elections").or_insert("true".to_owned());
    }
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

/// A real node whose contract was left out must fail, and not become a simulated one.
fn check_not_deployed(flags: &RawOptions, env: Environment<'_>) -> anyhow::Result<()> {
    let variables = Variables::read(env, flags, |_| None);
    for option in OWN.iter().chain(&NOT_LOCAL) {
        let flag = flags.0.contains_key(option).then(|| format!("--{option}"));
        if let Some(name) = flag.or_else(|| Some(variables.get(option)?.0.to_owned())) {
            bail!(
                "No contract address. Pass --contract (SYNOD_CONTRACT). For a simulated cluster, leave out {name}, or \
                 run `synod devnet` or `synod up`."
            );
        }
    }
    Ok(())
}

/// Each machine would form a cluster of its own.
fn check_peers_are_local(node: u64, config: &Config) -> anyhow::Result<()> {
    // Only an address of this machine can be bound.
    let mut hosts = config.peers.values().map(|peer| *peer.ip());
    let Some(host) = hosts.find(|host| UdpSocket::bind((*host, 0)).is_err()) else {
        return Ok(());
    };
    bail!(
        "--peers names another machine ({host}), but nodes on several machines must share a chain.\n\
         Stop the nodes that already run. On one machine, run:\n  synod devnet --lan\n\
         Then start each node with the address and the class code that it prints:\n  \
         synod node {node} --join HOST:8545 --class WORDS\n\
         Add --peers to that command only if the network blocks multicast."
    )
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
