//! The listening side: a bounded number of strangers at a time, fewer for each address, each with one deadline for TLS and
//! hello. Where there are too many the oldest goes (`greetings`).

use super::greetings::{Greeting, Greetings};
use super::handshake::Accepted;
use super::pipe::{Pipe, Side};
use super::stats::Counts;
use super::{
    EVIDENCE_AT_ONCE, EVIDENCE_PER_MEMBER, HANDSHAKE_MAX, HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS,
    HANDSHAKES_PER_SHARED_ADDRESS, INCOMING_PER_PEER_MAX, LinkError, LinkPeer, LinkService,
    LinkSettings, Links, PRUNE_EVERY, PeerResolver, Shared, Wanted, handshake,
};
use crate::quota::{Quota, client_key};
use crate::tls::TlsIdentity;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_wire::SessionKey;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsStream};

/// Connections that the kernel keeps for us.
const BACKLOG: u32 = 128;
/// After an error of `accept` itself (no file descriptors), which says nothing about the next one.
const RETRY: Duration = Duration::from_millis(50);

/// The port is ours; nobody is answered yet.
pub struct LinkListener(TcpListener);

impl LinkListener {
    pub(super) fn bind(address: SocketAddr) -> Result<Self, LinkError> {
        let listen = || {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4()?
            } else {
                TcpSocket::new_v6()?
            };
            // for a quick restart; a port that somebody listens on stays refused
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(BACKLOG)
        };
        listen()
            .map(Self)
            .map_err(|why| LinkError::Bind { address, why })
    }

    /// With the real port, when 0 was asked for.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Registered: answer from now on.
    pub fn start(
        self,
        settings: LinkSettings,
        session: Arc<SessionKey>,
        tls: TlsIdentity,
        book: Arc<dyn PeerResolver>,
        service: Arc<dyn LinkService>,
    ) -> Result<Links, LinkError> {
        let shared = Arc::new(Shared {
            settings,
            session,
            tls,
            book,
            service,
            counts: Counts::default(),
            pins: Mutex::default(),
            slots: Mutex::default(),
            pipes: Mutex::default(),
            handing_over: Quota::new(EVIDENCE_AT_ONCE),
            rejections: Mutex::default(),
            stop: watch::Sender::new(false),
        });
        let acceptor = handshake::acceptor(&shared)?;
        let mut stop = shared.stop.subscribe();
        let (accepting, pruned) = (Arc::downgrade(&shared), Arc::downgrade(&shared));
        tokio::spawn(async move {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => {}
                () = accept_loop(self.0, acceptor, accepting) => {}
                () = prune_loop(pruned) => {}
            }
        });
        Ok(Links(shared))
    }
}

async fn prune_loop(shared: Weak<Shared>) {
    while let Some(shared) = shared.upgrade() {
        shared.prune();
        drop(shared);
        tokio::time::sleep(PRUNE_EVERY).await;
    }
}

async fn accept_loop(listener: TcpListener, acceptor: TlsAcceptor, shared: Weak<Shared>) {
    let greetings = Greetings::new(HANDSHAKES_MAX);
    loop {
        let accepted = listener.accept().await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let (tcp, from) = match accepted {
            Ok(accepted) => accepted,
            Err(why) => {
                tracing::warn!(%why, "cannot accept peer connections");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        };
        let mut place = place(&greetings, from.ip(), shared.settings.behind_gateway);
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = greet(&shared, &acceptor, tcp, from) => {}
                () = place.is_taken() => {
                    shared.counts.refuse("busy");
                    tracing::debug!(%from, "too many pending handshakes; dropped the oldest");
                }
            }
        });
    }
}

/// A place for a handshake with whoever is at this address.
fn place(greetings: &Arc<Greetings>, from: IpAddr, behind_gateway: bool) -> Greeting {
    let each = match behind_gateway || from.to_canonical().is_loopback() {
        true => HANDSHAKES_PER_SHARED_ADDRESS,
        false => HANDSHAKES_PER_ADDRESS,
    };
    greetings.begin(client_key(from), each)
}

