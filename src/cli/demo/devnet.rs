//! The command line of `synod devnet`.

use super::{dstack_version, other_chain, text};
use crate::args::{flag, switch};
use clap::{ArgMatches, Command};
use synod_demo::devnet::{self, Options};

const EXAMPLES: &str = "\
Examples:
  synod devnet                       Then run `synod node 1`, `synod node 2` and `synod node 3` in other terminals
  synod devnet --lan --founders 3    Accept nodes from other machines, and elect once three have registered
  synod devnet --data-dir ~/devnet   Keep the chain between runs";

pub(crate) fn arguments(command: Command) -> Command {
    command
        .after_help(EXAMPLES)
        .arg(
            flag("founders", "COUNT", "Nodes that must register before the first election, 1 to 9")
                .default_value("1"),
        )
        .arg(flag(
            "data-dir",
            "DIR",
            "Keep the chain and the class code here [default: a temporary directory, deleted on exit]",
        ))
        .next_help_heading("Network")
        .arg(flag("rpc-port", "PORT", "JSON-RPC port of the development chain").default_value("8545"))
        .arg(
            switch("lan", "Also accept nodes from other machines, if they have the class code"),
        )
        .arg(
            flag(
                "host",
                "IP",
                "Address that --lan listens on [default: that of the multicast interface] [env: DS_HOST]",
            )
            .requires("lan"),
        )
        .arg(flag(
            "class",
            "WORDS",
            "Class code, the five-word password of this devnet [default: that of the data directory, or a new one]",
        ))
        .next_help_heading("Simulation")
        .arg(other_chain())
        .arg(dstack_version())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    devnet::run(&Options {
        founders: text(args, "founders").unwrap_or_default(),
        rpc_port: text(args, "rpc-port").unwrap_or_default(),
        data_dir: text(args, "data-dir"),
        lan: args.get_flag("lan"),
        host: text(args, "host"),
        class: text(args, "class"),
        other_chain: args.get_one("dev-chain").copied(),
        dstack_version: args.get_one("dstack-version").copied(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_needs_lan() {
        let parse =
            |words: &str| arguments(Command::new("devnet")).try_get_matches_from(words.split(' '));
        assert!(parse("devnet --lan --host 192.168.1.10").is_ok());
        assert!(parse("devnet --host 192.168.1.10").is_err());
    }
}
