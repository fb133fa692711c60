//! Accepts connections on TCP and on the control socket. It limits their number, closes slow ones, and lets responses
//! finish at shutdown.

mod overflow;

use super::fast_path::FastPath;
use super::rate_limit::Subject;
use crate::http::request::{Client, trace};
use crate::lock;
use axum::Router;
use futures_util::future::Either;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use overflow::Overflow;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_api::errors::TLS_EXPECTED;
use synod_api::problem::Problem;
use synod_net::certificate::Certificates;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio_io_timeout::TimeoutStream;

/// A request line with its headers, and an idle connection, take no longer.
const HEADERS_MAX: Duration = Duration::from_secs(5);
/// Headers and buffers of one connection.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The client must accept a write within this time.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// At shutdown, responses in progress have this long.
const STOP_MAX: Duration = Duration::from_secs(5);
/// After an error of `accept` itself.
const RETRY: Duration = Duration::from_millis(50);
/// With a handshake record TLS begins (RFC 8446, section 5.1), and no request does.
const HANDSHAKE: u8 = 22;

/// What a listener serves.
#[derive(Clone, Default)]
pub(super) struct Served {
    pub router: Router,
    pub fast_path: Option<FastPath>,
    pub certificate: Option<Certificates>,
    pub health_paths: Arc<[&'static str]>,
}

/// A source of connections.
pub(super) trait Listener: Send + Sync + 'static {
    /// Whether excess connections go to [`Overflow`]. Otherwise they wait in the kernel.
    const OVERFLOWS: bool;
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static;
    /// Accepts a connection, and returns the address of its client.
    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, Option<IpAddr>)>> + Send;
    /// Peeks at the first byte. `None` if the connection has ended.
    fn first(stream: &Self::Stream) -> impl Future<Output = Option<u8>> + Send;
}

impl Listener for TcpListener {
    const OVERFLOWS: bool = true;
    type Stream = TcpStream;
    async fn next(&self) -> io::Result<(TcpStream, Option<IpAddr>)> {
        let (stream, from) = self.accept().await?;
        Ok((stream, Some(from.ip().to_canonical())))
    }

    async fn first(stream: &TcpStream) -> Option<u8> {
        let mut first = [0];
        let read = stream.peek(&mut first).await;
        read.is_ok_and(|len| len == 1).then_some(first[0])
    }
}

impl Listener for UnixListener {
    const OVERFLOWS: bool = false;
    type Stream = UnixStream;
    async fn next(&self) -> io::Result<(UnixStream, Option<IpAddr>)> {
        let (stream, _) = self.accept().await?;
        Ok((stream, None))
    }

    /// There is never a certificate here, so nobody wants to know.
    async fn first(_: &UnixStream) -> Option<u8> {
        None
    }
}

/// Serves until `shutdown` completes, then finishes the responses in progress.
pub(super) async fn run(
    listener: impl Listener,
    served: Served,
    connections_max: u32,
    shutdown: impl Future<Output = ()>,
) {
    let places = Arc::new(Semaphore::new(connections_max as usize));
    let stop = watch::Sender::new(false);
    tokio::select! {
        () = shutdown => {}
        () = accept_loop(&listener, &served, &places, &stop) => {}
    }
    drop(listener);
    stop.send_replace(true);
    // Connections that are still open after this are closed.
    tokio::time::timeout(STOP_MAX, places.acquire_many(connections_max))
        .await
        .ok();
}

/// Open connections by address, and the limit for one address, which is half of all connections.
struct ConnectionCounts(Mutex<BTreeMap<IpAddr, u32>>, usize);

/// One in this many of an address's connections is reserved for local clients, such as `synod health`.
const HERE_SHARE: usize = 4;

/// Like the rate limiter, this counts an IPv6 /64 as one address.
fn network(address: IpAddr) -> IpAddr {
    match Subject::of(Some(address)) {
        Subject::Network(whole) if !address.is_loopback() => whole,
        _ => address,
    }
}

/// Counts one connection until it is dropped.
struct ConnectionSlot(Arc<ConnectionCounts>, IpAddr);

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = lock(&self.0.0);
        match counts.get_mut(&self.1) {
            Some(open) if *open > 1 => *open -= 1,
            _ => drop(counts.remove(&self.1)),
        }
    }
}

impl ConnectionCounts {
    fn has_room_for(&self, address: Option<IpAddr>) -> bool {
        let Some(address) = address.map(network) else {
            return true;
        };
        let (counts, half) = (lock(&self.0), self.1);
        let own = counts.get(&address).copied().unwrap_or(0) as usize;
        let strangers = counts.iter().filter(|(at, _)| !at.is_loopback());
        let strangers: usize = strangers.map(|(_, count)| *count as usize).sum();
        own < half && (address.is_loopback() || strangers < 2 * half - half / HERE_SHARE)
    }

    fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> Option<ConnectionSlot> {
        let address = network(address?);
        *lock(&self.0).entry(address).or_default() += 1;
        Some(ConnectionSlot(Arc::clone(self), address))
    }
}

