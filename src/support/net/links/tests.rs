//! Tests of the handshake over real sockets, and the fixtures for all link tests.

mod attested;
mod calls;
mod closed;
mod ends;
mod foreign_service;
mod limits;
mod restart;

use super::*;
use crate::tls::{TlsIdentity, spki_hash};
use rustls::pki_types::ServerName;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use synod_wire::SessionPublic;
use synod_wire::hello::{HELLO_LEN, Hello};
use synod_wire::signed::Sessions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const CLUSTER: ClusterId = ClusterId(Hash([7; 32]));
const A: Token = Token(1);
const B: Token = Token(2);
/// The hash of the tests' only document. The links do not check it; admission does.
const DOCUMENT: Hash = Hash([5; 32]);
/// A challenge whose quote never arrives.
const SLOW: [u8; 32] = [0xff; 32];
const SOON: Duration = Duration::from_secs(10);

/// What both nodes see of the contract.
#[derive(Default)]
struct PeerDirectory {
    members: Mutex<BTreeMap<Token, (Incarnation, SessionPublic)>>,
    endpoints: Mutex<BTreeMap<Token, Endpoint>>,
    log_id: Mutex<Option<Hash>>,
    unattested: Mutex<BTreeSet<Token>>,
    document: Mutex<Option<Vec<u8>>>,
}

impl PeerDirectory {
    fn register(&self, token: Token, incarnation: u64) {
        lock(&self.members).insert(token, (Incarnation(incarnation), session(token).public()));
    }
}

impl Sessions for PeerDirectory {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        lock(&self.members).get(&token).copied()
    }
}

impl PeerResolver for PeerDirectory {
    fn endpoint(&self, token: Token) -> Option<Endpoint> {
        lock(&self.endpoints).get(&token).cloned()
    }

    fn log_id(&self) -> Option<Hash> {
        *lock(&self.log_id)
    }

    fn admitted(&self, peer: LinkPeer) -> bool {
        !lock(&self.unattested).contains(&peer.token)
    }

    fn evidence(&self, _peer: LinkPeer, wanted: Wanted) -> BoxFuture<'static, Option<Vec<u8>>> {
        let document = lock(&self.document).clone();
        Box::pin(async move {
            match wanted {
                Wanted::Registered(DOCUMENT) => document,
                Wanted::Registered(_) => None,
                Wanted::Fresh(SLOW) => std::future::pending().await,
                Wanted::Fresh(nonce) => Some([&nonce[..], b" is fresh"].concat()),
            }
        })
    }
}

/// Answers with the request reversed. It never answers `never`, and delays requests that start with `slow`.
#[derive(Default)]
struct Echo {
    asked: AtomicU64,
    /// The length of each request, in the order in which they started.
    started: Mutex<Vec<usize>>,
    frames: Mutex<Vec<(LinkPeer, Vec<u8>)>>,
    refused: Mutex<Vec<LinkPeer>>,
}

impl LinkService for Echo {
    fn answer(&self, _from: LinkPeer, mut request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        lock(&self.started).push(request.len());
        Box::pin(async move {
            if request == b"never" {
                std::future::pending::<()>().await;
            }
            if request.starts_with(b"slow") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            request.reverse();
            request
        })
    }

    fn frame(&self, from: LinkPeer, bytes: Vec<u8>) {
        lock(&self.frames).push((from, bytes));
    }

    fn refused(&self, peer: LinkPeer) {
        lock(&self.refused).push(peer);
    }
}

struct Node {
    links: Links,
    echo: Arc<Echo>,
    address: SocketAddr,
}

fn session(token: Token) -> SessionKey {
    SessionKey::from_bytes(&[u8::try_from(token.0).unwrap(); 32]).unwrap()
}

fn any_port() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn start(
    peers: &Arc<PeerDirectory>,
    token: Token,
    incarnation: u64,
    tls: TlsIdentity,
    at: SocketAddr,
) -> Node {
    let listener = Links::bind(at).unwrap();
    let address = listener.0.local_addr().unwrap();
    lock(&peers.endpoints).insert(token, address.into());
    let settings = LinkSettings {
        cluster: CLUSTER,
        me: token,
        incarnation: Incarnation(incarnation),
        behind_gateway: false,
    };
    let echo = Arc::new(Echo::default());
    let (peers, service) = (Arc::clone(peers), Arc::clone(&echo));
    let links = listener
        .start(settings, Arc::new(session(token)), tls, peers, service)
        .unwrap();
    Node {
        links,
        echo,
        address,
    }
}

