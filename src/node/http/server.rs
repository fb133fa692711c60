//! Connections, over TCP and over the control socket: a bounded number, slow ones ended, and a stop that lets
//! answers finish. Where there is a certificate, strangers speak TLS; whoever is on this machine need not.

mod overflow;

use super::access::Callers;
use super::bare::Bare;
use super::rates::Subject;
use super::traced::{self, Traced};
use super::{Access, Backend, guarded};
use axum::Router;
use axum::http::Extensions;
use futures_util::future::Either;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use overflow::Overflow;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_api::errors::TLS_EXPECTED;
use synod_api::problem::Problem;
use synod_net::certificate::Certificates;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio_io_timeout::TimeoutStream;

/// Connections at one time, at the usual rate of requests; more go to [`Overflow`].
const CONNECTIONS_MAX: u32 = 128;
/// The same at the highest rate.
const CONNECTIONS_MOST: u32 = 8_192;
/// A request line with its headers, and an idle connection, take no longer.
const HEADERS_MAX: Duration = Duration::from_secs(5);
/// Headers and buffers of one connection.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// What we write has to be taken within this time.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// After the stop, answers under way have this long.
const STOP_MAX: Duration = Duration::from_secs(5);
/// After an error of `accept` itself.
const RETRY: Duration = Duration::from_millis(50);
/// With a handshake record TLS begins (RFC 8446, section 5.1), and no request does.
const HANDSHAKE: u8 = 22;

/// Serve until `shutdown` is done; then answers under way are finished.
pub async fn serve(
    listener: TcpListener,
    certificate: Option<Certificates>,
    backend: Arc<dyn Backend>,
    access: Access,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let address = listener.local_addr()?;
    // the configuration has refused everything else
    assert!(
        address.ip().is_loopback() || !access.open && matches!(access.from, Callers::Anywhere),
        "without a token the API listens on loopback only, not on {address}"
    );
    let connections_max = (access.rate / 4).clamp(CONNECTIONS_MAX, CONNECTIONS_MOST);
    let (router, bare) = guarded(backend, access);
    let served = Served {
        router,
        bare: Some(bare),
        certificate,
    };
    stay(listener, served, connections_max, shutdown).await;
    Ok(())
}

/// What there is behind a door.
#[derive(Clone)]
pub(crate) struct Served {
    router: Router,
    /// Answers what need not go through the router.
    bare: Option<Bare>,
    certificate: Option<Certificates>,
}

impl From<Router> for Served {
    fn from(router: Router) -> Self {
        Self {
            router,
            bare: None,
            certificate: None,
        }
    }
}

/// Who asks, on each request: an address, or somebody who may open a file of this node's user.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller(pub Option<IpAddr>);

/// What he asks over, on each request.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// Nobody on the way reads it.
    pub encrypted: bool,
    /// True as soon as this server stops: an answer without an end has to end then.
    pub stop: watch::Receiver<bool>,
}

/// What the rules look at of both.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asker {
    /// None: he may open a file of this node's user.
    pub address: Option<IpAddr>,
    /// See [`Connection`].
    pub encrypted: bool,
}

impl Asker {
    /// Whose request it is, as this server has written it there.
    pub(super) fn of(extensions: &Extensions) -> Self {
        let caller = extensions.get::<Caller>();
        let over = extensions.get::<Connection>();
        Self {
            address: caller.and_then(|Caller(address)| *address),
            encrypted: over.is_some_and(|over| over.encrypted),
        }
    }
}

/// Where connections come from.
pub(crate) trait Door: Send + Sync + 'static {
    /// Whether excess connections go to [`Overflow`]. Otherwise they wait in the kernel.
    const OVERFLOWS: bool;
    /// One connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static;
    /// The next one, and whose it is.
    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send;
    /// Its first byte, which stays there; none: it has ended.
    fn first(stream: &Self::Stream) -> impl Future<Output = Option<u8>> + Send;
}

impl Door for TcpListener {
    const OVERFLOWS: bool = true;
    type Stream = TcpStream;
    async fn next(&self) -> io::Result<(TcpStream, Caller)> {
        let (stream, from) = self.accept().await?;
        Ok((stream, Caller(Some(from.ip().to_canonical()))))
    }

