//! Incoming connections: the listener, limits on concurrent handshakes, and serving evidence.

use super::connection::{Connection, Side};
use super::handshake::{Purpose, Stream};
use super::pending::{PendingHandshake, PendingHandshakes};
use super::refusal::Refusal;
use super::stats::Counters;
use super::{
    EVIDENCE_AT_ONCE, EVIDENCE_PER_MEMBER, EVIDENCE_WITHIN, HANDSHAKE_MAX, HANDSHAKES_MAX,
    HANDSHAKES_PER_ADDRESS, HANDSHAKES_PER_SHARED_ADDRESS, INCOMING_PER_PEER_MAX, LinkError,
    LinkPeer, LinkService, LinkSettings, Links, PRUNE_EVERY, PeerResolver, Shared, Wanted,
    handshake, socket,
};
use crate::quota::{Quota, client_key};
use crate::tls::TlsIdentity;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_wire::SessionKey;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

const BACKLOG: u32 = 128;
/// Pause after `accept` fails, for example for lack of file descriptors.
const RETRY: Duration = Duration::from_millis(50);

/// A bound port that does not accept connections yet.
pub struct LinkListener(pub(crate) TcpListener);

impl Links {
    /// Binds the port. Do this before registration, so that a busy port costs no transaction.
    pub fn bind(address: SocketAddr) -> Result<LinkListener, LinkError> {
        let listen = || {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4()?
            } else {
                TcpSocket::new_v6()?
            };
            // Allows a quick restart. Binding still fails if another process listens on the port.
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(BACKLOG)
        };
        listen()
            .map(LinkListener)
            .map_err(|why| LinkError::Bind { address, why })
    }
}

impl LinkListener {
    /// Starts accepting. The node must be registered.
    pub fn start(
        self,
        settings: LinkSettings,
        session: Arc<SessionKey>,
        tls: TlsIdentity,
        peers: Arc<dyn PeerResolver>,
        service: Arc<dyn LinkService>,
    ) -> Result<Links, LinkError> {
        let shared = Arc::new(Shared {
            session: Mutex::new((settings.incarnation, session)),
            settings,
            tls,
            peers,
            service,
            counters: Counters::default(),
            pins: Mutex::default(),
            slots: Mutex::default(),
            connections: Mutex::default(),
            evidence_transfers: Quota::new(EVIDENCE_AT_ONCE),
            rejections: Mutex::default(),
            stop: watch::Sender::new(false),
        });
        let acceptor = TlsAcceptor::from(shared.tls.accepting()?);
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
    let pending = PendingHandshakes::new(HANDSHAKES_MAX);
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
        let mut entry = begin_handshake(&pending, from.ip(), shared.settings.behind_gateway);
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = accept(&shared, &acceptor, tcp, from) => {}
                () = entry.evicted() => {
                    shared.counters.refuse("busy");
                    tracing::debug!(%from, "too many pending handshakes; dropped the oldest");
                }
            }
        });
    }
}

fn begin_handshake(
    pending: &Arc<PendingHandshakes>,
    from: IpAddr,
    behind_gateway: bool,
) -> PendingHandshake {
    let per_address = match behind_gateway || from.to_canonical().is_loopback() {
        true => HANDSHAKES_PER_SHARED_ADDRESS,
        false => HANDSHAKES_PER_ADDRESS,
    };
    pending.begin(client_key(from), per_address)
}

async fn accept(shared: &Arc<Shared>, acceptor: &TlsAcceptor, tcp: TcpStream, from: SocketAddr) {
    if let Err(why) = socket::configure(&tcp) {
        tracing::debug!(%from, %why, "cannot set up the incoming connection");
        return;
    }
    let outcome = tokio::time::timeout(HANDSHAKE_MAX, handshake::accept(shared, acceptor, tcp));
    match outcome.await.unwrap_or(Err(Refusal::Slow)) {
        Ok((stream, peer, Purpose::Link)) => {
            shared.counters.accepted.fetch_add(1, Ordering::Relaxed);
            close_excess_links(shared, peer);
            Connection::start(shared, stream, peer, Side::Acceptor);
        }
        // In a task of its own, so that a slow quote does not count as a pending handshake.
        Ok((stream, peer, Purpose::Evidence(wanted))) => {
            tokio::spawn(serve_evidence(Arc::clone(shared), stream, peer, wanted));
        }
        Ok((_, _, Purpose::Notice(_))) => {}
        Err(why) => {
            shared.counters.refuse(why.label());
            tracing::debug!(%from, %why, "link refused");
        }
    }
}

/// Sends the document after its length, which is 0 if there is none.
async fn serve_evidence(shared: Arc<Shared>, mut stream: Stream, peer: LinkPeer, wanted: Wanted) {
    let Some(_permit) = shared
        .evidence_transfers
        .take(peer.token, EVIDENCE_PER_MEMBER)
    else {
        return shared.counters.refuse("busy");
    };
    let send = async {
        let document = shared.peers.evidence(peer, wanted).await;
        let document = document.unwrap_or_default();
        let length = u32::try_from(document.len()).unwrap_or(0);
        stream.write_u32(length).await?;
        stream.write_all(&document).await?;
        stream.shutdown().await
    };
    let why = match tokio::time::timeout(EVIDENCE_WITHIN, send).await {
        Ok(Ok(())) => return,
        Ok(Err(why)) => Refusal::in_document(why),
        Err(_) => Refusal::SlowDocument,
    };
    tracing::debug!(token = %peer.token, %why, "cannot send evidence");
}

fn close_excess_links(shared: &Shared, peer: LinkPeer) {
    let all = shared.connections();
    let newest_first = all.iter().rev();
    newest_first
        .filter(|open| open.side == Side::Acceptor && open.peer.token == peer.token)
        .skip(INCOMING_PER_PEER_MAX - 1)
        .for_each(|open| open.close("replaced by a newer link from the same member"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_limit_is_per_canonical_address_and_higher_for_shared_ones() {
        let one = HANDSHAKES_PER_ADDRESS;
        let here = HANDSHAKES_PER_SHARED_ADDRESS;
        assert_eq!((one, here), (8, 24), "as docs/design/transport.md says");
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
            let pending = PendingHandshakes::new(HANDSHAKES_MAX);
            let _begun: Vec<_> = (0..2 * HANDSHAKES_MAX)
                .zip(addresses.iter().cycle())
                .map(|(_, from)| begin_handshake(&pending, from.parse().unwrap(), false))
                .collect();
            assert_eq!(pending.count(), expected, "{addresses:?}");
        }
        let pending = PendingHandshakes::new(HANDSHAKES_MAX);
        let gateway = "192.0.2.1".parse().unwrap();
        let _begun: Vec<_> = (0..HANDSHAKES_MAX)
            .map(|_| begin_handshake(&pending, gateway, true))
            .collect();
        assert_eq!(pending.count(), here, "a gateway stands for all members");
    }
}
