//! The server behind `--health`, and its client. It needs no authentication: it shows no file names or secrets, and
//! whatever changes its state has the owner's signature. It also answers TLS, with the application's certificate.

use super::control;
use super::owner::Sessions;
use super::status::{Metric, Refusal, Status};
use anyhow::Context;
use axum::http::{Method, Request, StatusCode};
use axum::response::IntoResponse;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_api::types::{CopyState, CopyStatus};
use synod_command::runtime::spawn;
use synod_net::application::{PortKind, SESSION, channel_binding};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const CONNECTIONS_MAX: usize = 128;
/// The time for a whole exchange. Each connection carries one.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const HEAD_BYTES_MAX: usize = 16 * 1024;
const APPROVAL_BYTES_MAX: usize = 1024;
const REQUEST_BYTES_MAX: usize = 4096;
/// The first byte of a TLS handshake.
const TLS_HELLO: u8 = 0x16;
const ANSWER_BYTES_MAX: u64 = 64 * 1024;
const SIGNATURE_BYTES: usize = 65;
const ROUTES: &str =
    "Guard serves GET /health, /live, /metrics and /status, and POST /approval and /request.";

/// Serves until the runtime ends, and returns the address.
pub(super) async fn listen(
    address: SocketAddr,
    status: &Arc<Status>,
    sessions: Sessions,
) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind(address).await.with_context(|| {
        format!("cannot listen on {address}. Choose another port with --health")
    })?;
    let address = listener.local_addr()?;
    spawn(accept(listener, Arc::clone(status), Arc::new(sessions)));
    Ok(address)
}

/// A new connection replaces the oldest one, so idle clients cannot keep a health check out.
async fn accept(listener: TcpListener, status: Arc<Status>, sessions: Arc<Sessions>) {
    let mut open = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|it| !it.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
            drop(oldest.await);
        }
        let (status, sessions) = (Arc::clone(&status), Arc::clone(&sessions));
        open.push_back(spawn(async move {
            drop(timeout(EXCHANGE_TIMEOUT, greet(stream, &status, sessions)).await);
        }));
    }
}

async fn greet(stream: TcpStream, status: &Status, sessions: Arc<Sessions>) -> Option<()> {
    let (mut first, port) = ([0], stream.local_addr().ok()?.port());
    stream.peek(&mut first).await.ok()?;
    if first != [TLS_HELLO] {
        return exchange(stream, status).await;
    }
    stream.set_nodelay(true).ok()?;
    let certificate = status.control.certificate()?;
    let stream = certificate
        .accept(stream, port, PortKind::Health)
        .await
        .ok()??;
    let connection = stream.get_ref().1;
    if connection.alpn_protocol() != Some(SESSION) {
        return exchange(stream, status).await;
    }
    let binding = channel_binding(connection).ok()?;
    sessions.accept(stream, binding).await
}

async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, status: &Status) -> Option<()> {
    let service = service_fn(|request| async move {
        Ok::<_, Infallible>(respond(status, request).await.into_response())
    });
    let mut builder = http1::Builder::new();
    let connection = builder
        .keep_alive(false)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.ok()
}

async fn respond(status: &Status, request: Request<Incoming>) -> (StatusCode, String) {
    let (head, body) = request.into_parts();
    let (code, text) = match (head.method, head.uri.path()) {
        (Method::GET | Method::HEAD, "/health") => health(status),
        (Method::GET | Method::HEAD, "/live") => (StatusCode::OK, "live".to_owned()),
        (Method::GET | Method::HEAD, "/metrics") => (StatusCode::OK, metrics(status)),
        (Method::GET | Method::HEAD, "/status") => (StatusCode::OK, describe(status)),
        (Method::POST, "/request") => carry_out(status, body).await,
        (Method::POST, "/approval") => {
            let (code, text) = approve(status, body).await;
            (code, text.to_owned())
        }
        _ => (StatusCode::NOT_FOUND, ROUTES.to_owned()),
    };
    (code, text + "\n")
}

