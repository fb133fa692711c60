//! Limits on concurrent handshakes and evidence transfers.

use super::*;
use tokio::net::TcpSocket;

/// As if from another machine: all of 127.0.0.0/8 is loopback.
async fn from(host: u8, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    let own: SocketAddr = format!("127.0.0.{host}:0").parse().unwrap();
    socket.bind(own).unwrap();
    socket.connect(to).await.unwrap()
}

/// Completes the handshake as A over this connection. `wants` is the encoded purpose.
async fn greet(tls: &TlsIdentity, tcp: TcpStream, wants: &[u8]) -> TlsStream<TcpStream> {
    let connector = TlsConnector::from(tls.dialling(None, false).unwrap());
    let name = ServerName::try_from("anything.example").unwrap();
    let mut stream = connector.connect(name, tcp).await.unwrap();
    let reported = hello(tls, &stream).sign(&session(A));
    stream
        .write_all(&[&reported[..], wants].concat())
        .await
        .unwrap();
    assert_eq!(reply(&mut stream).await, Ok(()));
    stream
}

#[tokio::test]
async fn excess_handshakes_evict_pending_ones() {
    let (_book, _a, b) = pair();
    let mut crowd = Vec::new();
    for n in 0..HANDSHAKES_MAX + 5 {
        let host = if n % 2 == 0 { 1 } else { 2 };
        crowd.push(from(host, b.address).await);
    }
    eventually("five too many", || refused(&b, "busy") == 5).await;
}

/// Behind a gateway or on loopback, all peers share one address.
#[tokio::test]
async fn stalled_handshakes_do_not_block_a_link_from_the_same_address() {
    let (_book, _a, b) = pair();
    let mut stalled = Vec::new();
    for _ in 0..HANDSHAKES_PER_SHARED_ADDRESS {
        stalled.push(from(1, b.address).await);
    }
    let tls = TlsIdentity::generate().unwrap();
    let newest = from(1, b.address).await;
    let greeted = tokio::time::timeout(SOON, greet(&tls, newest, &[1]));
    let _link = greeted.await.expect("the newest has a place");
    eventually("one made room", || refused(&b, "busy") == 1).await;
    let oldest = tokio::time::timeout(SOON, stalled[0].read_u8()).await;
    assert!(matches!(oldest, Ok(Err(_))), "the oldest did: {oldest:?}");
}

#[tokio::test]
async fn one_address_cannot_take_all_handshake_slots() {
    let (_book, _a, b) = pair();
    let mut crowd = Vec::new();
    for _ in 0..HANDSHAKES_MAX {
        crowd.push(from(1, b.address).await);
    }
    let too_many = (HANDSHAKES_MAX - HANDSHAKES_PER_SHARED_ADDRESS) as u64;
    eventually("its share", || refused(&b, "busy") == too_many).await;
    let tls = TlsIdentity::generate().unwrap();
    let other = from(2, b.address).await;
    let greeted = tokio::time::timeout(SOON, greet(&tls, other, &[1]));
    greeted.await.expect("the other address has a place");
}

#[tokio::test]
async fn one_member_cannot_take_all_evidence_slots() {
    let (peers, _a, b) = pair();
    let other = Token(3);
    let c = member(&peers, other);
    let tls = TlsIdentity::generate().unwrap();
    let wants = [&[3][..], &SLOW].concat();
    let mut greedy = Vec::new();
    for _ in 0..EVIDENCE_AT_ONCE + 2 {
        let tcp = TcpStream::connect(b.address).await.unwrap();
        greedy.push(greet(&tls, tcp, &wants).await);
    }
    let too_many = (EVIDENCE_AT_ONCE + 2 - EVIDENCE_PER_MEMBER) as u64;
    eventually("its share", || refused(&b, "busy") == too_many).await;
    let answered = c.links.evidence(B, Wanted::Fresh([1; 32])).await.unwrap();
    assert_eq!(answered.document, [&[1; 32][..], b" is fresh"].concat());
}

#[tokio::test]
async fn busy_evidence_server_is_not_reported_as_a_handshake_failure() {
    let (_book, a, b) = pair();
    let mut slow = tokio::task::JoinSet::new();
    for _ in 0..EVIDENCE_PER_MEMBER {
        let links = a.links.clone();
        slow.spawn(async move { links.evidence(B, Wanted::Fresh(SLOW)).await.map(|_| ()) });
    }
    eventually("both are asked", || {
        b.links.0.evidence_transfers.count(A) == EVIDENCE_PER_MEMBER
    })
    .await;
    let why = a.links.evidence(B, Wanted::Fresh([1; 32])).await;
    let why = why.map(|_| ()).unwrap_err().to_string();
    assert!(why.contains("evidence document is incomplete"), "{why}");
    assert!(!why.contains("during the handshake"), "{why}");
}

#[tokio::test]
async fn evidence_fetch_fails_fast_for_a_silent_peer_but_waits_for_a_slow_quote() {
    let (peers, a, b) = pair();
    let silent = TcpListener::bind(any_port()).await.unwrap();
    lock(&peers.endpoints).insert(B, silent.local_addr().unwrap().into());
    let begun = Instant::now();
    let why = a.links.evidence(B, Wanted::Registered(DOCUMENT)).await;
    let why = why.map(|_| ()).unwrap_err();
    assert!(why.to_string().contains("handshake"), "{why}");
    let took = begun.elapsed();
    assert!(took < HANDSHAKE_MAX * 4, "took {took:?}");

    lock(&peers.endpoints).insert(B, b.address.into());
    let patient = a.links.evidence(B, Wanted::Fresh(SLOW));
    let waited = tokio::time::timeout(HANDSHAKE_MAX * 3 / 2, patient).await;
    assert!(waited.is_err(), "still waiting for its document");
}
