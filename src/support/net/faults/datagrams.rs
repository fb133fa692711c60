//! Loss and delay for the datagrams that one UDP socket receives.

use super::{Faults, RECHECK_EVERY};
use rustix::event::Timespec;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use tokio::time::Instant;

/// Delayed datagrams of one peer. Further ones are dropped, as by a router.
pub(super) const QUEUE_LEN_MAX: usize = 4_096;
/// Datagrams that one call drops or queues before it returns.
const READS_MAX: usize = 1_024;

/// A queue for each delayed peer. Empty queues are removed.
pub(crate) struct DelayedDatagrams {
    faults: &'static Faults,
    queues: BTreeMap<SocketAddr, VecDeque<(Instant, Vec<u8>)>>,
}

impl DelayedDatagrams {
    pub(crate) fn new(faults: &'static Faults) -> Self {
        let queues = BTreeMap::new();
        Self { faults, queues }
    }

    /// How long the caller may wait for its socket, if a datagram is queued.
    pub(crate) fn poll_timeout(&self) -> Option<Timespec> {
        (!self.queues.is_empty()).then(|| Timespec {
            tv_sec: 0,
            tv_nsec: RECHECK_EVERY.subsec_nanos().into(),
        })
    }

    /// Applies the faults to `recv_from`, which must not block.
    pub(crate) fn receive(
        &mut self,
        buffer: &mut [u8],
        mut recv_from: impl FnMut(&mut [u8]) -> io::Result<(usize, SocketAddr)>,
    ) -> io::Result<(usize, SocketAddr)> {
        if self.queues.is_empty() && !self.faults.is_active() {
            return recv_from(buffer);
        }
        for _ in 0..READS_MAX {
            if let Some((datagram, from)) = self.pop_due() {
                return Ok((io::Read::read(&mut datagram.as_slice(), buffer)?, from));
            }
            let (len, from) = recv_from(buffer)?;
            let impairment = self.faults.of_address(from);
            if impairment.loses_packet() {
                continue;
            }
            if impairment.delay_ms == 0 && !self.queues.contains_key(&from) {
                return Ok((len, from));
            }
            let queue = self.queues.entry(from).or_default();
            if queue.len() < QUEUE_LEN_MAX {
                let datagram = buffer.get(..len).unwrap_or_default();
                queue.push_back((Instant::now(), datagram.to_vec()));
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// A partition also drops the datagrams that are in flight.
    fn pop_due(&mut self) -> Option<(Vec<u8>, SocketAddr)> {
        let mut due = None;
        self.queues.retain(|from, queue| {
            let impairment = self.faults.of_address(*from);
            if due.is_none() {
                let first = queue.pop_front_if(|(sent, _)| impairment.delivers(*sent));
                due = first.map(|(_, datagram)| (datagram, *from));
            }
            !queue.is_empty() && !impairment.is_cut()
        });
        due
    }
}
