//! The command line of `synod sidecar`.

use crate::guard::{cluster, options, variables};
use anyhow::Context;
use clap::{ArgMatches, Command};
use std::net::SocketAddr;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Every process that can reach the port acts as the application. See docs/applications/namespaces.md.

Examples:
  synod sidecar --node https://node1.example:8081 --chain-id 8453 --contract 0x… --policy /etc/policy.toml";

pub(crate) fn command() -> Command {
    Command::new("sidecar")
        .about("Serve an application's keys, counters and receipts on localhost")
        .after_help(EXAMPLES)
        .args(options::of_sidecar())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    variables::authenticate(args)?;
    let address = *args.get_one::<SocketAddr>("listen").context("--listen")?;
    let socket = args
        .get_one::<PathBuf>("dstack-socket")
        .context("--dstack-socket")?;
    synod_guard::sidecar::run(address, cluster::config(args)?, socket)
}