/// The state's name on the first line, then its reason and any warning.
fn health(status: &Status) -> (StatusCode, String) {
    let (state, reason) = status.explain();
    let lines = [state.to_string()].into_iter().chain(reason);
    let lines = Vec::from_iter(lines.chain(status.warnings()));
    let code = match state == CopyState::Serving {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, lines.join("\n"))
}

/// `synod deploy` stops the serving copy once another is a standby, so that must mean that it could take over.
fn describe(status: &Status) -> String {
    let (state, reason) = match (status.is_unchecked(), status.explain()) {
        (true, (CopyState::Standby, _)) => {
            (CopyState::Starting, Some("checking its bucket".to_owned()))
        }
        (_, explained) => explained,
    };
    let details = Vec::from_iter(reason.into_iter().chain(status.warnings())).join("\n");
    let mut copy = CopyStatus {
        state,
        details: details.lines().map(str::to_owned).collect(),
        services: status.outcomes(),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        ..CopyStatus::default()
    };
    status.control.describe(&mut copy);
    serde_json::json!(copy).to_string()
}

async fn carry_out(status: &Status, body: Incoming) -> (StatusCode, String) {
    let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await.ok();
    let Some(request) = body.and_then(|it| serde_json::from_slice(&it.to_bytes()).ok()) else {
        return (
            StatusCode::BAD_REQUEST,
            "The body is not a request. Use `synod app`.".to_owned(),
        );
    };
    match status
        .control
        .accept(&request, status.may_run(), &status.outcomes())
    {
        Ok(text) => (StatusCode::ACCEPTED, text),
        Err(control::Refusal::NotSigned(why)) => (StatusCode::FORBIDDEN, why.to_owned()),
        Err(control::Refusal::NotNow(why)) => (StatusCode::CONFLICT, why),
    }
}

/// Whether the owner has made this signature over one of the lines that this copy shows.
fn is_signed(status: &Status, signature: &str) -> bool {
    let (text, owner) = (health(status).1, status.control.owner());
    let mut lines = text
        .lines()
        .map(str::trim)
        .filter(|it| it.starts_with("Synod guard approval:"));
    owner.is_some_and(|owner| lines.any(|it| crate::approval::verify(signature, it, owner).is_ok()))
}

async fn approve(status: &Status, body: Incoming) -> (StatusCode, &'static str) {
    let body = Limited::new(body, APPROVAL_BYTES_MAX).collect().await.ok();
    let signature = body.and_then(|body| {
        let text = synod_input::text(&body.to_bytes()).ok()?;
        let bytes = synod_command::parse::typed_hex(text.trim()).unwrap_or_default();
        (bytes.len() == SIGNATURE_BYTES).then(|| format!("0x{}", hex::encode(bytes)))
    });
    match signature.map(|it| status.add_approval(is_signed(status, &it), it)) {
        None => (
            StatusCode::BAD_REQUEST,
            "The body is not a signature. Send 65 bytes in hex.",
        ),
        Some(Ok(())) => (
            StatusCode::ACCEPTED,
            "Guard will check the signature. GET /health shows whether it goes on.",
        ),
        Some(Err(Refusal::NotBlocked)) => {
            (StatusCode::CONFLICT, "This copy waits for no approval.")
        }
        Some(Err(Refusal::QueueFull)) => (
            StatusCode::TOO_MANY_REQUESTS,
            "Too many signatures wait to be checked. Try again.",
        ),
    }
}

