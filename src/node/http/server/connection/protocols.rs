//! Serves HTTP/1.1 or HTTP/2 on one connection, with the limits of each. Both hand etcd's requests to `etcd`, and all
//! others to the same router, so the access rules do not depend on the version.

use super::authority::SingleAuthority;
use super::streams::Streams;
use crate::http::request::{Client, trace};
use crate::http::server::etcd::EtcdGuard;
use crate::http::server::fast_path::FastPath;
use crate::http::server::slots::{STREAMS_MAX, Slot, hold_until_sent};
use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use futures_util::FutureExt;
use futures_util::future::Either;
use hyper::Request;
use hyper::body::Incoming;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_etcd::Etcd;
use synod_net::certificate::Certificates;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_io_timeout::TimeoutStream;

/// A request line with its headers, and an idle HTTP/1.1 connection, take no longer.
pub(super) const HEADERS_MAX: Duration = Duration::from_secs(5);
/// The same for a trusted connection. Patroni uses its connection every ten seconds.
const TRUSTED_IDLE_MAX: Duration = Duration::from_secs(300);
/// Headers and buffers of one HTTP/1.1 connection, and headers of one HTTP/2 request.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// The client must accept a write within this time.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// At shutdown, responses in progress have this long.
pub(super) const STOP_MAX: Duration = Duration::from_secs(5);

/// Streams that a client has reset before the server saw them. More close the connection (CVE-2023-44487).
const EARLY_RESETS_MAX: usize = 256;
/// Flow-control windows: request bytes that may arrive before a handler reads them.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
/// No more of a response is produced while this much of it waits to be sent.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// A silent client gets a ping after this time, and has the same time to answer. Clients may ping at any rate.
const PING_AFTER: Duration = Duration::from_secs(20);
/// Closes a connection whose preface never completes, and which therefore gets no ping.
const READ_MAX: Duration = Duration::from_secs(60);
/// After this time, an HTTP/2 connection that is not trusted may only finish its streams.
const ANONYMOUS_AGE_MAX: Duration = Duration::from_secs(60);

/// What a listener serves.
#[derive(Clone, Default)]
pub(in crate::http::server) struct Served {
    pub router: Router,
    /// `None` if the listener speaks only HTTP/1.1.
    pub http2_router: Option<Router>,
    pub fast_path: Option<FastPath>,
    pub etcd: Option<Arc<EtcdGuard>>,
    pub certificate: Option<Certificates>,
    pub health_paths: Arc<[&'static str]>,
}

pub(super) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
    client: Client,
    slot: Arc<Slot>,
    mut served: Served,
) {
    // Otherwise a client that never reads would keep its connection for ever.
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_MAX));
    // The futures are boxed, so that a connection takes only the memory of its own protocol.
    let serving = match served.http2_router.take().filter(|_| is_http2) {
        Some(router) => {
            stream.set_read_timeout(Some(READ_MAX));
            serve_http2(
                SingleAuthority::new(Box::pin(stream)),
                client,
                slot,
                router,
                served.etcd,
            )
            .boxed()
        }
        None => serve_http1(Box::pin(stream), client, slot, served).boxed(),
    };
    if let Err(why) = serving.await {
        tracing::debug!(%why, "API connection ended");
    }
}

async fn serve_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Client,
    slot: Arc<Slot>,
    served: Served,
) -> hyper::Result<()> {
    let (mut watcher, timer) = (client.clone(), IdleTimer(Arc::clone(&slot)));
    let router = TowerToHyperService::new(served.router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(etcd) = served.etcd.as_ref().filter(|_| Etcd::accepts(&request)) {
            return Either::Right(Either::Left(etcd.respond(request, &client, &slot)));
        }
        let fast_path = served.fast_path.as_ref();
        if let Some(answering) = fast_path.and_then(|path| path.respond(&request, &client)) {
            return Either::Left(answering);
        }
        request.extensions_mut().insert(client.clone());
        Either::Right(Either::Right(trace::follow(request, &router)))
    });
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
    client: Client,
    slot: Arc<Slot>,
    router: Router,
    etcd: Option<Arc<EtcdGuard>>,
) -> hyper::Result<()> {
    slot.enter_anonymous_pool();
    let (mut watcher, watched) = (client.clone(), Arc::clone(&slot));
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(etcd) = etcd.as_ref().filter(|_| Etcd::accepts(&request)) {
            return etcd.respond(request, &client, &slot);
        }
        let Some(place) = slot.place(client.address) else {
            // A body would have to be buffered, and no place accounts for it.
            let busy = (
                StatusCode::SERVICE_UNAVAILABLE,
                [(header::RETRY_AFTER, "1")],
            );
            return std::future::ready(Ok::<_, Infallible>(busy.into_response())).boxed();
        };
        request.extensions_mut().insert(client.clone());
        let response = trace::follow(request, &router);
        async move { Ok(hold_until_sent(response.await?, place)) }.boxed()
    });
    let connection = http2::Builder::new(Streams::spawn())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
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
    let mut aged = pin!(tokio::time::sleep(ANONYMOUS_AGE_MAX).fuse());
    loop {
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = watched.evicted() => return Ok(()),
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
