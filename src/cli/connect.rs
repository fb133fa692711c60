//! The command line of `synod connect`.

use crate::args::{all, flag};
use anyhow::{Context, Result, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use synod_command::parse::{address_or_warn, hash};
use synod_guard::connect::{Options, Target};
use synod_net::application::Identity;
use synod_wire::Address;

const EXAMPLES: &str = "\
Everybody can reach a port under `tls` in the application's x-synod, so the service needs its own login. Any other port
needs `owner-access: full` and the owner's key. See docs/applications/compose.md.

Examples:
  synod connect shop
  synod connect shop --deployment production --port 5432 --listen 15432
  synod connect --app-id 0x… --kms-root 0x… --gateway gateway.example --port 5432 --listen 0.0.0.0:5432";

pub(crate) fn command() -> Command {
    let by_hand = |arg: Arg| {
        arg.conflicts_with("application")
            .required_unless_present("application")
    };
    Command::new("connect")
        .about("Give TCP clients one local address for an application, through failovers")
        .after_help(EXAMPLES)
        .args([
            Arg::new("application")
                .value_name("NAME")
                .help("An application of the deployment"),
            flag(
                "port",
                "PORT",
                "The application's port [default: its only one with TLS]",
            )
            .value_parser(value_parser!(u16).range(1..)),
            flag(
                "listen",
                "[IP:]PORT",
                "Where clients connect, without TLS [default: the same port of 127.0.0.1]",
            )
            .value_parser(listen),
            flag(
                "timeout",
                "DURATION",
                "How long a new connection waits for a serving copy",
            )
            .value_parser(synod_input::duration)
            .default_value("60s"),
        ])
        .next_help_heading("For a port that is not published")
        .args(owner_options())
        .next_help_heading("Without a deployment")
        .args(
            [
                flag("app-id", "ADDRESS", "The application's id").value_parser(address_or_warn),
                flag(
                    "kms-root",
                    "HASHES",
                    "SHA-256 of the public key of its KMS's root, or of several",
                )
                .value_parser(hash)
                .value_delimiter(','),
                flag(
                    "gateway",
                    "DOMAINS",
                    "The gateways of its hosts, each as DOMAIN or DOMAIN:PORT",
                )
                .value_delimiter(','),
            ]
            .map(by_hand),
        )
}

#[cfg(feature = "operator")]
fn owner_options() -> impl Iterator<Item = Arg> {
    let service = flag(
        "service",
        "SERVICE",
        "Its service, if several listen on that port",
    );
    let all = crate::owner::key_options().into_iter().chain([service]);
    all.map(|it| it.requires("application"))
}

#[cfg(not(feature = "operator"))]
fn owner_options() -> [Arg; 0] {
    []
}

fn listen(text: &str) -> Result<SocketAddr, &'static str> {
    let text = synod_input::word(text).replace("localhost", "127.0.0.1");
    let port = text
        .parse()
        .map(|port: u16| (Ipv4Addr::LOCALHOST, port).into());
    port.or(text.parse())
        .map_err(|_| "not an address. Write PORT or IP:PORT, such as 15432")
}

#[cfg(feature = "operator")]
fn named(args: &ArgMatches) -> Result<(Target, BTreeSet<u16>)> {
    let address = crate::deployment::application(args)?;
    let (identity, gateways) = (
        address.identity()?,
        address.copies.into_values().map(|it| it.gateway).collect(),
    );
    Ok((Target { identity, gateways }, address.tls_ports))
}

#[cfg(not(feature = "operator"))]
fn named(_: &ArgMatches) -> Result<(Target, BTreeSet<u16>)> {
    anyhow::bail!(
        "this node-only build reads no deployment. Pass --app-id, --kms-root and --gateway from address.json"
    )
}

/// The target, and its ports with TLS if they are known.
fn target(args: &ArgMatches) -> Result<(Target, Option<BTreeSet<u16>>)> {
    let (mut target, ports) = match args.get_one("app-id") {
        Some(app) => {
            let identity = Identity {
                app: Address(*app),
                kms_roots: all(args, "kms-root").into_iter().collect(),
            };
            let gateways = all::<String>(args, "gateway")
                .iter()
                .map(|it| synod_input::word(it))
                .collect();
            (Target { identity, gateways }, None)
        }
        None => named(args).map(|(target, ports)| (target, Some(ports)))?,
    };
    target.gateways.retain(|it| !it.is_empty());
    ensure!(
        !target.gateways.is_empty() && target.gateways.iter().all(|it| !it.contains('/')),
        "name each gateway as DOMAIN or DOMAIN:PORT"
    );
    Ok((target, ports))
}

pub(crate) fn run(args: &ArgMatches) -> Result<()> {
    let ((first, ports), own) = (target(args)?, args.clone());
    let only = ports
        .as_ref()
        .filter(|it| it.len() == 1)
        .and_then(BTreeSet::first);
    let port = args.get_one::<u16>("port").or(only).copied();
    let port = port.with_context(|| match ports.as_ref().filter(|it| !it.is_empty()) {
        Some(ports) => {
            let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
            format!("pass --port with one of the application's ports with TLS: {ports}")
        }
        None => "pass the application's --port".to_owned(),
    })?;
    let listen = args.get_one("listen").copied();
    let listen = listen.unwrap_or((Ipv4Addr::LOCALHOST, port).into());
    #[cfg(feature = "operator")]
    if ports.is_some_and(|it| !it.contains(&port)) || args.contains_id("service") {
        return synod_command::runtime::block_on(crate::owner::tunnel::run(args, port, listen))?;
    }
    synod_guard::connect::run(Options {
        target: first,
        reload: Box::new(move || Some(target(&own).ok()?.0)),
        port,
        listen,
        timeout: *args.get_one("timeout").context("--timeout")?,
    })
}