    async fn first(stream: &TcpStream) -> Option<u8> {
        let mut first = [0];
        let read = stream.peek(&mut first).await;
        read.is_ok_and(|len| len == 1).then_some(first[0])
    }
}

impl Door for UnixListener {
    const OVERFLOWS: bool = false;
    type Stream = UnixStream;
    async fn next(&self) -> io::Result<(UnixStream, Caller)> {
        let (stream, _) = self.accept().await?;
        Ok((stream, Caller(None)))
    }

    /// There is never a certificate here, so nobody wants to know.
    async fn first(_: &UnixStream) -> Option<u8> {
        None
    }
}

/// Answer until `shutdown` is done, at most `connections_max` at one time; then answers under way are finished.
pub(crate) async fn stay(
    door: impl Door,
    served: impl Into<Served>,
    connections_max: u32,
    shutdown: impl Future<Output = ()>,
) {
    let served = served.into();
    let places = Arc::new(Semaphore::new(connections_max as usize));
    let stop = watch::Sender::new(false);
    tokio::select! {
        () = shutdown => {}
        () = accept_loop(&door, &served, &places, &stop) => {}
    }
    drop(door);
    stop.send_replace(true);
    // whoever is still talking after this is cut off
    tokio::time::timeout(STOP_MAX, places.acquire_many(connections_max))
        .await
        .ok();
}

/// Who has how many connections, and how many one address may have: half of all.
struct Guests(Mutex<BTreeMap<IpAddr, u32>>, usize);

/// One part in so many of that half stays for this machine when strangers have taken everything else: its operator looks after the node from there,
/// and `synod health` says whether it lives.
const HERE_SHARE: usize = 4;

/// As requests are counted: an IPv6 customer has a whole network.
fn network(address: IpAddr) -> IpAddr {
    match Subject::of(Some(address)) {
        Subject::Place(whole) if !address.is_loopback() => whole,
        _ => address,
    }
}

/// One of them, until it is dropped.
struct Guest(Arc<Guests>, IpAddr);

impl Drop for Guest {
    fn drop(&mut self) {
        let mut counts = self.0.counts();
        let left = counts.get(&self.1).copied().unwrap_or(1) - 1;
        match left {
            0 => drop(counts.remove(&self.1)),
            left => drop(counts.insert(self.1, left)),
        }
    }
}

impl Guests {
    fn has_room_for(&self, caller: Caller) -> bool {
        let Some(address) = caller.0.map(network) else {
            return true;
        };
        let (counts, half) = (self.counts(), self.1);
        let own = counts.get(&address).copied().unwrap_or(0) as usize;
        let strangers = counts.iter().filter(|(at, _)| !at.is_loopback());
        let strangers: usize = strangers.map(|(_, count)| *count as usize).sum();
        own < half && (address.is_loopback() || strangers < 2 * half - half / HERE_SHARE)
    }

    fn enter(self: &Arc<Self>, caller: Caller) -> Option<Guest> {
        let address = network(caller.0?);
        *self.counts().entry(address).or_default() += 1;
        Some(Guest(Arc::clone(self), address))
    }

