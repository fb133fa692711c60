//! The *output gate*. The program's file operations return at once, and guard holds what the program sends until the
//! earlier ones are committed. `docs/design/output-gate.md` describes the design.
//!
//! The program's network namespace has no link to any other, so nothing leaves it once guard is gone.

mod barrier;
mod bypasses;
mod connections;
mod covers;
mod datagrams;
mod link;
mod listeners;
mod namespace;
mod netlink;
mod packet;
mod streams;
mod transfer;

pub(crate) use barrier::{Barrier, Mark};
pub(crate) use covers::apply as apply_covers;
pub(crate) use link::{ENGINE_MTU, PROGRAM};

use crate::relay::{self, Permit};
use anyhow::{Context, Result};
use connections::Connections;
use covers::Covers;
use datagrams::Datagrams;
use link::Link;
use namespace::Namespace;
use packet::{Packet, Protocol};
use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;
use synod_compose::{Application, CommitMode};
use synod_mount::GateRules;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long slow clients get for the last output, once the program has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const REFUSAL: &str = "guard cannot hold the program's output";

pub(crate) struct Gate {
    pub barrier: Arc<Barrier>,
    namespace: Arc<Namespace>,
    covers: Covers,
    /// Each pipe for standard output or errors has a receiver.
    pipes: watch::Sender<()>,
    /// The gate has a thread of its own, so a busy guard delays no reply.
    runtime: Handle,
}

/// What runs behind a gate.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// A single program with this directory. The gate opens each port on which it listens.
    Program(&'a Path),
    Application(&'a Application, CommitMode),
}

impl Subject<'_> {
    fn rules(self) -> GateRules {
        match self {
            Self::Program(_) => GateRules::default(),
            Self::Application(_, mode) => GateRules {
                syncs_wait: mode == CommitMode::Fsync,
                is_private: true,
            },
        }
    }
}

/// [`relay::both_ways`], through the gate if there is one.
pub(crate) async fn both_ways(
    gate: Option<&Gate>,
    peer: impl AsyncRead + AsyncWrite,
    program: impl AsyncRead + AsyncWrite,
    permit: &Permit,
) -> io::Result<()> {
    match gate {
        Some(gate) => gate.barrier.both_ways(peer, program, permit).await,
        None => relay::both_ways(peer, program, permit).await,
    }
}

impl Gate {
    /// Creates the program's network. It fails if some output would get past the gate.
    pub(crate) fn new(has_lease: Box<Permit>, subject: Subject<'_>) -> Result<Self> {
        streams::refuse_inherited().context(REFUSAL)?;
        let advice = "Run guard as root, with the capabilities SYS_ADMIN, NET_ADMIN and NET_RAW, or commit on write";
        let failed =
            |why| anyhow::anyhow!("{REFUSAL}, because it cannot create a network: {why}. {advice}");
        let namespace = Arc::new(Namespace::create().map_err(failed)?);
        let covers = Covers::new();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let run = move || runtime.block_on(std::future::pending::<()>());
        std::thread::Builder::new()
            .name("gate".to_owned())
            .spawn(run)?;
        let link = {
            let _context = handle.enter();
            namespace
                .within(|| Link::create(covers.name_server))
                .map_err(failed)?
        };
        relay::raise_file_limit();
        let barrier = Arc::new(Barrier::new(has_lease, subject.rules()));
        handle.spawn(route(
            Arc::new(link),
            Arc::clone(&namespace),
            Arc::clone(&barrier),
        ));
        bypasses::watch(subject, &namespace, &barrier, &handle)?;
        if matches!(subject, Subject::Program(_)) {
            let tables = namespace.within(listeners::Tables::open)?;
            handle.spawn(listeners::mirror(
                tables,
                Arc::clone(&namespace),
                Arc::clone(&barrier),
            ));
        }
        Ok(Self {
            barrier,
            namespace,
            covers,
            pipes: watch::Sender::new(()),
            runtime: handle,
        })
    }

    /// Starts a command behind the gate. It must call [`apply_covers`] before it runs the program.
    pub(crate) fn spawn(&self, mut command: Command, agent: &Path) -> io::Result<Child> {
        let _context = self.runtime.enter();
        let prepared = self.covers.prepare(&mut command, agent, &self.barrier);
        prepared.map_err(|why| {
            io::Error::other(format!(
                "{REFUSAL}: cannot create its files in /dev/shm: {why}"
            ))
        })?;
        streams::hold(&mut command, &self.barrier, &self.pipes)?;
        self.namespace.within(|| command.spawn())
    }

    /// Delivers the last output of a program that has ended. Without a gate it would have waited for the reader of its
    /// standard output, so that has no limit.
    pub(crate) async fn drain(&self) {
        self.pipes.closed().await;
        if timeout(DRAIN_TIMEOUT, self.barrier.drain()).await.is_err() {
            tracing::warn!(
                "some clients have not read the program's last output, so their connections are reset"
            );
        }
    }

    /// Removes the files of [`Self::spawn`], after the program has ended.
    pub(crate) fn clean_up(&self) {
        self.covers.remove();
    }

    /// Connects to this port of [`PROGRAM`], for a remote client.
    pub(crate) async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        listeners::connect(&self.namespace, &self.barrier, (PROGRAM, port).into()).await
    }
}

/// Passes each packet that the program sends to the outside on to its connection or its flow of datagrams.
async fn route(link: Arc<Link>, namespace: Arc<Namespace>, barrier: Arc<Barrier>) {
    let connections = Connections::new(&link, namespace, &barrier);
    let mut datagrams = Datagrams::new(&link, &barrier);
    let mut buffer = vec![0; link::FRAME_BYTES_MAX];
    loop {
        let Ok(bytes) = link.receive(&mut buffer).await else {
            tokio::time::sleep(relay::ACCEPT_PAUSE).await;
            continue;
        };
        match Packet::parse(bytes) {
            Some(packet) if packet.protocol == Protocol::Tcp => connections.route(&packet),
            Some(packet) => datagrams.route(&packet),
            None => {}
        }
        // A flood of packets must not starve the connections.
        tokio::task::consume_budget().await;
    }
}
