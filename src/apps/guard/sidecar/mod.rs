//! `synod sidecar`: serves an application's namespace on loopback, so that the application needs no TLS or attestation.

mod counters;
mod etcd;
mod failure;
mod routes;

use anyhow::Context;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use routes::Sidecar;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use synod_client::{Client, Config, Credentials};
use synod_command::runtime::spawn;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Between two checks of the node in use, and after a failure.
const PAUSE: Duration = Duration::from_secs(2);

fn say(line: &str) {
    synod_command::output::warn(&format!("synod sidecar: {line}"));
}

/// Serves on a loopback address until SIGINT or SIGTERM. `socket` is the guest agent's.
pub fn run(address: SocketAddr, mut config: Config, socket: &Path) -> anyhow::Result<()> {
    config.attested_tls = true;
    // Otherwise a compromised node could create a counter first, without a MAC.
    config
        .min_key_epoch
        .get_or_insert(synod_client::KeyEpoch::V0);
    crate::notices::of(&config).for_each(say);
    synod_command::runtime::serve(async {
        let (mut interrupt, mut terminate) = (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        );
        let mut connections = JoinSet::new();
        let result = tokio::select! {
            failed = serve(address, config, Credentials::Agent(socket.into()), &mut connections) => failed,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        };
        // If the runtime dropped a stream before its connection, h2 would reset it with CANCEL. etcd's Go client ends a
        // watch on that error, but not on a lost connection.
        connections.shutdown().await;
        result
    })?
}

async fn serve(
    address: SocketAddr,
    config: Config,
    credentials: Credentials,
    connections: &mut JoinSet<()>,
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
    spawn(monitor(Arc::clone(&sidecar)));
    loop {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, _)) => drop(connections.spawn(connection(stream, Arc::clone(&sidecar)))),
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
