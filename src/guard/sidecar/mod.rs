//! `synod sidecar`: serves an application's namespace on loopback, so that the application needs no TLS or attestation.

mod counters;
mod etcd;
mod failure;
mod routes;

use crate::args::flag;
use crate::guard::{cluster_config, cluster_options};
use anyhow::Context;
use clap::{ArgMatches, Command, value_parser};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use routes::Sidecar;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use synod_client::{Client, Config, Credentials};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// Between two checks of the node in use, and after a failure.
const PAUSE: Duration = Duration::from_secs(2);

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
        ])
        .next_help_heading("Cluster")
        .args(cluster_options().filter(|arg| arg.get_id() != "commit-timeout"))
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
            arg.help("Treat a cold start beyond this many like a recovery")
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

fn say(line: &str) {
    crate::output::warn(&format!("synod sidecar: {line}"));
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let mut config = cluster_config(args)?;
    config.attested_tls = true;
    // Otherwise a compromised node could create a counter first, without a MAC.
    config
        .min_key_epoch
        .get_or_insert(synod_client::KeyEpoch::V0);
    if config.policy.insecure_simulator_root.is_some() {
        say("warning: the policy accepts a SIMULATED cluster, which protects nothing");
    }
    let address = *args.get_one::<SocketAddr>("listen").context("--listen")?;
    let socket = args
        .get_one::<PathBuf>("dstack-socket")
        .context("--dstack-socket")?;
    crate::runtime::serve(async {
        let (mut interrupt, mut terminate) = (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        );
        tokio::select! {
            failed = serve(address, config, Credentials::Agent(socket.clone())) => failed,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        }
    })?
}

async fn serve(
    address: SocketAddr,
    config: Config,
    credentials: Credentials,
) -> anyhow::Result<()> {
    // An application that starts at the same time waits in the backlog.
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| {
        format!("cannot listen on {address}. Choose another port with --listen")
    })?;
    let client = loop {
        match Client::connect(config.clone(), credentials.clone()).await {
            Err(why) if why.is_transient() => say(&format!("waiting for the guest agent: {why}")),
            connected => break connected?,
        }
        sleep(PAUSE).await;
    };
    let url = format!("http://{}", listener.local_addr()?);
    say(&format!(
        "serving application {} on {url}",
        client.app().unwrap_or_default()
    ));
    let sidecar = Arc::new(Sidecar::new(client, url));
    tokio::spawn(monitor(Arc::clone(&sidecar)));
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(connection(stream, Arc::clone(&sidecar)))),
            Err(why) => {
                say(&format!("cannot accept connections now: {why}"));
                sleep(PAUSE).await;
            }
        }
    }
}

async fn connection(stream: TcpStream, sidecar: Arc<Sidecar>) {
    stream.set_nodelay(true).ok();
    let service = service_fn(move |request| {
        let sidecar = Arc::clone(&sidecar);
        async move { Ok::<_, Infallible>(sidecar.respond(request).await) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    // The node limits the application's streams.
    builder.http2().max_concurrent_streams(None);
    builder
        .serve_connection(TokioIo::new(stream), service)
        .await
        .ok();
}

/// Moves on from a node that has failed, and reports each change.
async fn monitor(sidecar: Arc<Sidecar>) {
    let mut reported = String::new();
    loop {
        let state = match sidecar.etcd.check().await {
            Ok(node) => format!("connected to {node}"),
            Err(why) => why.to_string(),
        };
        if state != reported {
            say(&state);
            reported = state;
        }
        sleep(PAUSE).await;
    }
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
