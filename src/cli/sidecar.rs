//! The command line of `synod sidecar`.

use crate::args::flag;
use crate::guard::{cluster, variables};
use anyhow::Context;
use clap::{ArgMatches, Command, value_parser};
use std::net::SocketAddr;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Every process that can reach the port acts as the application. See docs/sidecar.md.

Examples:
  synod sidecar --node https://node1.example:8081 --chain-id 8453 --contract 0x… --policy /etc/policy.toml";

pub(crate) fn command() -> Command {
    Command::new("sidecar")
        .about("Serve an application's keys, counters and receipts on localhost")
        .after_help(EXAMPLES)
        .args([
            flag("listen", "IP:PORT", "A loopback address")
                .value_parser(loopback)
                .default_value("127.0.0.1:2379"),
            flag("dstack-socket", "PATH", "The guest agent's socket")
                .value_parser(value_parser!(PathBuf))
                .default_value("/var/run/dstack.sock"),
            variables::option(),
        ])
        .next_help_heading("Cluster")
        .args(cluster::options().filter(|arg| arg.get_id() != "commit-timeout"))
        .mut_arg("node", |arg| arg.env("SYNOD_SIDECAR_NODES"))
        .mut_arg("rpc", |arg| arg.env("SYNOD_SIDECAR_RPC"))
        .mut_arg("timeout", |arg| arg.help("How long to retry a request"))
        .mut_arg("tls-ca", |arg| {
            arg.help("Also require a certificate of this CA from each node")
        })
        .mut_arg("accept-recovery", |arg| {
            arg.help("Accept what the recovery of this term may have lost")
        })
        .mut_arg("max-cold-starts", |arg| {
            arg.help("Treat a cold start beyond this many like a recovery. `any` believes a cluster whose disks were all rolled back")
        })
}

fn loopback(text: &str) -> Result<SocketAddr, &'static str> {
    let text = synod_input::word(text).replace("localhost", "127.0.0.1");
    let address: SocketAddr = text
        .parse()
        .map_err(|_| "not an address. Write IP:PORT, such as 127.0.0.1:2379")?;
    address.ip().is_loopback().then_some(address).ok_or(
        "anybody who reached this address would act as the application. Use 127.0.0.1, and give both containers \
         `network_mode: host`",
    )
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    variables::authenticate(args)?;
    let address = *args.get_one::<SocketAddr>("listen").context("--listen")?;
    let socket = args
        .get_one::<PathBuf>("dstack-socket")
        .context("--dstack-socket")?;
    synod_guard::sidecar::run(address, cluster::config(args)?, socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_can_be_served() {
        for text in ["127.0.0.1:1", "[::1]:1", "localhost:1"] {
            assert!(loopback(text).is_ok(), "{text}");
        }
        for text in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "2379"] {
            assert!(loopback(text).is_err(), "{text}");
        }
    }
}
