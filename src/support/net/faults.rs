//! Fault injection for `synod up`: partitions, loss and delay between nodes. The production image has none of this.
//!
//! Faults are applied where traffic is received, because only the receiver can lose a multicast datagram. Each process
//! has one table, with a rule for each impaired peer. A partition is 100% loss in the tables of both sides. The delay
//! of queued data follows the current table, so healing releases it at once, in order.

mod datagrams;
mod stream;

pub(crate) use datagrams::DelayedDatagrams;
pub(crate) use stream::FaultyStream;

use crate::lock;
use rand_core::{OsRng, RngCore};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

/// The faults of this process.
pub static FAULTS: Faults = Faults::new();

/// Queued data is compared with the table this often.
const RECHECK_EVERY: Duration = Duration::from_millis(5);
/// Linux's minimum TCP retransmission timeout. Links turn off its exponential backoff.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// Bounds the simulated retransmissions of one segment.
const RETRANSMISSIONS_MAX: usize = 50;

/// What happens to the traffic that one peer sends to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    token: u64,
    /// The peer's UDP address. A frame names only its author, and another peer may have relayed it.
    udp: SocketAddr,
    impairment: Impairment,
}

impl Rule {
    /// A loss of 100% cuts the peer off.
    pub fn new(token: Token, udp: SocketAddr, loss_percent: u8, delay_ms: u32) -> Self {
        let impairment = Impairment {
            loss_percent,
            delay_ms,
        };
        Self {
            token: token.0,
            udp,
            impairment,
        }
    }
}

/// All rules of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Table {
    version: u64,
    rules: Vec<Rule>,
}

impl Table {
    /// A node ignores a table with a lower version than its own, such as one that waited while the node was paused.
    pub fn new(version: u64, rules: Vec<Rule>) -> Self {
        Self { version, rules }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Impairment {
    loss_percent: u8,
    delay_ms: u32,
}

impl Impairment {
    const CUT: Self = Self {
        loss_percent: 100,
        delay_ms: 0,
    };

    fn is_cut(self) -> bool {
        self.loss_percent >= 100
    }

    fn loses_packet(self) -> bool {
        self.loss_percent > 0 && OsRng.next_u32() % 100 < u32::from(self.loss_percent)
    }

    /// The time that TCP needs to get one segment through the loss. A cut is waited out instead.
    fn retransmission_delay(self) -> Duration {
        let lost = (0..RETRANSMISSIONS_MAX).take_while(|_| !self.is_cut() && self.loses_packet());
        lost.map(|_| RETRANSMISSION_TIMEOUT).sum()
    }

    /// When to check again whether queued data is due.
    fn recheck_at(self, sent: Instant) -> Instant {
        let latest = Instant::now() + RECHECK_EVERY;
        match self.is_cut() {
            true => latest,
            false => latest.min(sent + Duration::from_millis(self.delay_ms.into())),
        }
    }

    fn delivers(self, sent: Instant) -> bool {
        !self.is_cut() && Instant::now() >= sent + Duration::from_millis(self.delay_ms.into())
    }
}

/// Fault injection was not enabled in this process.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Only nodes that synod up started on the development chain accept network faults.")]
#[non_exhaustive]
pub struct Disabled;

/// A fault table that can be replaced while it is in use.
pub struct Faults {
    /// False while there is no fault, which spares the lock.
    active: AtomicBool,
    state: Mutex<State>,
}

enum State {
    Disabled,
    AwaitingTable,
    Set(Table),
}

impl Faults {
    const fn new() -> Self {
        Self {
            active: AtomicBool::new(false),
            state: Mutex::new(State::Disabled),
        }
    }

    /// Allows [`Self::set`], and cuts off all peers until its first call, so that a restart cannot escape a partition.
    pub fn enable(&self) {
        let mut state = lock(&self.state);
        *state = State::AwaitingTable;
        self.active.store(true, Ordering::Relaxed);
    }

    /// Replaces the table.
    pub fn set(&self, table: Table) -> Result<(), Disabled> {
        let mut state = lock(&self.state);
        match &*state {
            State::Disabled => return Err(Disabled),
            State::Set(current) if current.version > table.version => {}
            State::Set(_) | State::AwaitingTable => {
                self.active
                    .store(!table.rules.is_empty(), Ordering::Relaxed);
                *state = State::Set(table);
            }
        }
        Ok(())
    }

    /// Waits for the transit time of a TCP segment from this peer, or until a partition heals.
    pub(crate) async fn transit(&self, from: Token) {
        if !self.is_active() {
            return;
        }
        let sent = Instant::now() + self.of_peer(from).retransmission_delay();
        while !self.of_peer(from).delivers(sent) {
            tokio::time::sleep(RECHECK_EVERY).await;
        }
    }

    fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    fn of_peer(&self, token: Token) -> Impairment {
        self.find(|rule| rule.token == token.0)
    }

    fn of_address(&self, from: SocketAddr) -> Impairment {
        self.find(|Rule { udp, .. }| {
            udp.port() == from.port() && (udp.ip() == from.ip() || udp.ip().is_unspecified())
        })
    }

    fn find(&self, matches: impl Fn(&Rule) -> bool) -> Impairment {
        match &*lock(&self.state) {
            State::Disabled => Impairment::default(),
            State::AwaitingTable => Impairment::CUT,
            State::Set(table) => {
                let rule = table.rules.iter().find(|rule| matches(rule));
                rule.map(|rule| rule.impairment).unwrap_or_default()
            }
        }
    }
}

#[cfg(test)]
mod tests;
