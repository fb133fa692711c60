//! Accepts connections on TCP and on the control socket. It starts TLS, identifies attested apps, selects the HTTP
//! version, and lets responses finish at shutdown.

mod apps;
mod authority;
mod cork;
mod protocols;
mod socket;
mod streams;

use super::slots::{Slot, Slots};
use crate::http::request::Client;
use apps::AppAccess;
#[cfg(test)]
pub(crate) use apps::app_not_allowed;
use axum::Router;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
pub(super) use protocols::Served;
use protocols::{HEADERS_MAX, STOP_MAX};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_api::errors::{APP_FORBIDDEN, TLS_EXPECTED, TOKEN_MISSING};
use synod_api::problem::Problem;
use synod_etcd::{Denied, Etcd};
use synod_kv::Identity;
use synod_net::certificate::Rejected;
use synod_net::client_name::common_name;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;

/// After an error of `accept` itself, and while a client has sent too little to tell its protocol.
const RETRY: Duration = Duration::from_millis(50);
/// rustls would read 4 KiB with each system call.
const TLS_READ_BYTES: usize = 16 << 10;
/// With a handshake record TLS begins (RFC 8446, section 5.1), and no request does.
const HANDSHAKE: u8 = 22;
/// The start of HTTP/2's connection preface (RFC 9113, section 3.4). No HTTP/1.1 request has this method.
const PREFACE: &[u8; 4] = b"PRI ";

/// What a client sends first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Opening {
    Tls,
    Http1,
    Http2,
}

/// A source of connections.
pub(super) trait Listener: Send + Sync + 'static {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static;
    /// Accepts a connection, and returns the address of its client.
    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, Option<IpAddr>)>> + Send;
    /// Peeks at the first bytes. `None` if the connection has ended.
    fn opening(stream: &Self::Stream) -> impl Future<Output = Option<Opening>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;
    async fn next(&self) -> io::Result<(TcpStream, Option<IpAddr>)> {
        let (stream, from) = self.accept().await?;
        // Nagle's algorithm would delay small HTTP/2 frames and watch events. This fails only on a closed connection.
        stream.set_nodelay(true).ok();
        Ok((stream, Some(from.ip().to_canonical())))
    }

    async fn opening(stream: &TcpStream) -> Option<Opening> {
        let mut first = [0; PREFACE.len()];
        loop {
            let len = stream.peek(&mut first).await.ok()?;
            match &first[..len] {
                [] => return None,
                [HANDSHAKE, ..] => return Some(Opening::Tls),
                start if start == PREFACE => return Some(Opening::Http2),
                start if PREFACE.starts_with(start) => tokio::time::sleep(RETRY).await,
                _ => return Some(Opening::Http1),
            }
        }
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;
    async fn next(&self) -> io::Result<(UnixStream, Option<IpAddr>)> {
        let (stream, _) = self.accept().await?;
        Ok((stream, None))
    }

    async fn opening(_: &UnixStream) -> Option<Opening> {
        Some(Opening::Http1)
    }
}

/// Serves until `shutdown` completes, then finishes the responses in progress.
pub(super) async fn run(
    listener: impl Listener,
    served: Served,
    slots: Slots,
    shutdown: impl Future<Output = ()>,
) {
    let stop = watch::Sender::new(false);
    tokio::select! {
        () = shutdown => {}
        () = accept_loop(&listener, &served, Arc::new(slots), &stop) => {}
    }
    drop(listener);
    stop.send_replace(true);
    // Each connection holds a receiver. Those that are still open after this time close themselves.
    tokio::time::timeout(STOP_MAX, stop.closed()).await.ok();
}

async fn accept_loop<D: Listener>(
    listener: &D,
    served: &Served,
    slots: Arc<Slots>,
    stop: &watch::Sender<bool>,
) {
    loop {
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
            app: None,
            certified: None,
            stop: stop.subscribe(),
        };
        let (slot, served) = (slots.enter(address).await, served.clone());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = slot.closed() => {}
                () = handshake::<D>(stream, client, Arc::clone(&slot), served) => {}
            }
        });
    }
}

/// Starts TLS if there is a certificate. Only local clients may then still use plain HTTP.
async fn handshake<D: Listener>(
    stream: D::Stream,
    mut client: Client,
    slot: Arc<Slot>,
    mut served: Served,
) {
    let Some(Some(opening)) = in_time(&mut client, D::opening(&stream)).await else {
        return;
    };
    match &served.certificate {
        Some(certificate) if opening == Opening::Tls => {
            let stream = BufReader::with_capacity(TLS_READ_BYTES, stream);
            match in_time(&mut client, certificate.acceptor().accept(stream)).await {
                Some(Ok(stream)) => {
                    client.encrypted = true;
                    let session = stream.get_ref().1;
                    let is_http2 = session.alpn_protocol() == Some(b"h2");
                    match certificate.holder(session) {
                        Ok(holder) => {
                            client.app = holder.app;
                            client.certified = holder.is_certified.then(|| {
                                Identity::of_certificate(&common_name(session).unwrap_or_default())
                            });
                            served.app = holder.app.map(|app| {
                                AppAccess::new(app, certificate, session, served.node.clone())
                            });
                        }
                        Err(why) => {
                            let why = Arc::new(why);
                            served = refusing(move || certificate_rejected(&why));
                        }
                    }
                    protocols::serve(Box::new(stream), is_http2, client, slot, served).await;
                }
                Some(Err(why)) => tracing::debug!(%why, "TLS handshake on the API port failed"),
                None => tracing::debug!("TLS handshake on the API port timed out"),
            }
            return;
        }
        Some(_) if !client.is_local() => {
            // The client may have exposed its token, and should learn that from the first response.
            served = Served {
                etcd: served.etcd,
                ..refusing(not_encrypted)
            };
        }
        Some(_) | None => {}
    }
    protocols::serve(
        Box::new(stream),
        opening == Opening::Http2,
        client,
        slot,
        served,
    )
    .await;
}

/// Answers every request with this problem.
fn refusing(problem: impl Fn() -> Problem + Clone + Send + Sync + 'static) -> Served {
    let router = Router::new().fallback(move |request: Request| async move {
        let media = request.headers().get(CONTENT_TYPE);
        if !media.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc")) {
            return problem().into_response();
        }
        // A gRPC client shows no body.
        let detail = problem().body()["detail"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        Etcd::refuse(&request, Denied::Forbidden(detail))
    });
    Served {
        speaks_http2: true,
        router,
        ..Served::default()
    }
}

fn certificate_rejected(why: &Rejected) -> Problem {
    let fault = match why {
        Rejected::App(_) => &APP_FORBIDDEN,
        _ => &TOKEN_MISSING,
    };
    Problem::of(fault).detail(format!("The client certificate was rejected: {why}."))
}

/// Gives up if the client is too slow, or if the server stops.
async fn in_time<T>(client: &mut Client, step: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = tokio::time::timeout(HEADERS_MAX, step) => done.ok(),
        () = client.stopped() => None,
    }
}

pub(crate) fn not_encrypted() -> Problem {
    Problem::of(&TLS_EXPECTED)
        .detail("This port requires https://, but the request used http://. If it contained a bearer token, \
            replace that token, because it was sent unencrypted.")
}
