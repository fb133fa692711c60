//! `synod connect` to a port that is not published. Each connection is one of the owner's sessions.

use super::access::{Access, from_copy};
use anyhow::{Context, Result};
use clap::ArgMatches;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;
use synod_command::output;
use synod_session::{Request, Session};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

/// Further clients wait in the kernel's queue. A copy takes 256 sessions.
const CONNECTIONS_MAX: usize = 200;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct Tunnel {
    access: Access,
    request: Request,
    /// The copy that has last accepted a session.
    copy: RefCell<String>,
    /// How long a new connection waits for a serving copy.
    timeout: Duration,
}

/// Runs until a signal ends the process.
pub(crate) async fn run(args: &ArgMatches, port: u16, listen: SocketAddr) -> Result<()> {
    let (access, request) = (
        Access::new(args)?,
        Request::Connect(args.get_one("service").cloned(), port),
    );
    let copy = access.holder().await?;
    // A missing right or a wrong port is reported before any client connects.
    let first = access.open(&copy, &request).await;
    drop(first.with_context(|| format!("cannot reach port {port} as the application's owner"))?);
    let tunnel = Tunnel {
        access,
        request,
        copy: copy.into(),
        timeout: *args.get_one("timeout").context("--timeout")?,
    };
    let listener = TcpListener::bind(listen).await;
    let listener = listener
        .with_context(|| format!("cannot listen on {listen}. Choose another port with --listen"))?;
    let own = listener.local_addr()?;
    output::write(&format!(
        "{own} leads to port {port}, with the owner's rights\n"
    ))?;
    if !own.ip().is_loopback() {
        output::warn(
            "warning: other machines can use this port, and the service takes them for local clients",
        );
    }
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            client = listener.accept(), if open.len() < CONNECTIONS_MAX => open.push(tunnel.forward(client?.0)),
            // The client learns of an error by a reset.
            Some(_) = open.next() => {}
        }
    }
}

impl Tunnel {
    async fn forward(&self, mut client: TcpStream) -> Result<()> {
        client.set_nodelay(true)?;
        let forwarded = async { self.open().await?.tunnel(&mut client).await }.await;
        forwarded.inspect_err(|_| drop(client.set_zero_linger()))
    }

    async fn open(&self) -> Result<Session> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let copy = self.copy.borrow().clone();
            match self.access.open(&copy, &self.request).await {
                Err(why) if Instant::now() >= deadline => {
                    output::warn(&format!("warning: {}", from_copy(&why)));
                    return Err(why);
                }
                Err(_) => sleep(RETRY_INTERVAL).await,
                session => return session,
            }
            if let Ok(holder) = self.access.holder().await {
                self.copy.replace(holder);
            }
        }
    }
}
