//! Methods of release 0.1.0 that the node no longer calls.

use crate::links::{LinkListener, Links};
use crate::udp::Udp;
use std::io;
use std::net::SocketAddr;

#[doc(hidden)]
impl Links {
    /// Closes the links of ended incarnations now. A background task does this four times a second.
    pub fn prune(&self) {
        self.0.prune();
    }
}

#[doc(hidden)]
impl LinkListener {
    /// The bound address, with the assigned port if 0 was requested.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[doc(hidden)]
impl Udp {
    /// The bound unicast address, with the assigned port if 0 was requested.
    pub fn unicast(&self) -> io::Result<SocketAddr> {
        let sockets = self.sockets.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        sockets.unicast.local_addr()
    }
}
