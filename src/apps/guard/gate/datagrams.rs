//! The UDP datagrams that the program sends to the outside, and their answers. Each flow has its own socket.

use super::barrier::{Barrier, Mark};
use super::link::Link;
use super::packet::{self, Flow, Packet};
use rand_core::{OsRng, RngCore};
use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use synod_command::runtime::spawn;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// A further flow replaces the one that has sent nothing for the longest time. Each DNS query is a flow.
const FLOWS_MAX: usize = 1024;
/// For all flows together. Further datagrams are lost.
const HELD_BYTES_MAX: usize = 8 << 20;
/// What holding a datagram costs besides its payload.
const OVERHEAD_BYTES: usize = 128;
const PAYLOAD_BYTES_MAX: usize = 65_507;
/// As in Linux's connection tracking.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

type Held = (Vec<u8>, Mark, OwnedSemaphorePermit);

struct Open {
    /// [`HELD_BYTES_MAX`] bounds it.
    queue: mpsc::UnboundedSender<Held>,
    task: AbortHandle,
    used_at: Instant,
}

pub(super) struct Datagrams {
    link: Arc<Link>,
    barrier: Arc<Barrier>,
    room: Arc<Semaphore>,
    flows: HashMap<Flow, Open>,
}

impl Datagrams {
    pub(super) fn new(link: &Arc<Link>, barrier: &Arc<Barrier>) -> Self {
        Self {
            link: Arc::clone(link),
            barrier: Arc::clone(barrier),
            room: Arc::new(Semaphore::new(HELD_BYTES_MAX)),
            flows: HashMap::new(),
        }
    }

    pub(super) fn route(&mut self, packet: &Packet<'_>) {
        let (flow, payload) = (packet.flow, packet.datagram());
        let cost = (payload.len() + OVERHEAD_BYTES) as u32;
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(cost) else {
            return;
        };
        if self.flows.get(&flow).is_none_or(|it| it.queue.is_closed()) {
            self.open(flow);
        }
        if let Some(open) = self.flows.get_mut(&flow) {
            open.used_at = Instant::now();
            drop(
                open.queue
                    .send((payload.to_vec(), self.barrier.mark(), room)),
            );
        }
    }

    fn open(&mut self, flow: Flow) {
        if self.flows.len() >= FLOWS_MAX
            && let Some((&oldest, open)) = self.flows.iter().min_by_key(|it| it.1.used_at)
        {
            open.task.abort();
            self.flows.remove(&oldest);
        }
        let (queue, held) = mpsc::unbounded_channel();
        let work = relay(
            flow,
            held,
            Arc::clone(&self.link),
            Arc::clone(&self.barrier),
        );
        let (task, used_at) = (spawn(work).abort_handle(), Instant::now());
        self.flows.insert(
            flow,
            Open {
                queue,
                task,
                used_at,
            },
        );
    }
}

async fn relay(
    flow: Flow,
    mut held: mpsc::UnboundedReceiver<Held>,
    link: Arc<Link>,
    barrier: Arc<Barrier>,
) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(link.outside(flow.to)).await?;
    let mut next: Option<Held> = None;
    loop {
        let mark = next.as_ref().map(|it| it.1);
        tokio::select! {
            Some(datagram) = held.recv(), if mark.is_none() => next = Some(datagram),
            Some(passed) = async { Some(barrier.pass(mark?).await) } => {
                passed?;
                if let Some((payload, ..)) = next.take() {
                    // The first attempt may only report that an earlier datagram was refused.
                    if socket.send(&payload).await.is_err() {
                        drop(socket.send(&payload).await);
                    }
                }
            }
            ready = socket.ready(Interest::READABLE) => {
                ready?;
                let mut payload = Vec::with_capacity(PAYLOAD_BYTES_MAX);
                if socket.try_recv_buf(&mut payload).is_ok()
                    && let Some(packet) = packet::udp(flow.reversed(), OsRng.next_u32() as u16, &payload)
                {
                    link.send(&packet);
                }
            }
            () = sleep(IDLE_TIMEOUT), if mark.is_none() => return Ok(()),
        }
        tokio::task::consume_budget().await;
    }
}