fn member(peers: &Arc<PeerDirectory>, token: Token) -> Node {
    peers.register(token, 1);
    start(
        peers,
        token,
        1,
        TlsIdentity::generate().unwrap(),
        any_port(),
    )
}

fn pair() -> (Arc<PeerDirectory>, Node, Node) {
    let peers = Arc::new(PeerDirectory::default());
    let (a, b) = (member(&peers, A), member(&peers, B));
    (peers, a, b)
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + SOON;
    while !holds() {
        assert!(Instant::now() < until, "not within {SOON:?}: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn refused(node: &Node, reason: &str) -> u64 {
    node.links.stats().refused.get(reason).copied().unwrap_or(0)
}

/// Opens a TLS connection without sending a hello.
async fn stranger(tls: &TlsIdentity, to: SocketAddr) -> TlsStream<TcpStream> {
    let connector = TlsConnector::from(tls.dialling(None, false).unwrap());
    let name = ServerName::try_from("anything.example").unwrap();
    connector
        .connect(name, TcpStream::connect(to).await.unwrap())
        .await
        .unwrap()
}

/// The hello that node A would send to B on this session.
fn hello(tls: &TlsIdentity, stream: &TlsStream<TcpStream>) -> Hello {
    let exporter = stream
        .get_ref()
        .1
        .export_keying_material([0; 32], b"EXPORTER-synod-hello-v1", None)
        .unwrap();
    Hello {
        cluster: CLUSTER,
        log_id: None,
        token: A,
        incarnation: Incarnation(1),
        spki: tls.spki_hash(),
        peer: B,
        exporter,
    }
}

/// A signed hello, followed by the request for a link.
fn for_a_link(reported: &Hello, signer: Token) -> Vec<u8> {
    [&reported.sign(&session(signer))[..], &[1]].concat()
}

/// Reads the response to a hello: the peer's own hello, or the reason for its refusal.
async fn reply(stream: &mut TlsStream<TcpStream>) -> Result<(), &'static str> {
    match tokio::time::timeout(SOON, stream.read_u8())
        .await
        .expect("an answer or the end")
    {
        Ok(1) => {
            let mut rest = [0; HELLO_LEN - 1];
            stream.read_exact(&mut rest).await.unwrap();
            Ok(())
        }
        Ok(0) => Err(refusal::reason(stream.read_u8().await.unwrap())),
        Ok(other) => panic!("first byte {other}"),
        Err(_) => Err("closed"),
    }
}

#[tokio::test]
async fn a_certificate_shown_without_its_key_fails_in_the_handshake() {
    let peers = Arc::new(PeerDirectory::default());
    let honest = TlsIdentity::generate().unwrap();
    let thief = TlsIdentity::impostor_of(&honest);
    assert_eq!(thief.spki_hash(), honest.spki_hash());
    let b = member(&peers, B);
    // The impostor as client. In TLS 1.3 the client finishes first, and the server's alert arrives afterwards.
    let connector = TlsConnector::from(thief.dialling(None, false).unwrap());
    let name = ServerName::try_from("anything.example").unwrap();
    let dialled = connector
        .connect(name, TcpStream::connect(b.address).await.unwrap())
        .await;
    if let Ok(mut stream) = dialled {
        assert!(stream.read_u8().await.is_err());
    }
    eventually("the acceptor counts it", || refused(&b, "tls") == 1).await;
    // The impostor as server.
    peers.register(A, 1);
    let a = start(&peers, A, 1, thief, any_port());
    let called = b.links.call(A, b"x".to_vec(), SOON).await;
    assert!(
        matches!(&called, Err(LinkError::Dial { why, .. }) if why.contains("TLS")),
        "{called:?}"
    );
    assert_eq!(refused(&b, "tls"), 2);
    assert_eq!(a.echo.asked.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn another_certificate_in_the_same_incarnation_is_refused_inside_tls_and_at_the_acceptor() {
    let (peers, a, b) = pair();
    a.links.call(B, b"learn".to_vec(), SOON).await.unwrap();
    b.links.close_all();
    let other = TlsIdentity::generate().unwrap();
    let found_hash = other.spki_hash();
    let b2 = start(&peers, B, 1, other, any_port());
    let mut last = None;
    let until = Instant::now() + SOON;
    while !matches!(last, Some(LinkError::Pin { .. })) {
        assert!(Instant::now() < until, "{last:?}");
        last = a.links.call(B, b"x".to_vec(), SOON).await.err();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let Some(LinkError::Pin { why, .. }) = last else {
        unreachable!()
    };
    assert!(why.found == found_hash && why.expected != found_hash);
    assert_eq!(b2.links.stats().accepted, 0, "it never saw a hello");
    let back = b2.links.call(A, b"x".to_vec(), SOON).await;
    assert!(
        matches!(back, Err(LinkError::RefusedThere { reason: "pin", .. })),
        "{back:?}"
    );
}

#[tokio::test]
async fn each_wrong_hello_field_is_refused_with_its_own_reason() {
    let (peers, _a, b) = pair();
    *lock(&peers.log_id) = Some(Hash([4; 32]));
    let tls = TlsIdentity::generate().unwrap();
    type Lie = fn(&mut Hello);
    let lies: [(&str, Lie); 8] = [
        ("cluster", |h| h.cluster = ClusterId(Hash([8; 32]))),
        ("log_id", |h| h.log_id = Some(Hash([5; 32]))),
        ("unknown_sender", |h| h.token = Token(9)),
        ("signature", |h| h.token = B),
        ("incarnation", |h| h.incarnation = Incarnation(0)),
        ("certificate_key", |h| h.spki = Hash([1; 32])),
        ("peer", |h| h.peer = Token(3)),
        ("tls_session", |h| h.exporter = [9; 32]),
    ];
    for (reason, lie) in lies {
        let mut stream = stranger(&tls, b.address).await;
        let mut reported = hello(&tls, &stream);
        lie(&mut reported);
        stream.write_all(&for_a_link(&reported, A)).await.unwrap();
        assert_eq!(reply(&mut stream).await, Err(reason));
        eventually(reason, || refused(&b, reason) == 1).await;
    }
    // The unaltered hello passes, so each change alone caused its refusal.
    let mut stream = stranger(&tls, b.address).await;
    let reported = hello(&tls, &stream);
    stream.write_all(&for_a_link(&reported, A)).await.unwrap();
    assert_eq!(reply(&mut stream).await, Ok(()));
}

#[tokio::test]
async fn hello_signed_by_an_unregistered_key_is_refused() {
    let (_book, _a, b) = pair();
    let tls = TlsIdentity::generate().unwrap();
    let mut stream = stranger(&tls, b.address).await;
    let reported = hello(&tls, &stream);
    stream
        .write_all(&for_a_link(&reported, Token(77)))
        .await
        .unwrap();
    assert_eq!(reply(&mut stream).await, Err("signature"));
}

#[tokio::test]
async fn hello_replayed_on_another_tls_session_is_refused() {
    let (_book, _a, b) = pair();
    let tls = TlsIdentity::generate().unwrap();
    let first = stranger(&tls, b.address).await;
    let recorded = for_a_link(&hello(&tls, &first), A);
    let mut second = stranger(&tls, b.address).await;
    second.write_all(&recorded).await.unwrap();
    assert_eq!(reply(&mut second).await, Err("tls_session"));
}

#[tokio::test]
async fn relay_between_two_members_is_refused() {
    let (peers, a, b) = pair();
    // Give A the relay's address as B's endpoint.
    let relay = TcpListener::bind(any_port()).await.unwrap();
    lock(&peers.endpoints).insert(B, relay.local_addr().unwrap().into());
    let tls = TlsIdentity::generate().unwrap();
    let real = b.address;
    let relaying = tokio::spawn(async move {
        let acceptor = TlsAcceptor::from(tls.accepting().unwrap());
        let (tcp, _) = relay.accept().await.unwrap();
        let mut from_a = acceptor.accept(tcp).await.unwrap();
        let mut reported = [0; HELLO_LEN];
        from_a.read_exact(&mut reported).await.unwrap();
        let mut to_b = stranger(&tls, real).await;
        to_b.write_all(&reported).await.unwrap();
        reply(&mut to_b).await
    });
    let called = a.links.call(B, b"x".to_vec(), SOON).await;
    assert!(matches!(called, Err(LinkError::Dial { .. })), "{called:?}");
    assert_eq!(relaying.await.unwrap(), Err("certificate_key"));
    assert_eq!(b.echo.asked.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_request_before_the_hello_is_not_read() {
    let (_book, _a, b) = pair();
    let tls = TlsIdentity::generate().unwrap();
    // A short message, one as long as a hello, and one that starts like a hello.
    let short = [header(1, 1), vec![65]].concat();
    for request in [
        short,
        [header(205, 1), vec![65; 205]].concat(),
        [vec![1], vec![255; HELLO_LEN - 1]].concat(),
    ] {
        let mut stream = stranger(&tls, b.address).await;
        stream.write_all(&request).await.unwrap();
        let reported = reply(&mut stream).await;
        assert!(
            reported == Err("not_a_hello") || reported == Err("closed"),
            "{reported:?}"
        );
    }
    eventually("each counted", || refused(&b, "not_a_hello") == 3).await;
    assert_eq!(b.echo.asked.load(Ordering::SeqCst), 0);
    assert_eq!(b.links.stats().accepted, 0);
}

/// Completes a valid handshake as A.
async fn inside(b: &Node) -> TlsStream<TcpStream> {
    let tls = TlsIdentity::generate().unwrap();
    let mut stream = stranger(&tls, b.address).await;
    let reported = hello(&tls, &stream);
    stream.write_all(&for_a_link(&reported, A)).await.unwrap();
    assert_eq!(reply(&mut stream).await, Ok(()));
    stream
}

fn header(len: usize, kind: u8) -> Vec<u8> {
    [
        &u32::try_from(len).unwrap().to_be_bytes()[..],
        &1u64.to_be_bytes(),
        &[kind],
    ]
    .concat()
}

#[tokio::test]
async fn a_member_that_breaks_the_framing_loses_the_link() {
    for (bytes, reason) in [
        (header(BODY_LEN_MAX + 1, 1), "too_long"),
        (header(u32::MAX as usize, 1), "too_long"),
        (header(0, 2), "wrong_kind"),
        (header(0, 77), "wrong_kind"),
    ] {
        let (_book, _a, b) = pair();
        let mut stream = inside(&b).await;
        stream.write_all(&bytes).await.unwrap();
        assert!(
            tokio::time::timeout(SOON, stream.read_u8())
                .await
                .expect("closed in time")
                .is_err()
        );
        eventually(reason, || {
            refused(&b, reason) == 1 && b.links.stats().open == 0
        })
        .await;
    }
}

#[tokio::test]
async fn stalled_handshakes_time_out_without_blocking_others() {
    let (_book, a, b) = pair();
    let began = Instant::now();
    let tls = TlsIdentity::generate().unwrap();
    let mut silent_tcp = TcpStream::connect(b.address).await.unwrap();
    let mut silent_tls = stranger(&tls, b.address).await;
    let mut drip = stranger(&tls, b.address).await;
    drip.write_all(&[1, 0]).await.unwrap();
    assert_eq!(a.links.call(B, b"ab".to_vec(), SOON).await.unwrap(), b"ba");
    assert!(matches!(
        tokio::time::timeout(SOON, silent_tcp.read_u8()).await,
        Ok(Err(_))
    ));
    assert!(matches!(
        tokio::time::timeout(SOON, silent_tls.read_u8()).await,
        Ok(Err(_))
    ));
    assert!(matches!(
        tokio::time::timeout(SOON, drip.read_u8()).await,
        Ok(Err(_))
    ));
    assert!(began.elapsed() < HANDSHAKE_MAX * 4);
    eventually("all three counted", || refused(&b, "slow") == 3).await;
}

#[test]
fn a_certificate_that_does_not_parse_has_no_key() {
    assert!(
        spki_hash(&rustls::pki_types::CertificateDer::from(vec![
            0x30, 0x03, 1, 2, 3
        ]))
        .is_err()
    );
}
