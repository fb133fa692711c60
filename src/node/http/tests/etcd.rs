//! Access to the etcd API. The API has no log here, so a call that passes the guard ends as `Unavailable`.

use super::http2::{Sender, connect, send};
use super::*;
use crate::http::server::etcd::ANONYMOUS_BODY_LEN_MAX;
use synod_etcd::{Etcd, Member, Node, Settings};
use synod_wire::ClusterId;

const PASSWORD: &str = "0123456789abcdef0123456789abcdef";
const INVALID_ARGUMENT: u64 = 3;
const PERMISSION_DENIED: u64 = 7;
const RESOURCE_EXHAUSTED: u64 = 8;
const ADMITTED: u64 = 14;
const UNAUTHENTICATED: u64 = 16;

pub(super) struct Starting;

impl Node for Starting {
    fn is_readable(&self) -> bool {
        false
    }

    fn leader(&self) -> Option<Token> {
        None
    }

    fn members(&self, _: Option<&str>) -> Vec<Member> {
        Vec::new()
    }
}

async fn start(access: Access) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let settings = Settings::new(ClusterId::of(DOMAIN.chain_id, DOMAIN.contract), Token(1));
    let etcd = Some(Etcd::new(settings, Arc::new(Starting)));
    let (backend, never) = (Memory::new(), std::future::pending());
    tokio::spawn(serve_node(
        listener,
        None,
        backend,
        Vec::new(),
        etcd,
        access,
        never,
    ));
    address
}

/// The body of the gateway's response.
async fn post(address: SocketAddr, path: &str, header: &str, body: Value) -> Value {
    let request = String::from_utf8(posting(path, &body.to_string())).unwrap();
    let request = request.replacen("\r\n", &format!("\r\n{header}\r\n"), 1);
    raw(address, request.as_bytes()).await.json()
}

async fn range(address: SocketAddr, header: &str) -> Value {
    post(address, "/v3/kv/range", header, json!({ "key": "YQ==" })).await
}

async fn login(address: SocketAddr, password: &str) -> Value {
    let body = json!({ "name": "root", "password": password });
    post(address, "/v3/auth/authenticate", "Accept: */*", body).await
}

/// The status of a gRPC `Range` for the key `a`.
async fn grpc_range(sender: &mut Sender, host: &str, header: (&str, &str)) -> u64 {
    let line = format!("POST http://{host}/etcdserverpb.KV/Range");
    // With `hasleader`, an admitted call fails at once instead of waiting for the log.
    let headers = [
        ("content-type", "application/grpc"),
        ("hasleader", "true"),
        header,
    ];
    let response = send(sender, &line, &headers, vec![0, 0, 0, 0, 3, 10, 1, b'a']).await;
    let status = response.headers()["grpc-status"].to_str().unwrap();
    status.parse().unwrap()
}

#[tokio::test]
async fn an_open_api_needs_no_login_but_refuses_other_sites() {
    let address = start(open_here(&[])).await;
    assert_eq!(range(address, "Accept: */*").await["code"], ADMITTED);
    let foreign = range(address, "Origin: http://evil.example").await;
    assert_eq!(foreign["code"], PERMISSION_DENIED);
    let mut sender = connect(address).await;
    for (host, expected) in [("localhost", ADMITTED), ("evil.example", PERMISSION_DENIED)] {
        let found = grpc_range(&mut sender, host, ("te", "trailers")).await;
        assert_eq!(found, expected, "{host}");
    }
}

#[tokio::test]
async fn without_an_api_token_a_production_node_admits_nobody() {
    let access = Access {
        open: false,
        ..open_here(&[])
    };
    let address = start(access).await;
    assert_eq!(
        range(address, "Accept: */*").await["code"],
        PERMISSION_DENIED
    );
    assert_eq!(login(address, "").await["token"], Value::Null);
}

#[tokio::test]
async fn a_session_from_one_node_opens_the_etcd_api_of_another_and_nothing_else() {
    let (one, two) = (
        start(with_token(PASSWORD)).await,
        start(with_token(PASSWORD)).await,
    );
    // Without its log, a node cannot tell whether this is a user's password.
    assert_eq!(login(one, "wrong").await["code"], ADMITTED);
    let session = login(one, PASSWORD).await;
    let session = session["token"].as_str().expect("a token");
    for (header, expected) in [
        ("Accept: */*".to_owned(), INVALID_ARGUMENT),
        ("Authorization: wrong".to_owned(), UNAUTHENTICATED),
        (format!("Authorization: {session}"), ADMITTED),
        (format!("Authorization: Bearer {PASSWORD}"), ADMITTED),
    ] {
        assert_eq!(range(two, &header).await["code"], expected, "{header}");
    }
    let mut sender = connect(two).await;
    for (header, expected) in [
        (("token", session), ADMITTED),
        (("te", "trailers"), INVALID_ARGUMENT),
        (("token", "wrong"), UNAUTHENTICATED),
    ] {
        let found = grpc_range(&mut sender, "node", header).await;
        assert_eq!(found, expected, "{header:?}");
    }
    let bearer = format!("Authorization: Bearer {session}");
    assert_eq!(post(two, "/leave", &bearer, json!({})).await["status"], 401);
}

