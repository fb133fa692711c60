//! The TCP connections that the program opens to the outside.
//!
//! Guard holds the first packet, and then connects to its destination. It turns the program's packets back to a listener
//! of its own inside the namespace, by translating their addresses. So the kernel speaks TCP on both sides.

use super::barrier::{Barrier, Mark};
use super::link::{Link, PROGRAM, TRANSLATOR};
use super::namespace::Namespace;
use super::packet::{self, Flow, Packet};
use crate::relay::CONNECTIONS_MAX;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddrV4;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_command::runtime::spawn;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// This frees the slot if the destination is silent. A program that still waits sends its first packet again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The program may have given up while its first packet was held.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Connections {
    link: Arc<Link>,
    namespace: Arc<Namespace>,
    barrier: Arc<Barrier>,
    slots: Arc<Semaphore>,
    table: Mutex<Table>,
}

/// A translation stays until its port is used again, so the last packets of a connection need no timer.
#[derive(Default)]
struct Table {
    by_flow: HashMap<Flow, Entry>,
    by_port: HashMap<u16, Flow>,
}

#[derive(Clone, Copy, PartialEq)]
struct Entry {
    /// It tells a new connection from a repeated first packet.
    sequence: [u8; 4],
    /// The port of guard's listener, once there is one.
    port: Option<u16>,
}

impl Connections {
    pub(super) fn new(
        link: &Arc<Link>,
        namespace: Arc<Namespace>,
        barrier: &Arc<Barrier>,
    ) -> Arc<Self> {
        Arc::new(Self {
            link: Arc::clone(link),
            namespace,
            barrier: Arc::clone(barrier),
            slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            table: Mutex::default(),
        })
    }

    pub(super) fn route(self: &Arc<Self>, packet: &Packet<'_>) {
        let (flow, mut table) = (packet.flow, self.table());
        if *flow.to.ip() == TRANSLATOR {
            if let Some(original) = table.by_port.get(&flow.from.port()) {
                self.link
                    .send(&packet::tcp(original.reversed(), packet.segment));
            }
            return;
        }
        let entry = table.by_flow.get(&flow).copied();
        let is_new = |sequence: &[u8; 4]| entry.is_none_or(|it| it.sequence != *sequence);
        if let Some(sequence) = packet.opening().filter(is_new) {
            // Without a slot, the program's kernel tries again.
            let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else {
                return;
            };
            let held = Entry {
                sequence,
                port: None,
            };
            table.by_flow.insert(flow, held);
            let (this, first, mark) = (
                Arc::clone(self),
                packet.segment.to_vec(),
                self.barrier.mark(),
            );
            spawn(async move {
                drop(this.open(flow, held, &first, mark).await);
                this.table().remove_if(flow, |it| it == held);
                drop(slot);
            });
        } else if let Some(port) = entry.and_then(|it| it.port) {
            self.turn_back(flow, port, packet.segment);
        }
    }

    async fn open(&self, flow: Flow, held: Entry, first: &[u8], mark: Mark) -> io::Result<()> {
        self.barrier.pass(mark).await?;
        let peer = timeout(
            CONNECT_TIMEOUT,
            TcpStream::connect(self.link.outside(flow.to)),
        )
        .await?;
        let listener = self
            .namespace
            .within(|| std::net::TcpListener::bind((PROGRAM, 0)))?;
        let port = listener.local_addr()?.port();
        if !self.table().assign(flow, held, port) {
            return Ok(());
        }
        // If the destination has refused, the closed port refuses the program in turn.
        let both = peer.map(|peer| (peer, listener));
        self.turn_back(flow, port, first);
        let (peer, listener) = both?;
        listener.set_nonblocking(true)?;
        let (program, _) =
            timeout(ACCEPT_TIMEOUT, TcpListener::from_std(listener)?.accept()).await??;
        self.barrier.join(peer, program).await
    }

    fn turn_back(&self, flow: Flow, port: u16, segment: &[u8]) {
        let translated = Flow {
            from: SocketAddrV4::new(TRANSLATOR, flow.from.port()),
            to: SocketAddrV4::new(PROGRAM, port),
        };
        self.link.send(&packet::tcp(translated, segment));
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// Returns `false` if a newer connection has taken the flow.
    fn assign(&mut self, flow: Flow, held: Entry, port: u16) -> bool {
        if self.by_flow.get(&flow) != Some(&held) {
            return false;
        }
        if let Some(ended) = self.by_port.insert(port, flow) {
            self.remove_if(ended, |it| it.port == Some(port));
        }
        let port = Some(port);
        self.by_flow.insert(flow, Entry { port, ..held });
        true
    }

    fn remove_if(&mut self, flow: Flow, is_meant: impl FnOnce(Entry) -> bool) {
        if self.by_flow.get(&flow).copied().is_some_and(is_meant) {
            self.by_flow.remove(&flow);
        }
    }
}