async fn greet(shared: &Arc<Shared>, acceptor: &TlsAcceptor, tcp: TcpStream, from: SocketAddr) {
    if let Err(why) = super::hurry(&tcp) {
        tracing::debug!(%from, %why, "cannot set up the incoming connection");
        return;
    }
    let greeting = handshake::accept(shared, acceptor, tcp);
    match tokio::time::timeout(HANDSHAKE_MAX, greeting)
        .await
        .unwrap_or(Err(handshake::Refusal::Slow))
    {
        Ok(Accepted::Link(stream, peer)) => {
            shared.counts.accepted.fetch_add(1, Ordering::Relaxed);
            make_room(shared, peer);
            Pipe::start(shared, *stream, peer, Side::Acceptor);
        }
        // a place among the strangers is not held for as long as a quote takes
        Ok(Accepted::Evidence(stream, peer, wanted)) => {
            serve_evidence(shared, *stream, peer, wanted);
        }
        Ok(Accepted::Notice) => {}
        Err(why) => {
            shared.counts.refuse(why.label());
            tracing::debug!(%from, %why, "link refused");
        }
    }
}

fn serve_evidence(
    shared: &Arc<Shared>,
    stream: TlsStream<TcpStream>,
    peer: LinkPeer,
    wanted: Wanted,
) {
    let Some(place) = shared.handing_over.take(peer.token, EVIDENCE_PER_MEMBER) else {
        shared.counts.refuse("busy");
        return;
    };
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        if let Err(why) = handshake::serve_evidence(&shared, stream, peer, wanted).await {
            tracing::debug!(token = %peer.token, %why, "cannot send evidence");
        }
        drop(place);
    });
}

/// The newest incoming links of a member win.
fn make_room(shared: &Shared, peer: LinkPeer) {
    let pipes = shared.lock_pipes();
    let of_peer: Vec<_> = pipes
        .iter()
        .filter(|p| p.side() == Side::Acceptor && p.peer().token == peer.token)
        .collect();
    let excess = (of_peer.len() + 1).saturating_sub(INCOMING_PER_PEER_MAX);
    of_peer
        .iter()
        .take(excess)
        .for_each(|pipe| pipe.close("replaced by a newer link from the same member"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_eight_handshakes_in_whichever_form_it_comes_and_a_shared_one_more() {
        let one = HANDSHAKES_PER_ADDRESS;
        let here = HANDSHAKES_PER_SHARED_ADDRESS;
        assert_eq!((one, here), (8, 24), "as SECURITY.md says");
        for (addresses, expected) in [
            (&["192.0.2.1"][..], one),
            (&["::ffff:192.0.2.1"], one),
            (&["192.0.2.1", "::ffff:192.0.2.1"], one),
            (&["192.0.2.1", "192.0.2.2"], 2 * one),
            (&["::ffff:192.0.2.1", "::ffff:192.0.2.2"], 2 * one),
            (&["2001:db8::1"], one),
            (&["2001:db8::1", "2001:db8::ffff:ffff:ffff:ffff"], one),
            (&["2001:db8::1", "2001:db8:0:1::1"], 2 * one),
            (&["127.0.0.1"], here),
            (&["127.0.0.1", "::ffff:127.0.0.1"], here),
            (&["::ffff:127.0.0.1"], here),
            (&["::1"], here),
            (&["127.0.0.1", "192.0.2.1"], HANDSHAKES_MAX),
        ] {
            let greetings = Greetings::new(HANDSHAKES_MAX);
            let _begun: Vec<_> = (0..2 * HANDSHAKES_MAX)
                .zip(addresses.iter().cycle())
                .map(|(_, from)| place(&greetings, from.parse().unwrap(), false))
                .collect();
            assert_eq!(greetings.count(), expected, "{addresses:?}");
        }
        let greetings = Greetings::new(HANDSHAKES_MAX);
        let gateway = "192.0.2.1".parse().unwrap();
        let _begun: Vec<_> = (0..HANDSHAKES_MAX)
            .map(|_| place(&greetings, gateway, true))
            .collect();
        assert_eq!(greetings.count(), here, "a gateway stands for all members");
    }
}