#[tokio::test]
async fn failures_are_rate_limited_without_locking_valid_clients_out() {
    let access = Access {
        rate: 2,
        ..with_token(PASSWORD)
    };
    let address = start(access).await;
    // A starting node lets a login be retried, and counts it. One request a second alone would stay within the limit.
    let guess = async {
        loop {
            for _ in 0..20 {
                assert_eq!(login(address, "wrong").await["code"], ADMITTED);
            }
            if range(address, "Token: x").await["code"] == RESOURCE_EXHAUSTED {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(SOON, guess).await.expect("a limit");
    assert!(login(address, PASSWORD).await["token"].is_string());
    let mut sender = connect(address).await;
    for _ in 0..100 {
        let found = grpc_range(&mut sender, "node", ("token", PASSWORD)).await;
        assert_eq!(found, ADMITTED);
    }
    let guess = async { while range(address, "Token: x").await["code"] != RESOURCE_EXHAUSTED {} };
    tokio::time::timeout(SOON, guess).await.expect("a limit");
}

#[tokio::test]
async fn no_large_body_is_read_without_a_credential() {
    let address = start(with_token(PASSWORD)).await;
    let name = "x".repeat(ANONYMOUS_BODY_LEN_MAX);
    let body = json!({ "name": name, "password": PASSWORD });
    let large = post(address, "/v3/auth/authenticate", "Accept: */*", body).await;
    assert!(
        large["token"].is_null() && large["code"].is_u64(),
        "{large}"
    );
    let unsent = "POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Length: 1000000\r\n\r\n";
    let refusal = raw(address, unsent.as_bytes()).await.json();
    assert_eq!(refusal["error"], "etcdserver: user name is empty");
}

#[tokio::test]
async fn clients_with_a_credential_get_past_the_connection_limit() {
    let address = start(with_token(PASSWORD)).await;
    let mut open = Vec::new();
    for _ in 0..150 {
        open.push(TcpStream::connect(address).await.unwrap());
    }
    let mut senders = Vec::new();
    for _ in 0..70 {
        let mut sender = connect(address).await;
        let found = grpc_range(&mut sender, "node", ("token", PASSWORD)).await;
        assert_eq!(found, ADMITTED);
        senders.push(sender);
    }
    let bearer = format!("Authorization: Bearer {PASSWORD}");
    assert_eq!(range(address, &bearer).await["code"], ADMITTED);
}

#[tokio::test]
async fn an_idle_connection_stays_open_once_it_has_shown_a_credential() {
    let address = start(with_token(PASSWORD)).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET /version HTTP/1.1\r\nHost: node\r\nAuthorization: {PASSWORD}\r\n");
    let first = format!("{request}\r\n");
    stream.write_all(first.as_bytes()).await.unwrap();
    while stream.read_u8().await.unwrap() != b'}' {}
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(120)).await;
    tokio::time::resume();
    let second = format!("{request}Connection: close\r\n\r\n");
    assert_eq!(speak(stream, second.as_bytes()).await.status, 200);
}

#[tokio::test]
async fn open_streams_and_waiting_writes_do_not_block_their_connection() {
    use futures_util::{StreamExt as _, stream};
    let mut sender = connect(start(open_here(&[])).await).await;
    let (mut open, (sent, mut all_sent)) = (Vec::new(), tokio::sync::mpsc::channel::<()>(1));
    // Each announces 1 MiB and never completes it, so most of them wait for memory with their bytes unread.
    for _ in 0..1_100 {
        let (parts, sent) = (
            [[0, 0, 16, 0, 0].repeat(1_000), vec![0; 5_000]],
            sent.clone(),
        );
        let end = stream::once(async move {
            drop(sent);
            std::future::pending().await
        });
        let body =
            axum::body::Body::from_stream(stream::iter(parts).chain(end).map(std::io::Result::Ok));
        let request = axum::http::Request::post("http://localhost/etcdserverpb.KV/Put")
            .header("content-type", "application/grpc");
        open.push(sender.send_request(request.body(body).unwrap()));
    }
    drop(sent);
    tokio::time::timeout(SOON, all_sent.recv()).await.unwrap();
    assert_eq!(
        grpc_range(&mut sender, "localhost", ("x", "y")).await,
        ADMITTED
    );
}
