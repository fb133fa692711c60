//! Chooses the cluster to join, and checks the node's options before anything starts. The cluster supplies the chain,
//! the contract and the guest agent. All other options pass through to the node.

use super::endpoint::Endpoint;
use crate::demo::class::ClassCode;
use crate::demo::devnet::route_to;
use crate::demo::simulation::variables::{Environment, NO_GOSSIP, Variables};
use crate::demo::simulation::{OWNERS, discovery, flags};
use anyhow::{Context, anyhow, bail, ensure};
use clap::ArgMatches;
use dstack_simulator::SharedSecret;
use std::net::UdpSocket;
use std::path::PathBuf;
use synod_node::{Config, Said};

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

pub(crate) struct Plan {
    pub node: u64,
    /// `None` selects the local cluster.
    pub devnet: Option<(Endpoint, ClassCode)>,
    /// The node's flags, without those that depend on the devnet's response.
    pub flags: Said,
    pub variables: Variables,
    /// `None` selects the cluster's default.
    pub data_dir: Option<PathBuf>,
}

/// Whether this `synod node` is simulated: it has `--join`, or nothing points it at another deployment.
pub(crate) fn is_wanted(args: &ArgMatches, env: Environment<'_>) -> bool {
    let variables = Variables::read(env, &Said::default(), |_| None);
    let flags = crate::options::said(args);
    let configured = OWN.iter().any(|name| flags.0.contains_key(name))
        || DEPLOYMENT.iter().any(|name| variables.get(name).is_some());
    let plain = !configured && !args.contains_id("supervised-by") && !args.get_flag("print-config");
    plain || args.contains_id("join")
}

