//! The command line of `synod up`.

use super::{dstack_version, other_chain, text};
use crate::args::{flag, switch};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use synod_demo::up::{self, Options};
use synod_demo::up_to;
use synod_node::RawOptions;

/// Flags of `up` that every node gets unchanged. Their defaults are the node's own.
const NODE_FLAGS: [&str; 6] = [
    "udp-port-base",
    "multicast-port",
    "profile",
    "log-level",
    "http-rate",
    "initial-credits",
];
const APPS_MAX: u64 = 9;
const HTTP_RATE_MAX: u64 = 1_000_000;

const EXAMPLES: &str = "\
The DS_* and SYNOD_* variables of `synod node` apply to every node. A flag overrides its variable. Variables that
`synod up` must set itself, such as SYNOD_CONTRACT, get a warning.

Examples:
  synod up                                   Start three nodes and a prompt
  synod up --nodes 5 --data-dir ~/cluster    Start five nodes, and keep their data between runs
  DS_HEARTBEAT_TIMEOUT=5s synod up           Detect failures more slowly
  echo 'sell 2 30' | synod up                Run prompt commands, then stop";

pub(crate) fn arguments(command: Command) -> Command {
    let data_dir =
        "Keep the chain and the nodes' data here [default: a temporary directory, deleted on exit]";
    let no_nodes = "Start only the chain and the simulator. Start the nodes yourself, with --config DIR/node.toml";
    let socket = "Share this guest agent, such as dstack's official simulator, among all nodes. They run UNATTESTED";
    let apps = "Also simulate guest agents for this many applications of your own, 1 to 9. See docs/applications/one-program.md";
    let command = command
        .after_help(EXAMPLES)
        .arg(flag("nodes", "COUNT", "Number of nodes, 1 to 9").default_value("3"))
        .arg(flag("data-dir", "DIR", data_dir))
        .arg(switch(
            "strict-signing",
            "Let signed answers survive one compromised node of four or six",
        ))
        .arg(switch(
            "no-prompt",
            "Do not read commands from standard input",
        ))
        .arg(
            switch("no-nodes", no_nodes)
                .requires("data-dir")
                .conflicts_with_all(["dstack-socket", "initial-credits"]),
        );
    node_options(port_options(command))
        .next_help_heading("Simulation")
        .arg(other_chain())
        .arg(dstack_version().conflicts_with("dstack-socket"))
        .arg(flag("dstack-socket", "PATH", socket))
        .arg(
            flag("apps", "COUNT", apps)
                .value_parser(|text: &str| up_to(APPS_MAX, text))
                .conflicts_with_all(["dstack-socket", "no-nodes"]),
        )
        .arg(
            flag("app-key-epoch", "ROOT.APP", "Boot the applications after key rotations. v0 simulates guests without epochs [default: 0.0]")
                .value_parser(str::parse::<synod_agent::KeyEpoch>)
                .requires("apps"),
        )
}

fn port_options(command: Command) -> Command {
    let port = |name, default: &'static str, help| flag(name, "PORT", help).default_value(default);
    command.next_help_heading("Ports").args([
        port("rpc-port", "8545", "JSON-RPC port of the development chain"),
        port(
            "base-http-port",
            "8081",
            "API port of node 1. The other nodes use the next ports, and the console the previous one if it is free",
        ),
        port(
            "udp-port-base",
            "6000",
            "Node N listens for peers on UDP and TCP port PORT + N [env: DS_UNICAST_PORT_BASE]",
        ),
        port(
            "multicast-port",
            "5007",
            "Port of the multicast group [env: DS_MULTICAST_PORT]",
        ),
    ])
}

fn node_options(command: Command) -> Command {
    let profile = "Timing profile: lan fails over in about a second, seed in tens of seconds [env: SYNOD_PROFILE]";
    let level =
        "Level of the nodes' log files: error, warn, info, debug or trace [env: DS_LOG_LEVEL]";
    let rate = "Rate limit per client address, in requests per second. A higher limit also allows more connections \
                [env: SYNOD_HTTP_RATE]";
    let credits = "Starting balance of each node, fixed at the first start [default: 100] [env: DS_INITIAL_CREDITS]";
    command.next_help_heading("Nodes").args([
        flag("profile", "lan|seed", profile).default_value("lan"),
        flag("log-level", "LEVEL", level).default_value("info"),
        flag("http-rate", "COUNT", rate)
            .default_value("500")
            .value_parser(|text: &str| up_to(HTTP_RATE_MAX, text).map(|rate| rate.to_string())),
        flag("initial-credits", "CREDITS", credits),
    ])
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let typed = NODE_FLAGS
        .into_iter()
        .filter(|name| args.value_source(name) == Some(ValueSource::CommandLine))
        .filter_map(|name| Some((name, text(args, name)?.to_owned())));
    up::run(&Options {
        nodes: text(args, "nodes").unwrap_or_default(),
        rpc_port: text(args, "rpc-port").unwrap_or_default(),
        base_http_port: text(args, "base-http-port").unwrap_or_default(),
        data_dir: text(args, "data-dir"),
        dstack_socket: text(args, "dstack-socket"),
        node_flags: RawOptions(typed.collect()),
        strict_signing: args.get_flag("strict-signing"),
        no_prompt: args.get_flag("no-prompt"),
        no_nodes: args.get_flag("no-nodes"),
        other_chain: args.get_one("dev-chain").copied(),
        dstack_version: args.get_one("dstack-version").copied(),
        apps: args.get_one("apps").copied().unwrap_or(0),
        app_key_epoch: args.get_one("app-key-epoch").copied(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_node::config::option_specs;

    #[test]
    fn the_defaults_in_the_help_are_those_of_the_node() {
        let args = arguments(Command::new("up")).get_matches_from(["up"]);
        for spec in option_specs().filter(|spec| NODE_FLAGS.contains(&spec.name)) {
            let name = spec.name;
            let shown = args.get_one::<String>(name).map_or("", String::as_str);
            assert_eq!(Some(shown), spec.default, "--{name}");
        }
    }
}
