//! The chain's HTTP/1.1 server, with limits on body size, connections, pending requests and time.
//!
//! The account keys are public, and any web page can reach a loopback port. Requests with an `Origin` header are
//! therefore rejected, as are loopback requests for another host name. LAN requests need the class key.

use crate::door::{Door, Passage, turned_away};
use crate::ledger::{self, Ledger};
use crate::replica::{self, Replica};
use crate::{client, rpc};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

/// Maximum size of a request body, in bytes.
pub(crate) const BODY_LEN_MAX: usize = 1 << 20;
/// Limit on concurrent connections. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 256;
/// Limit on requests that wait for the chain. Further ones get status 503.
const PENDING_MAX: usize = 128;
/// Timeout for reading a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for an upstream chain's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The backend that handles JSON-RPC.
pub(crate) enum Behind {
    /// The built-in chain, which handles one request at a time.
    Own(Box<Mutex<Ledger>>),
    /// One of several copies of the built-in chain.
    Replica(Arc<Replica>),
    /// Another development chain on this machine.
    Another(SocketAddr),
}

/// State that all connections share.
pub(crate) struct Shared {
    /// The JSON-RPC backend.
    pub behind: Behind,
    /// Access control for other machines. Unset until `Running::open` is called.
    pub door: OnceLock<Door>,
    pending: Semaphore,
}

/// The clients that a listener serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Programs on this machine: no key is needed.
    Loopback,
    /// Other machines, which must present the class key.
    Lan,
}

impl Shared {
    /// Creates the state for this backend.
    pub(crate) fn new(behind: Behind) -> Self {
        Self {
            behind,
            door: OnceLock::new(),
            pending: Semaphore::new(PENDING_MAX),
        }
    }
}

/// Accepts connections until the task is aborted, which also closes them.
pub(crate) async fn accept(listener: TcpListener, shared: Arc<Shared>, reach: Reach) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // The process is probably out of file descriptors. Wait for connections to close.
                tracing::warn!("development chain: cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            serve(stream, shared, reach).await;
            drop(place);
        });
    }
}

async fn serve(stream: TcpStream, shared: Arc<Shared>, reach: Reach) {
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let shared = Arc::clone(&shared);
        async move { Ok::<_, Infallible>(respond(request, shared, reach).await) }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(30))
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!("development chain: connection ended: {error}");
    }
}

async fn respond(
    request: Request<Incoming>,
    shared: Arc<Shared>,
    reach: Reach,
) -> Response<Full<Bytes>> {
    if is_from_a_page(&request, reach) {
        return text(
            StatusCode::FORBIDDEN,
            "development chain: requests from web pages or for other host names are refused; use its IP address",
        );
    }
    match page(&request, shared.door.get(), reach) {
        Page::Chain => chain(request, shared).await,
        Page::Replica => replication(request, &shared).await,
        Page::Answer(response) => response,
    }
}

/// Detects requests from web pages. Browsers send `Origin`, and on loopback a foreign `Host` indicates DNS rebinding.
/// On the LAN any host name is allowed, because the machine's name is unknown and a page does not have the key.
fn is_from_a_page(request: &Request<Incoming>, reach: Reach) -> bool {
    let named = request.headers().get(HOST).is_some_and(is_loopback);
    request.headers().contains_key(ORIGIN) || (reach == Reach::Loopback && !named)
}

/// The result of routing a request.
enum Page {
    /// Pass the request to the JSON-RPC backend.
    Chain,
    /// Pass the message of another replica to this one.
    Replica,
    /// Send this response.
    Answer(Response<Full<Bytes>>),
}

fn page(request: &Request<Incoming>, door: Option<&Door>, reach: Reach) -> Page {
    let path = request.uri().path();
    let (path, world) = match (reach, door.map(|door| (door.passage(path), door.world()))) {
        (Reach::Loopback, None) => (path, None),
        (_, Some((Passage::Open(rest), world))) => (rest, Some(world)),
        (Reach::Loopback, Some((Passage::Keyless(path), world))) => (path, Some(world)),
        (_, Some((Passage::Wrong, _))) => {
            return Page::Answer(closed("the given code is for another class"));
        }
        (Reach::Lan, Some((Passage::Keyless(_), _)) | None) => {
            return Page::Answer(closed("none was given"));
        }
    };
    match (request.method(), world) {
        (&Method::POST, _) if reach == Reach::Lan && path == replica::PATH => Page::Replica,
        (&Method::POST, _) => Page::Chain,
        (&Method::GET, Some(world)) if path == "/world" => {
            Page::Answer(json(StatusCode::OK, world.to_owned()))
        }
        (_, None) => Page::Answer(text(
            StatusCode::METHOD_NOT_ALLOWED,
            "development chain: send JSON-RPC requests with POST",
        )),
        (_, Some(_)) => Page::Answer(text(
            StatusCode::METHOD_NOT_ALLOWED,
            "development chain: send JSON-RPC requests with POST, or use GET /world",
        )),
    }
}

