//! Serves HTTP/1.1 or HTTP/2 on one connection, with the limits of each. Both hand etcd's requests to `etcd`, and all
//! others to the same router, so the access rules do not depend on the version.

use super::apps::AppAccess;
use super::authority::SingleAuthority;
use super::cork::corked;
use super::socket::{Socket, Writes};
use super::streams::Streams;
use crate::http::node::NodeBackend;
use crate::http::request::{Client, is_read, trace};
use crate::http::server::access::Authorizer;
use crate::http::server::etcd::EtcdGuard;
use crate::http::server::fast_path::FastPath;
use crate::http::server::guard::with_common_headers;
use crate::http::server::slots::{Slot, hold_until_sent};
use crate::http::server::ticket::{Ticket, busy};
use crate::observe::refusals::Refusal;
use axum::Router;
use axum::http::Version;
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use synod_etcd::{Connection, Etcd, STREAM_WINDOW_BYTES};
use synod_net::certificate::Certificates;
use synod_wire::Address;
use tokio::io::{AsyncRead, AsyncWrite};

/// A request line with its headers, and an idle HTTP/1.1 connection, take no longer.
pub(super) const HEADERS_MAX: Duration = Duration::from_secs(5);
/// The same for a trusted connection. Patroni uses its connection every ten seconds.
const TRUSTED_IDLE_MAX: Duration = Duration::from_secs(300);
/// Headers and buffers of one HTTP/1.1 connection, and headers of one HTTP/2 request.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// At shutdown, responses in progress have this long.
pub(super) const STOP_MAX: Duration = Duration::from_secs(5);

/// Streams that a client has reset before the server saw them. More close the connection (CVE-2023-44487).
const EARLY_RESETS_MAX: usize = 256;
/// Only the windows of streams hold a client back. Requests that wait for memory would fill a small window of the
/// connection, and so block its keep-alives and the requests that they wait for.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Requests that may arrive while the connection cannot send, by whether it is trusted. Even a refusal takes memory.
const ANONYMOUS_BACKLOG_MAX: usize = 256;
const TRUSTED_BACKLOG_MAX: usize = 16_384;
/// No more of a response is produced while this much of it waits to be sent.
const SEND_BUFFER_BYTES: usize = 16 << 10;
/// A silent client gets a ping after this time, and has the same time to answer. Clients may ping at any rate.
const PING_AFTER: Duration = Duration::from_secs(20);
/// After this time, an HTTP/2 connection that is not trusted may only finish its streams. It has the same time for that.
const ANONYMOUS_AGE_MAX: Duration = Duration::from_secs(60);

/// What a listener serves.
#[derive(Clone, Default)]
pub(in crate::http::server) struct Served {
    pub router: Router,
    pub speaks_http2: bool,
    pub authorizer: Option<Arc<Authorizer>>,
    pub fast_path: Option<FastPath>,
    pub etcd: Option<Arc<EtcdGuard>>,
    pub certificate: Option<Certificates>,
    pub health_paths: Arc<[&'static str]>,
    pub node: Option<Arc<NodeBackend>>,
    /// Set for an application's connection, after the handshake.
    pub app: Option<AppAccess>,
}

/// A TCP or Unix stream, with or without TLS. It is a trait object, so that hyper is compiled once for all four.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

pub(super) async fn serve(
    stream: Box<dyn Duplex>,
    is_http2: bool,
    client: Client,
    slot: Arc<Slot>,
    served: Served,
) {
    let (mut stream, is_http2) = (Socket::new(stream), is_http2 && served.speaks_http2);
    stream.check = served.app.as_ref().map(AppAccess::history_check);
    let (app, watched) = (served.app.clone(), Arc::clone(&slot));
    let revoked = async move {
        match app {
            Some(app) => app.revoked(|| watched.is_trusted()).await,
            None => std::future::pending().await,
        }
    };
    let dispatcher = Dispatcher {
        router: TowerToHyperService::new(served.router.clone()),
        connection: Arc::new(EtcdConnection {
            slot: Arc::downgrade(&slot),
            app: served.authorizer.clone().zip(client.app),
            is_encrypted: client.encrypted,
        }),
        writes: Arc::clone(&stream.writes),
        backlog: AtomicUsize::new(0),
        client,
        slot,
        served,
    };
    // The futures are boxed, so that a connection takes only the memory of its own protocol.
    let serving = match is_http2 {
        true => corked(Box::pin(stream), |stream| {
            serve_http2(SingleAuthority::new(stream), dispatcher)
        })
        .map(|ended| ended?.map_err(io::Error::other))
        .boxed(),
        false => serve_http1(Box::pin(stream), dispatcher)
            .map(|ended| ended.map_err(io::Error::other))
            .boxed(),
    };
    let ended = tokio::select! {
        ended = serving => ended,
        () = revoked => Ok(()),
    };
    if let Err(why) = ended {
        tracing::debug!(%why, "API connection ended");
    }
}

/// What the etcd API may do with a connection.
struct EtcdConnection {
    slot: Weak<Slot>,
    app: Option<(Arc<Authorizer>, Address)>,
    is_encrypted: bool,
}

impl Connection for EtcdConnection {
    fn pace(&self) -> BoxFuture<'_, ()> {
        match &self.app {
            Some((authorizer, app)) => authorizer.queue_app(*app).wait().boxed(),
            None => std::future::ready(()).boxed(),
        }
    }

    fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    fn close(&self) {
        if let Some(slot) = self.slot.upgrade() {
            slot.close();
        }
    }
}

/// Admits the requests of one connection, and hands each to its service.
struct Dispatcher {
    served: Served,
    router: TowerToHyperService<Router>,
    client: Client,
    slot: Arc<Slot>,
    connection: Arc<dyn Connection>,
    writes: Arc<Writes>,
    backlog: AtomicUsize,
}

impl Dispatcher {
    fn respond(
        &self,
        mut request: Request<Incoming>,
    ) -> BoxFuture<'static, Result<Response, Infallible>> {
        let Self {
            served,
            client,
            slot,
            ..
        } = self;
        if let Some(app) = served.app.as_ref().filter(|app| !app.is_admitted()) {
            let response = match Ticket::issue(slot, client, None, request.version()) {
                Some(ticket) => hold_until_sent(app.refuse(&request), ticket),
                None => busy(request.version()),
            };
            return std::future::ready(Ok(with_common_headers(response))).boxed();
        }
        if let Some(etcd) = served.etcd.as_ref().filter(|_| Etcd::accepts(&request)) {
            let response = etcd.respond(request, client, slot, &self.connection);
            // The etcd API closes the connection when it needs the memory of its unread responses.
            self.writes
                .may_stall
                .store(slot.is_trusted(), Ordering::Relaxed);
            return response;
        }
        self.writes.may_stall.store(false, Ordering::Relaxed);
        let caller = served
            .authorizer
            .as_ref()
            .and_then(|it| it.caller(&request, client));
        let version = request.version();
        // HTTP/1.1 has one request at a time, so the connection can account for it.
        let needs_no_ticket = version != Version::HTTP_2
            && (client.address.is_none()
                || caller.is_some_and(|caller| slot.trust_as(caller))
                || is_read(request.method())
                    && served.health_paths.contains(&request.uri().path()));
        let fast_path = served.fast_path.as_ref().filter(|_| needs_no_ticket);
        if let Some(response) = fast_path.and_then(|path| path.respond(&request, client)) {
            return response.boxed();
        }
        request.extensions_mut().insert(client.clone());
        if needs_no_ticket {
            return trace::follow(request, &self.router).boxed();
        }
        let Some(ticket) = Ticket::issue(slot, client, caller, version) else {
            return std::future::ready(Ok(with_common_headers(busy(version)))).boxed();
        };
        request.extensions_mut().insert(Arc::clone(&ticket));
        let response = trace::follow(request, &self.router);
        async move { Ok(hold_until_sent(response.await?, ticket)) }.boxed()
    }

    /// Closes an HTTP/2 connection whose client keeps sending requests, but does not read.
    fn check_backlog(&self) {
        let backlog_max = match self.slot.is_trusted() {
            true => TRUSTED_BACKLOG_MAX,
            false => ANONYMOUS_BACKLOG_MAX,
        };
        if !self.writes.is_blocked.load(Ordering::Relaxed) {
            self.backlog.store(0, Ordering::Relaxed);
        } else if self.backlog.fetch_add(1, Ordering::Relaxed) == backlog_max {
            Refusal::Connections.count();
            self.slot.close();
        }
    }
}

async fn serve_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    dispatcher: Dispatcher,
) -> hyper::Result<()> {
    let (mut watcher, timer) = (
        dispatcher.client.clone(),
        IdleTimer(Arc::clone(&dispatcher.slot)),
    );
    let service = service_fn(move |request| dispatcher.respond(request));
    let connection = http1::Builder::new()
        .timer(timer)
        .header_read_timeout(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => ended,
        () = watcher.stopped() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(STOP_MAX, connection).await.unwrap_or(Ok(()))
        }
    }
}

async fn serve_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    dispatcher: Dispatcher,
) -> hyper::Result<()> {
    let (mut watcher, watched) = (dispatcher.client.clone(), Arc::clone(&dispatcher.slot));
    let streams = Streams::spawn(Arc::clone(&dispatcher.writes));
    let service = service_fn(move |request| {
        dispatcher.check_backlog();
        dispatcher.respond(request)
    });
    let connection = http2::Builder::new(streams)
        .timer(TokioTimer::new())
        .max_concurrent_streams(watched.streams_max())
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_AFTER)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let mut expired = pin!(tokio::time::sleep(2 * ANONYMOUS_AGE_MAX).fuse());
    let mut aged = pin!(tokio::time::sleep(ANONYMOUS_AGE_MAX).fuse());
    loop {
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = &mut expired => if !watched.is_trusted() {
                return Ok(());
            },
            () = &mut aged => if !watched.is_trusted() {
                connection.as_mut().graceful_shutdown();
            },
            () = watcher.stopped() => break,
        }
    }
    connection.as_mut().graceful_shutdown();
    let ended = tokio::time::timeout(STOP_MAX, connection).await;
    ended.unwrap_or(Ok(()))
}

/// hyper fixes the HTTP/1.1 header timeout when a connection starts. This timer extends it once the client is trusted.
struct IdleTimer(Arc<Slot>);

impl IdleTimer {
    fn extend(&self, deadline: Instant) -> Instant {
        match self.0.is_trusted() {
            true => deadline + (TRUSTED_IDLE_MAX - HEADERS_MAX),
            false => deadline,
        }
    }
}

impl Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep_until(self.extend(deadline))
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        TokioTimer::new().reset(sleep, self.extend(deadline));
    }
}
