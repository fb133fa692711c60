//! What the event loop is given: its parts, and the channels that it reads.

use crate::clock::Clock;
use crate::config::AnchorOptions;
use crate::contract::watcher::Sight;
use crate::driver::commands::Ask;
use crate::driver::outbound::Sockets;
use crate::driver::tasks::Report;
use crate::identity::session::PendingSession;
use crate::peers::admission::Change;
use crate::peers::heartbeats::Heartbeats;
use crate::peers::packet_filter::PacketFilter;
use crate::peers::raft_transport::Waiting;
use crate::peers::reception::Queued;
use std::sync::Arc;
use synod_chain::Chain;
use synod_counter::Replica;
use synod_election::RollbackTolerance;
use synod_net::links::LinkPeer;
use synod_net::udp::Datagram;
use tokio::sync::{mpsc, watch};

/// What a driver needs beside its context.
pub(crate) struct Setup {
    pub clock: Clock,
    pub log: Replica,
    pub sockets: Sockets,
    pub filter: Arc<PacketFilter>,
    pub trade_frames: mpsc::Receiver<Queued>,
    pub heartbeats: Heartbeats,
    pub pending: PendingSession,
    pub chain: Chain,
    pub reports: mpsc::Sender<Report>,
    pub fast_elections: bool,
    pub rollback_tolerance: RollbackTolerance,
    pub anchor: Option<AnchorOptions>,
}

/// The driver's inputs.
pub struct Sources {
    /// Decrypted frames from UDP.
    pub datagrams: mpsc::Receiver<Datagram>,
    /// Frames from links.
    pub frames: mpsc::Receiver<Waiting>,
    /// Peers whose port is closed.
    pub refused: mpsc::Receiver<LinkPeer>,
    /// Observations of the contract.
    pub sights: mpsc::Receiver<Sight>,
    /// Results of background tasks.
    pub reports: mpsc::Receiver<Report>,
    /// Changes of a peer's admission.
    pub admitted: mpsc::Receiver<Change>,
    /// Commands.
    pub asks: mpsc::Receiver<Ask>,
    /// Turns true to stop the driver.
    pub stop: watch::Receiver<bool>,
}
