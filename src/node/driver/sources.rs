//! The channels that the event loop reads.

use crate::contract::watcher::Sight;
use crate::driver::commands::Ask;
use crate::driver::tasks::Report;
use crate::peers::admission::Change;
use crate::peers::raft_transport::Waiting;
use synod_net::links::LinkPeer;
use synod_net::udp::Datagram;
use tokio::sync::{mpsc, watch};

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
