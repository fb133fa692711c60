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

/// TLS and A's hello to B over this connection, and that this is wanted.
async fn greet(tls: &TlsIdentity, tcp: TcpStream, wants: &[u8]) -> TlsStream<TcpStream> {
    let connector = TlsConnector::from(tls.dialling(None, false).unwrap());
    let name = ServerName::try_from("anything.example").unwrap();
    let mut stream = connector.connect(name, tcp).await.unwrap();
    let said = hello(tls, &stream).seal(&session(A));
    stream
        .write_all(&[&said[..], wants].concat())
        .await
        .unwrap();
    assert_eq!(reply(&mut stream).await, Ok(()));
    stream
}

#[tokio::test]
async fn more_strangers_than_places_cost_the_oldest_theirs_at_once() {
    let (_book, _a, b) = pair();
    let mut crowd = Vec::new();
    for n in 0..HANDSHAKES_MAX + 5 {
        let host = if n % 2 == 0 { 1 } else { 2 };
        crowd.push(from(host, b.address).await);
    }
    eventually("five too many", || refused(&b, "busy") == 5).await;
}

/// Through a gateway, or from this machine, everybody has one address.
#[tokio::test]
async fn whoever_stalls_keeps_no_new_link_out_that_comes_from_the_same_address() {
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
async fn one_address_does_not_take_the_places_of_all() {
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
async fn one_member_does_not_take_all_places_for_evidence() {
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
async fn who_finds_no_place_for_evidence_is_not_told_of_a_missing_hello() {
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
async fn evidence_of_who_cannot_be_reached_is_given_up_soon_and_a_slow_quote_is_not() {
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