impl Plan {
    pub(crate) fn from(args: &ArgMatches, env: Environment<'_>) -> anyhow::Result<Self> {
        let mut flags = crate::options::said(args);
        let devnet = match args.get_one::<String>("join") {
            Some(target) => Some(named(target, args.get_one("class"))?),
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
        // The node always logs to a file here, and `--quiet` puts debug lines in that file.
        if args.get_flag("debug") || args.get_flag("quiet") {
            flags.0.insert("log-level", "debug".to_owned());
        }
        let variables = Variables::read(env, &flags, |option| match option {
            "gossip-interval" => Some(NO_GOSSIP),
            _ => OWN
                .contains(&option)
                .then_some("the devnet supplies the chain, contract and guest agent"),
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

fn add_local_defaults(flags: &mut Said, variables: &Variables) {
    // A placeholder, because the other anchor options are checked before the contract exists.
    flags
        .0
        .insert("anchor-contract", format!("0x{}", "22".repeat(20)));
    // The chain may be moving to another node just when the leader stops.
    if variables.get("fast-elections").is_none() {
        flags.0.entry("fast-elections").or_insert("true".to_owned());
    }
}

fn named(target: &str, class: Option<&String>) -> anyhow::Result<(Endpoint, ClassCode)> {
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
fn check_not_deployed(flags: &Said, env: Environment<'_>) -> anyhow::Result<()> {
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

/// This machine's own: the plain seed of the number, and a salt that only this directory has.
pub(crate) fn instance_seed(world_seed: &[u8; 32], node: u64, salt: &[u8; 32]) -> [u8; 32] {
    let number = u32::try_from(node).unwrap_or(u32::MAX);
    let plain = dstack_simulator::instance_seed(world_seed, number);
    let mut both = [0; 64];
    let (left, right) = both.split_at_mut(32);
    left.copy_from_slice(&plain);
    right.copy_from_slice(salt);
    *SharedSecret::new(both).derive("synod/join/v1/instance")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(words: &[&str], env: &[(&str, &str)]) -> Result<Plan, String> {
        let args = crate::operate::node::command()
            .try_get_matches_from(["node"].iter().chain(words))
            .map_err(|why| why.to_string())?;
        let env = |name: &str| {
            let found = env.iter().find(|(n, _)| *n == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Plan::from(&args, &env).map_err(|why| format!("{why:#}"))
    }

    const CLASS: &str = "lusab-babad-gutih-tugad-bisog";

    #[test]
    fn options_that_join_discovers_cannot_also_be_given() {
        let words = ["2", "--join", "127.0.0.1:8545", "--class", CLASS];
        let plan_ok = plan(
            &words,
            &[
                ("SYNOD_RPC", "http://10.0.0.1"),
                ("DS_HEARTBEAT_INTERVAL", "0.05"),
            ],
        );
        let variables = plan_ok.expect("complete").variables;
        let passed: Vec<_> = variables.environment().collect();
        assert_eq!(passed, [("DS_HEARTBEAT_INTERVAL", "0.05")]);
        for own in super::OWN {
            let option = format!("--{own}");
            let words: Vec<&str> = words
                .iter()
                .copied()
                .chain([option.as_str(), "x"])
                .collect();
            let text = plan(&words, &[]).map(drop).expect_err("said twice");
            assert!(text.contains(&option), "{text}");
        }
    }

    #[test]
    fn a_devnet_is_searched_only_when_no_deployment_is_configured() {
        let wanted = |words: &[&str], variable: &str| {
            let args =
                crate::operate::node::command().get_matches_from(["node", "1"].iter().chain(words));
            is_wanted(&args, &|name| (name == variable).then(|| "x".to_owned()))
        };
        assert!(wanted(&[], ""));
        assert!(wanted(&["--http-port", "9000"], "DS_HEARTBEAT_INTERVAL"));
        assert!(wanted(&["--join", "127.0.0.1:8545"], "SYNOD_CONTRACT"));
        for flag in ["--contract=x", "--config=x", "--rpc=x", "--print-config"] {
            assert!(!wanted(&[flag], ""), "{flag}");
        }
        for variable in [
            "SYNOD_CONTRACT",
            "SYNOD_CONFIG",
            "SYNOD_RPC",
            "SYNOD_CHAIN_ID",
        ] {
            assert!(!wanted(&[], variable), "{variable}");
        }
    }

    #[test]
    fn an_invalid_variable_is_reported_by_name() {
        let words = ["2", "--join", "127.0.0.1:8545", "--class", CLASS];
        let planned = plan(&words, &[("DS_ELECTION_TIMEOUT", "soon")]);
        let text = planned.map(drop).expect_err("invalid");
        assert!(text.contains("DS_ELECTION_TIMEOUT"), "{text}");
    }

    #[test]
    fn debug_and_quiet_both_select_the_debug_log_level() {
        for word in ["--debug", "--quiet"] {
            let words = ["2", "--join", "127.0.0.1:8545", "--class", CLASS, word];
            let said = plan(&words, &[]).expect("complete").flags;
            assert_eq!(
                said.0.get("log-level").map(String::as_str),
                Some("debug"),
                "{word}"
            );
        }
    }

    #[test]
    fn missing_class_code_and_invalid_node_number_are_reported() {
        let text = plan(&["2", "--join", "127.0.0.1:8545"], &[])
            .map(drop)
            .expect_err("no class");
        assert!(text.contains("--class"), "{text}");
        for number in ["0", "10", "two"] {
            let words = [number, "--join", "127.0.0.1:8545", "--class", CLASS];
            let text = plan(&words, &[]).map(drop).expect_err("no owner");
            assert!(text.contains("1 to 9") && text.contains(number), "{text}");
        }
        assert!(
            plan(&["2", "--class", CLASS], &[]).is_err(),
            "--class belongs to --join"
        );
    }

    #[test]
    fn two_machines_with_one_node_number_are_different_instances() {
        let seed = |node, salt| instance_seed(&[1; 32], node, &[salt; 32]);
        assert_eq!(seed(2, 1), seed(2, 1));
        assert_ne!(seed(2, 1), seed(2, 2));
        assert_ne!(seed(2, 1), seed(3, 1));
        assert_ne!(seed(2, 1), dstack_simulator::instance_seed(&[1; 32], 2));
    }
}
