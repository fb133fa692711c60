//! Methods of release 0.1.0 that the node no longer calls.

use crate::links::{LinkListener, Links};
use crate::udp::Udp;
use std::io;
use std::net::SocketAddr;

#[doc(hidden)]
impl Links {
    /// End links of ended incarnations now; also done four times a second.
    pub fn prune(&self) {
        self.0.prune();
    }
}

#[doc(hidden)]
impl LinkListener {
    /// With the real port, when 0 was asked for.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[doc(hidden)]
impl Udp {
    /// Our unicast address, with the real port when 0 was asked for.
    pub fn unicast(&self) -> io::Result<SocketAddr> {
        let sockets = self.sockets.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        sockets.unicast.local_addr()
    }
}
