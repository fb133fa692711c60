//! Tests the transport against servers that are slow, send invalid or oversized responses, or have a wrong certificate.

use super::*;
use crate::{
    Place,
    testing::{Reply, Running, ok, serve, status, talk},
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use std::sync::Mutex;
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;

fn server(place: Place) -> Server {
    match place {
        Place::Http(server) => server,
        other => panic!("expected a server, found {other:?}"),
    }
}

async fn get(running: &Running) -> Result<Answer, CollateralError> {
    Transport::to(&server(running.place()))
        .within(Duration::from_millis(500))
        .get("/x?y=1")
        .await
}

async fn lied_to(reply: Reply) -> CollateralError {
    let running = serve(move |_| reply.clone()).await;
    match get(&running).await {
        Err(why) => why,
        Ok(answer) => panic!("expected an error, found {} bytes", answer.body.len()),
    }
}

#[tokio::test]
async fn get_returns_the_body_and_headers() {
    let running = serve(|_| ok(&[("X-Y", "z")], b"body")).await;
    let answer = get(&running).await.unwrap();
    assert_eq!(&answer.body[..], b"body");
    assert_eq!(answer.headers["x-y"], "z");
    let asked = running.asked().concat();
    assert!(asked.starts_with("GET /x?y=1 HTTP/1.1\r\n"), "{asked}");
    let host = format!("host: 127.0.0.1:{}\r\n", running.port);
    assert!(asked.to_lowercase().contains(&host), "{asked}");
}

#[tokio::test]
async fn chunked_and_close_delimited_bodies_are_read() {
    for raw in [
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\n\r\nbody",
    ] {
        let running = serve(move |_| Reply::Bytes(raw.into())).await;
        assert_eq!(&get(&running).await.unwrap().body[..], b"body");
    }
}

#[tokio::test]
async fn server_path_prefixes_the_request_path() {
    let running = serve(|_| ok(&[], b"")).await;
    let place = format!("{}/pccs/", running.place()).parse().unwrap();
    Transport::to(&server(place)).get("/x").await.unwrap();
    assert!(
        running
            .asked()
            .concat()
            .starts_with("GET /pccs/x HTTP/1.1\r\n")
    );
}

#[tokio::test]
async fn silent_or_slow_server_times_out() {
    let head = b"HTTP/1.1 200 OK\r\nContent-Length: 400\r\n\r\n".to_vec();
    for reply in [
        Reply::Hang(Vec::new()),
        Reply::Hang(head.clone()),
        Reply::Drip([head, vec![b' '; 400]].concat()),
    ] {
        let why = lied_to(reply).await;
        assert!(matches!(why, CollateralError::TimedOut { .. }), "{why}");
        assert!(why.to_string().contains("/x?y=1"), "{why}");
    }
}

#[tokio::test]
async fn ten_megabytes_are_not_read_to_their_end() {
    let long = vec![b' '; 10 * 1024 * 1024];
    let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nA00000\r\n".to_vec();
    for reply in [
        ok(&[], &long),
        Reply::Bytes([chunked, long.clone()].concat()),
    ] {
        let why = lied_to(reply).await;
        assert!(
            matches!(
                why,
                CollateralError::TooLarge {
                    limit: ANSWER_MAX,
                    ..
                }
            ),
            "{why}"
        );
    }
}

#[tokio::test]
async fn the_longest_answer_is_read_and_one_byte_more_is_not() {
    let running = serve(|_| ok(&[], &[b' '; ANSWER_MAX])).await;
    assert_eq!(get(&running).await.unwrap().body.len(), ANSWER_MAX);
    let why = lied_to(ok(&[], &[b' '; ANSWER_MAX + 1])).await;
    assert!(matches!(why, CollateralError::TooLarge { .. }), "{why}");
}

#[tokio::test]
async fn oversized_headers_are_refused() {
    // hyper checks its limit only between reads, so the header must be far larger.
    let why = lied_to(ok(&[("X", &"y".repeat(2 << 20))], b"")).await;
    assert!(matches!(why, CollateralError::Unreachable { .. }), "{why}");
}

#[tokio::test]
async fn truncated_or_invalid_http_is_an_error() {
    for cut in [
        "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nA\r\nshort",
        "HTTP/1.1 200 O",
        "",
    ] {
        let why = lied_to(Reply::Bytes(cut.into())).await;
        assert!(
            matches!(why, CollateralError::Unreachable { .. }),
            "{cut:?}: {why}"
        );
    }
    for other in [
        "SSH-2.0-OpenSSH_9.2\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
    ] {
        let why = lied_to(Reply::Bytes(other.into())).await;
        assert!(
            matches!(why, CollateralError::Unreachable { .. }),
            "{other:?}: {why}"
        );
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let elsewhere = serve(|_| ok(&[], b"")).await;
    let to = elsewhere.place().to_string();
    let why = lied_to(Reply::Bytes(
        format!("HTTP/1.1 302 Found\r\nLocation: {to}/x\r\nContent-Length: 0\r\n\r\n").into(),
    ))
    .await;
    assert!(
        matches!(why, CollateralError::Status { status: 302, .. }),
        "{why}"
    );
    assert!(why.to_string().contains("redirect"), "{why}");
    assert!(elsewhere.asked().is_empty());
}

#[tokio::test]
async fn every_other_status_is_an_error_that_names_it() {
    for (line, shown) in [
        ("404 Not Found", "404"),
        ("429 Too Many Requests", "429"),
        ("500 Internal Server Error", "500"),
        ("204 No Content", "204"),
    ] {
        let why = lied_to(status(line)).await.to_string();
        assert!(why.contains(shown) && why.contains("HTTP status"), "{why}");
    }
}

#[tokio::test]
async fn compressed_response_is_refused() {
    let why = lied_to(ok(&[("Content-Encoding", "gzip")], b"\x1f\x8b")).await;
    assert!(
        why.to_string()
            .contains("without content-encoding, found gzip"),
        "{why}"
    );
}

#[tokio::test]
async fn connection_error_names_the_socket() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("none.sock");
    let why = Transport::unix(&socket).get("/x").await.unwrap_err();
    assert!(matches!(why, CollateralError::Unreachable { .. }), "{why}");
    assert!(why.to_string().contains("none.sock"), "{why}");
}

#[tokio::test]
async fn get_works_over_a_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("a.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let heard = Mutex::default();
    let served = async {
        let (stream, _) = listener.accept().await.unwrap();
        talk(stream, &|_| ok(&[], b"body"), &heard).await;
    };
    let transport = Transport::unix(&socket);
    let (answer, ()) = tokio::join!(transport.get("/x"), served);
    assert_eq!(&answer.unwrap().body[..], b"body");
    let heard = heard.into_inner().unwrap().concat().to_lowercase();
    assert!(heard.contains("host: localhost\r\n"), "{heard}");
}

/// A server with a certificate for `localhost` under a root of its own.
struct Tls {
    root: CertificateDer<'static>,
    port: u16,
    _tasks: JoinSet<()>,
}

async fn tls_server(name: &str) -> Tls {
    let root_key = KeyPair::generate().unwrap();
    let mut root = CertificateParams::new(Vec::new()).unwrap();
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root_der = root.self_signed(&root_key).unwrap().der().clone();
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new(vec![name.to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &Issuer::new(root, root_key)).unwrap();
    let provider = Arc::new(synod_tls::provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![leaf.der().clone()],
            PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        )
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                talk(stream, &|_| ok(&[], b"body"), &Mutex::default()).await;
            }
        }
    });
    Tls {
        root: root_der,
        port,
        _tasks: tasks,
    }
}