/// Prometheus's text format.
fn metrics(status: &Status) -> String {
    let heading = |name: &str, help: &str| {
        let kind = match name.ends_with("_total") {
            true => "counter",
            false => "gauge",
        };
        format!("# HELP {name} {help}\n# TYPE {name} {kind}")
    };
    let (name, state) = ("synod_guard_state", status.state());
    let mut lines = vec![heading(name, "1 for the state that this copy is in")];
    let series = |it: CopyState| format!("{name}{{state=\"{it}\"}} {}", u8::from(it == state));
    lines.extend(CopyState::ALL.map(series));
    let (name, stall) = ("synod_guard_unreadable_pack", status.stall());
    lines.push(heading(name, "1 for each pack that a read waits for"));
    for (pack, reason) in &stall.packs {
        lines.push(format!("{name}{{pack=\"{pack}\",reason=\"{reason}\"}} 1"));
    }
    let own = [
        Metric {
            name: "synod_guard_stalled_reads",
            help: "Reads that have waited long for the bucket",
            value: stall.reads as f64,
        },
        Metric {
            name: "synod_guard_stalled_writes",
            help: "Writes that have waited long for a stuck bucket",
            value: stall.writes as f64,
        },
        Metric {
            name: "synod_guard_freezes_total",
            help: "Times that guard has frozen its program",
            value: status.freezes() as f64,
        },
        Metric {
            name: "synod_guard_standbys",
            help: "Standbys that publish themselves",
            value: status.standbys().len() as f64,
        },
    ];
    for Metric { name, help, value } in own.into_iter().chain(status.engine_metrics()) {
        lines.extend([heading(name, help), format!("{name} {value}")]);
    }
    lines.join("\n")
}

/// `synod guard health`. Returns the answer, and whether it is that of a serving copy or a standby.
pub fn check(address: &str) -> anyhow::Result<(String, bool)> {
    let answer = synod_command::runtime::block_on(async {
        timeout(EXCHANGE_TIMEOUT, ask(address))
            .await
            .context("timed out")?
    })?;
    let text = answer.with_context(|| {
        format!("guard does not answer on {address}. Check that it runs with --health")
    })?;
    let is_healthy = CopyState::parse(&text).is_ready();
    Ok((text, is_healthy))
}

async fn ask(address: &str) -> anyhow::Result<String> {
    let address = address.strip_prefix("http://").unwrap_or(address);
    let mut stream = TcpStream::connect(address.trim_end_matches('/')).await?;
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").await?;
    let mut answer = String::new();
    let mut stream = stream.take(ANSWER_BYTES_MAX);
    stream.read_to_string(&mut answer).await?;
    let (_, body) = answer
        .split_once("\r\n\r\n")
        .context("the answer is not HTTP")?;
    Ok(body.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn post(address: SocketAddr, body: &str) -> u16 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let len = body.len();
        let request = format!("POST /approval HTTP/1.0\r\ncontent-length: {len}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut start = [0; 12];
        stream.read_exact(&mut start).await.unwrap();
        str::from_utf8(&start[9..]).unwrap().parse().unwrap()
    }

    #[tokio::test]
    async fn a_blocked_copy_shows_its_reason_and_queues_some_signatures() {
        let status = Arc::new(Status::new().unwrap());
        let sessions = Sessions::new(Default::default(), &status, None);
        let address = listen(([127, 0, 0, 1], 0).into(), &status, sessions)
            .await
            .unwrap();
        let signature = |byte: u8| format!("0x{}", hex::encode([byte; SIGNATURE_BYTES]));
        let until_ms = status.now_ms() + 60_000;
        status.set_lease(until_ms, until_ms);
        assert!(status.may_run());
        assert_eq!(post(address, &signature(0)).await, 409);

        status.set_blocked(Some("sign this".to_owned()));
        assert!(!status.may_run());
        let answer = ask(&address.to_string()).await.unwrap();
        assert_eq!(answer, "blocked\nsign this");
        let padded = signature(0) + &" ".repeat(APPROVAL_BYTES_MAX);
        for body in ["", "yes", "0x00", &padded] {
            assert_eq!(post(address, body).await, 400);
        }
        for byte in (0..16).chain([0]) {
            assert_eq!(post(address, &(signature(byte) + "\n")).await, 202);
        }
        assert_eq!(post(address, &signature(16)).await, 429);
        let expected: Vec<_> = (0..16).map(signature).collect();
        assert_eq!(status.take_approvals(), expected);
        assert_eq!(post(address, &signature(16)).await, 202);
    }
}