    /// Counts are whole whoever panicked.
    fn counts(&self) -> MutexGuard<'_, BTreeMap<IpAddr, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn accept_loop<D: Door>(
    door: &D,
    served: &Served,
    places: &Arc<Semaphore>,
    stop: &watch::Sender<bool>,
) {
    // half of all places
    let guests = Arc::new(Guests(Mutex::default(), places.available_permits() / 2));
    let mut overflow = Overflow::new(served, places.available_permits());
    loop {
        if !D::OVERFLOWS {
            // Only this loop takes places, so the place is still free after the next `accept`.
            drop(places.acquire().await);
        }
        let (stream, caller) = match door.next().await {
            Ok(accepted) => accepted,
            Err(why) => {
                tracing::warn!(%why, "cannot accept API connections now");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        };
        let place = Arc::clone(places).try_acquire_owned().ok();
        let Some(place) = place.filter(|_| guests.has_room_for(caller)) else {
            overflow.serve::<D>(stream, caller, stop.subscribe()).await;
            continue;
        };
        let guest = guests.enter(caller);
        let (served, stop) = (served.clone(), stop.subscribe());
        tokio::spawn(async move {
            greet::<D>(stream, caller, served, stop).await;
            drop((guest, place));
        });
    }
}

/// What is said in the clear never leaves this machine, if there is a certificate.
async fn greet<D: Door>(
    stream: D::Stream,
    caller: Caller,
    served: Served,
    stop: watch::Receiver<bool>,
) {
    let Served {
        router,
        bare,
        certificate,
    } = served;
    let mut over = Connection {
        encrypted: false,
        stop,
    };
    let Some(certificate) = certificate else {
        return talk(stream, caller, over, router, bare).await;
    };
    let first = tokio::time::timeout(HEADERS_MAX, D::first(&stream)).await;
    match first {
        Ok(Some(HANDSHAKE)) => {
            let accepting = certificate.acceptor().accept(stream);
            match tokio::time::timeout(HEADERS_MAX, accepting).await {
                Ok(Ok(stream)) => {
                    over.encrypted = true;
                    talk(stream, caller, over, router, bare).await;
                }
                Ok(Err(why)) => tracing::debug!(%why, "TLS handshake on the API port failed"),
                Err(_) => tracing::debug!("TLS handshake on the API port timed out"),
            }
        }
        Ok(Some(_)) if caller.0.is_none_or(|address| address.is_loopback()) => {
            talk(stream, caller, over, router, bare).await;
        }
        Ok(Some(_)) => talk(stream, caller, over, in_the_clear(), None).await,
        // he has gone, or says nothing
        Ok(None) | Err(_) => {}
    }
}

/// For whoever says his secrets to everybody on the way: he should hear of it at the first one.
fn in_the_clear() -> Router {
    Router::new().fallback(|| async { not_encrypted() })
}

pub(super) fn not_encrypted() -> Problem {
    Problem::of(&TLS_EXPECTED)
        .detail("This port requires https://, but the request used http://. If it contained a bearer token, \
            replace that token, because it was sent unencrypted.")
}

async fn talk(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    caller: Caller,
    over: Connection,
    router: Router,
    bare: Option<Bare>,
) {
    let mut stop = over.stop.clone();
    // whoever asks and never reads would keep his place for ever
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_MAX));
    let stream = Box::pin(stream);
    let asker = Asker {
        address: caller.0,
        encrypted: over.encrypted,
    };
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        let bare = bare.as_ref();
        if let Some(answering) = bare.and_then(|bare| bare.answer(&request, asker)) {
            return Either::Left(answering);
        }
        request.extensions_mut().insert(caller);
        request.extensions_mut().insert(over.clone());
        let traced = Traced::of(&request);
        Either::Right(traced::follow(traced, router.call(request)))
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => Some(ended),
        // a sender that is gone means the same as a stop
        _ = async { stop.wait_for(|stop| *stop).await.is_ok() } => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(STOP_MAX, connection)
                .await
                .unwrap_or(Ok(()))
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
        guests: &Arc<Guests>,
        addresses: impl IntoIterator<Item = impl Into<IpAddr>>,
    ) -> Vec<Guest> {
        let callers = addresses.into_iter().map(|at| Caller(Some(at.into())));
        let mut inside = Vec::new();
        for caller in callers {
            if guests.has_room_for(caller) {
                inside.extend(guests.enter(caller));
            }
        }
        inside
    }

    #[test]
    fn one_customers_network_gets_half_of_all_places_and_strangers_leave_some_to_this_machine() {
        let guests = Arc::new(Guests(Mutex::default(), 64));
        let network = (1..=128_u16).map(|last| [0x2001, 0xdb8, 0, 1, 0, 0, 0, last]);
        assert_eq!(entered(&guests, network).len(), 64);
        assert!(guests.counts().is_empty(), "all have gone");
        let strangers = entered(&guests, (0..=255_u8).map(|last| [198, 51, 100, last]));
        assert_eq!(strangers.len(), 112);
        // `synod health`, by which somebody may decide whether this node is started again
        assert_eq!(entered(&guests, [[127, 0, 0, 1_u8]; 20]).len(), 20);
        let here = [[0, 0, 0, 0, 0, 0, 0, 1_u16]; 20];
        assert_eq!(entered(&guests, here).len(), 20);
        drop(strangers);
        assert_eq!(entered(&guests, [[198, 51, 100, 1_u8]; 128]).len(), 64);
    }
}
