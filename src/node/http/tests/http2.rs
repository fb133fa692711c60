//! HTTP/2 on the API port: the same access rules as HTTP/1.1, and its own limits.

use super::*;
use axum::body::Body;
use axum::http::{Request, Response};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use synod_net::tls::TlsIdentity;

pub(super) type Sender = SendRequest<Body>;

pub(super) async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    window_bytes: u32,
) -> Sender {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(window_bytes);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

pub(super) async fn connect(address: SocketAddr) -> Sender {
    handshake(TcpStream::connect(address).await.unwrap(), 1 << 16).await
}

/// `line` is a method and a URL.
pub(super) async fn send(
    sender: &mut Sender,
    line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> Response<Body> {
    let (method, url) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = sender.send_request(request.body(body.into()).unwrap());
    let response = tokio::time::timeout(SOON, response).await.expect(line);
    response.expect(line).map(Body::new)
}

async fn status(sender: &mut Sender, line: &str, headers: &[(&str, &str)]) -> u16 {
    send(sender, line, headers, ()).await.status().as_u16()
}

#[tokio::test]
async fn the_authority_and_the_origin_are_checked() {
    let api = api().await;
    let mut sender = connect(api.address).await;
    let (own, foreign) = (
        "POST http://localhost/increment",
        "POST http://evil.example/increment",
    );
    for (line, header, expected) in [
        (foreign, ("accept", "*/*"), 421),
        (foreign, ("host", "localhost"), 421),
        (own, ("host", "evil.example"), 421),
        (own, ("origin", "http://evil.example"), 403),
        (own, ("sec-fetch-site", "cross-site"), 403),
        ("POST http://localhost/control/quit", ("accept", "*/*"), 404),
        (own, ("origin", "http://localhost"), 200),
    ] {
        let found = status(&mut sender, line, &[header]).await;
        assert_eq!(found, expected, "{line} {header:?}");
    }
    assert_eq!(*api.memory.added.lock().unwrap(), 1);
}

#[tokio::test]
async fn credentials_and_the_limits_on_rate_and_size_apply() {
    let token = "s3cret".repeat(6);
    let access = Access {
        rate: 5,
        ..with_token(&token)
    };
    let api = api_for(access).await;
    let mut sender = connect(api.address).await;
    let bearer = format!("Bearer {token}");
    let (bearer, line) = ([("authorization", &*bearer)], "POST http://node/increment");
    assert_eq!(status(&mut sender, line, &bearer).await, 200);
    assert_eq!(status(&mut sender, line, &[]).await, 401);
    let large = send(&mut sender, line, &bearer, vec![b' '; BODY_LEN_MAX + 1]).await;
    assert_eq!(large.status(), 413);
    let exhaust =
        async { while status(&mut sender, "GET http://node/errors", &[]).await != 429 {} };
    tokio::time::timeout(SOON, exhaust).await.expect("a limit");
}

#[tokio::test]
async fn alpn_selects_http2_only_for_clients_that_offer_nothing_else() {
    let tls = TlsIdentity::generate().unwrap();
    let api = api_with(Some(Certificate::Own.show(&tls).unwrap()), open_here(&[])).await;
    let dial = async |offered: &[&[u8]]| {
        let config = tls.dialling(Some(tls.spki_hash()), false).unwrap();
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = offered.iter().map(|name| name.to_vec()).collect();
        let tcp = TcpStream::connect(api.address).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let name = ServerName::from(api.address.ip());
        connector.connect(name, tcp).await.unwrap()
    };
    let browser = dial(&[b"h2", b"http/1.1"]).await;
    assert_eq!(browser.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    let mut grpc = handshake(dial(&[b"h2"]).await, 1 << 16).await;
    let line = "GET https://localhost/status";
    assert_eq!(status(&mut grpc, line, &[]).await, 200);
}

#[tokio::test]
async fn a_silent_connection_is_closed_although_its_preface_is_incomplete() {
    let api = api().await;
    let mut stream = TcpStream::connect(api.address).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0").await.unwrap();
    stream.read_u8().await.expect("the server's settings");
    tokio::time::pause();
    stream.read_to_end(&mut Vec::new()).await.ok();
}