impl Tls {
    fn server(&self) -> Server {
        server(format!("https://localhost:{}", self.port).parse().unwrap())
    }

    fn trusting(&self) -> Transport {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.clone()).unwrap();
        Transport::new(Way::Http(self.server()), roots)
    }
}

#[tokio::test]
async fn certificate_under_a_trusted_root_is_accepted() {
    let tls = tls_server("localhost").await;
    assert_eq!(&tls.trusting().get("/x").await.unwrap().body[..], b"body");
}

#[tokio::test]
async fn certificate_with_the_wrong_root_or_name_is_refused() {
    let tls = tls_server("localhost").await;
    let why = Transport::to(&tls.server()).get("/x").await.unwrap_err();
    assert!(why.to_string().contains("UnknownIssuer"), "{why}");
    let tls = tls_server("another.example").await;
    let why = tls.trusting().get("/x").await.unwrap_err();
    assert!(why.to_string().contains("not valid for name"), "{why}");
}

#[tokio::test]
async fn https_never_falls_back_to_plaintext() {
    let running = serve(|_| ok(&[], b"")).await;
    let place = format!("https://localhost:{}", running.port)
        .parse()
        .unwrap();
    let transport = Transport::to(&server(place)).within(Duration::from_millis(500));
    assert!(transport.get("/x").await.is_err());
    assert!(running.asked().is_empty());
}