async fn accept_loop<D: Listener>(
    listener: &D,
    served: &Served,
    places: &Arc<Semaphore>,
    stop: &watch::Sender<bool>,
) {
    let per_address = places.available_permits() / 2;
    let counts = Arc::new(ConnectionCounts(Mutex::default(), per_address));
    let mut overflow = Overflow::new(served, places.available_permits());
    loop {
        if !D::OVERFLOWS {
            // Only this loop takes places, so the place is still free after the next `accept`.
            drop(places.acquire().await);
        }
        let (stream, address) = match listener.next().await {
            Ok(accepted) => accepted,
            Err(why) => {
                tracing::warn!(%why, "cannot accept API connections now");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        };
        let client = Client {
            address,
            encrypted: false,
            stop: stop.subscribe(),
        };
        let place = Arc::clone(places).try_acquire_owned().ok();
        let Some(place) = place.filter(|_| counts.has_room_for(address)) else {
            overflow.serve::<D>(stream, client).await;
            continue;
        };
        let slot = counts.enter(address);
        let served = served.clone();
        tokio::spawn(async move {
            handshake::<D>(stream, client, served).await;
            drop((slot, place));
        });
    }
}

/// Starts TLS if there is a certificate. Only local clients may then still use plain HTTP.
async fn handshake<D: Listener>(stream: D::Stream, mut client: Client, served: Served) {
    let Some(certificate) = &served.certificate else {
        return serve_http(stream, client, served).await;
    };
    let first = tokio::time::timeout(HEADERS_MAX, D::first(&stream)).await;
    match first {
        Ok(Some(HANDSHAKE)) => {
            let accepting = certificate.acceptor().accept(stream);
            match tokio::time::timeout(HEADERS_MAX, accepting).await {
                Ok(Ok(stream)) => {
                    client.encrypted = true;
                    serve_http(stream, client, served).await;
                }
                Ok(Err(why)) => tracing::debug!(%why, "TLS handshake on the API port failed"),
                Err(_) => tracing::debug!("TLS handshake on the API port timed out"),
            }
        }
        Ok(Some(_)) if client.is_local() => serve_http(stream, client, served).await,
        Ok(Some(_)) => {
            // The client may have exposed its token, and should learn that from the first response.
            let router = Router::new().fallback(|| async { not_encrypted() });
            let refusal = Served {
                router,
                ..Served::default()
            };
            serve_http(stream, client, refusal).await;
        }
        Ok(None) | Err(_) => {}
    }
}

pub(crate) fn not_encrypted() -> Problem {
    Problem::of(&TLS_EXPECTED)
        .detail("This port requires https://, but the request used http://. If it contained a bearer token, \
            replace that token, because it was sent unencrypted.")
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Client,
    served: Served,
) {
    let mut watcher = client.clone();
    // Otherwise a client that never reads would keep its connection for ever.
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_MAX));
    let stream = Box::pin(stream);
    let router = TowerToHyperService::new(served.router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        let fast_path = served.fast_path.as_ref();
        if let Some(answering) = fast_path.and_then(|path| path.respond(&request, &client)) {
            return Either::Left(answering);
        }
        request.extensions_mut().insert(client.clone());
        Either::Right(trace::follow(request, &router))
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = watcher.stopped() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(STOP_MAX, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(why) = ended {
        tracing::debug!(%why, "API connection ended");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever of these gets a place, one after the other, and keeps it.
    fn entered(
        counts: &Arc<ConnectionCounts>,
        addresses: impl IntoIterator<Item = impl Into<IpAddr>>,
    ) -> Vec<ConnectionSlot> {
        let callers = addresses.into_iter().map(|at| Some(at.into()));
        let mut inside = Vec::new();
        for caller in callers {
            if counts.has_room_for(caller) {
                inside.extend(counts.enter(caller));
            }
        }
        inside
    }

    #[test]
    fn one_customers_network_gets_half_of_all_places_and_strangers_leave_some_to_this_machine() {
        let counts = Arc::new(ConnectionCounts(Mutex::default(), 64));
        let network = (1..=128_u16).map(|last| [0x2001, 0xdb8, 0, 1, 0, 0, 0, last]);
        assert_eq!(entered(&counts, network).len(), 64);
        assert!(lock(&counts.0).is_empty(), "all have gone");
        let strangers = entered(&counts, (0..=255_u8).map(|last| [198, 51, 100, last]));
        assert_eq!(strangers.len(), 112);
        // `synod health`, by which somebody may decide whether this node is started again
        assert_eq!(entered(&counts, [[127, 0, 0, 1_u8]; 20]).len(), 20);
        let here = [[0, 0, 0, 0, 0, 0, 0, 1_u16]; 20];
        assert_eq!(entered(&counts, here).len(), 20);
        drop(strangers);
        assert_eq!(entered(&counts, [[198, 51, 100, 1_u8]; 128]).len(), 64);
    }
}