/// A 401 response. It closes the connection, because the request body is left unread.
fn closed(cause: &str) -> Response<Full<Bytes>> {
    let mut response = json(StatusCode::UNAUTHORIZED, turned_away(cause));
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

async fn chain(request: Request<Incoming>, shared: Arc<Shared>) -> Response<Full<Bytes>> {
    let Ok(_place) = shared.pending.try_acquire() else {
        return text(
            StatusCode::SERVICE_UNAVAILABLE,
            "development chain: too many requests are waiting, try again",
        );
    };
    let body = match timeout(
        BODY_TIMEOUT,
        Limited::new(request.into_body(), BODY_LEN_MAX).collect(),
    )
    .await
    {
        Err(_) => {
            return text(
                StatusCode::REQUEST_TIMEOUT,
                "the request body did not arrive within 10 s",
            );
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            return text(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the request body exceeds 1 MiB",
            );
        }
        Ok(Err(_)) => return text(StatusCode::BAD_REQUEST, "the request body is incomplete"),
        Ok(Ok(body)) => body.to_bytes(),
    };
    match &shared.behind {
        Behind::Own(_) => {}
        Behind::Replica(replica) => return from_replica(replica.rpc(&body).await),
        Behind::Another(address) => return forward(*address, body).await,
    }
    let chain = Arc::clone(&shared);
    // EVM execution is CPU-bound and must not block the runtime's threads.
    let answer = spawn_blocking(move || {
        let Behind::Own(ledger) = &chain.behind else {
            return None;
        };
        let mut ledger = ledger
            .lock()
            .expect("no request panicked inside the chain; after that none is answered");
        rpc::answer(&mut ledger, ledger::now(), &body).map(|answer| answer.to_string())
    });
    match answer.await {
        Ok(Some(answer)) => json(StatusCode::OK, answer),
        Ok(None) => Response::new(Full::default()),
        Err(_) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "development chain: internal error; see its log",
        ),
    }
}

async fn forward(address: SocketAddr, body: Bytes) -> Response<Full<Bytes>> {
    match timeout(RESPONSE_TIMEOUT, client::post(address, "/", body)).await {
        Ok(Ok(answer)) => json(StatusCode::OK, answer),
        Ok(Err(why)) => {
            tracing::warn!("request to the development chain at {address} failed: {why}");
            text(
                StatusCode::BAD_GATEWAY,
                "the upstream development chain does not answer; check that it is running",
            )
        }
        Err(_) => text(
            StatusCode::GATEWAY_TIMEOUT,
            "the upstream development chain did not answer within 30 s",
        ),
    }
}

async fn replication(request: Request<Incoming>, shared: &Shared) -> Response<Full<Bytes>> {
    let Behind::Replica(replica) = &shared.behind else {
        return text(
            StatusCode::NOT_FOUND,
            "this development chain has no replicas",
        );
    };
    let body = Limited::new(request.into_body(), replica::MESSAGE_LEN_MAX).collect();
    match timeout(RESPONSE_TIMEOUT, body).await {
        Ok(Ok(body)) => from_replica(replica.receive(&body.to_bytes()).await),
        _ => text(
            StatusCode::BAD_REQUEST,
            "the message is incomplete or too large",
        ),
    }
}

fn from_replica(result: std::io::Result<String>) -> Response<Full<Bytes>> {
    match result {
        Ok(answer) => json(StatusCode::OK, answer),
        Err(why) => text(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("development chain: {why}"),
        ),
    }
}

fn is_loopback(host: &HeaderValue) -> bool {
    let Ok(authority) = hyper::http::uri::Authority::try_from(host.as_bytes()) else {
        return false;
    };
    let name = authority
        .host()
        .trim_start_matches('[')
        .trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn json(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn text(status: StatusCode, why: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(why.into()));
    *response.status_mut() = status;
    response
}
