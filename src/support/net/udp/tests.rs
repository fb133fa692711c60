//! Datagrams over loopback.

use super::*;
use std::time::Duration;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(5);

fn address(udp: &Udp) -> SocketAddr {
    udp.sockets.as_ref().unwrap().unicast.local_addr().unwrap()
}

/// Each test has its own multicast port, so that tests do not receive each other's datagrams.
fn settings(group_port: u16) -> UdpSettings {
    UdpSettings {
        group: SocketAddrV4::new(Ipv4Addr::new(224, 1, 1, 1), group_port),
        interface: Ipv4Addr::LOCALHOST,
        unicast: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
    }
}

fn free_port() -> u16 {
    let probe = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    probe.local_addr().unwrap().port()
}

#[tokio::test]
async fn multicast_reaches_all_and_replies_reach_the_unicast_port() {
    let shared = settings(free_port());
    let (a, b) = (Udp::bind(shared).unwrap(), Udp::bind(shared).unwrap());
    let (mut at_a, mut at_b) = (a.receive(), b.receive());
    a.send_all(b"to all").await;
    let heard = timeout(SOON, at_b.recv()).await.unwrap().unwrap();
    let expected = Datagram {
        bytes: b"to all".to_vec(),
        from: address(&a),
        via: Via::Multicast,
    };
    assert_eq!(heard, expected);
    assert_eq!(
        timeout(SOON, at_a.recv()).await.unwrap().unwrap(),
        expected,
        "our own copy comes back"
    );
    b.send_to(heard.from, b"to you").await;
    let answer = timeout(SOON, at_a.recv()).await.unwrap().unwrap();
    assert_eq!(
        answer,
        Datagram {
            bytes: b"to you".to_vec(),
            from: address(&b),
            via: Via::Unicast
        }
    );
    assert_eq!(a.stats().sent, 1);
    assert_eq!(a.stats().received, 2);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn ignore_own_drops_only_own_datagrams() {
    let shared = settings(free_port());
    let (a, b) = (Udp::bind(shared).unwrap(), Udp::bind(shared).unwrap());
    a.ignore_own();
    let mut at_a = a.receive();
    for round in 1..=3 {
        a.send_all(b"mine").await;
        b.send_all(b"theirs").await;
        let heard = timeout(SOON, at_a.recv()).await.unwrap().unwrap();
        assert_eq!(heard.bytes, b"theirs");
        assert_eq!(a.stats().received, round);
    }
}

#[tokio::test]
async fn second_bind_reports_that_the_port_is_taken() {
    let mut shared = settings(free_port());
    let first = Udp::bind(shared).unwrap();
    let SocketAddr::V4(taken) = address(&first) else {
        panic!("IPv4")
    };
    shared.unicast = taken;
    let why = Udp::bind(shared).err().unwrap().to_string();
    assert!(
        why.contains(&taken.to_string()) && why.contains("--udp-port"),
        "{why}"
    );
}

#[tokio::test]
async fn oversized_datagram_is_truncated_to_one_byte_over_the_limit() {
    let a = Udp::bind(settings(free_port())).unwrap();
    let mut at_a = a.receive();
    a.send_to(address(&a), &[7; 9_000]).await;
    assert_eq!(
        timeout(SOON, at_a.recv())
            .await
            .unwrap()
            .unwrap()
            .bytes
            .len(),
        FRAME_LEN_MAX + 1
    );
}

#[tokio::test]
async fn a_full_queue_drops_and_counts_and_the_loop_goes_on() {
    let a = Udp::bind(settings(free_port())).unwrap();
    let mut at_a = a.receive();
    let me = address(&a);
    let until = tokio::time::Instant::now() + SOON;
    while a.stats().dropped == 0 {
        assert!(tokio::time::Instant::now() < until, "{:?}", a.stats());
        a.send_to(me, b"flood").await;
        tokio::task::yield_now().await;
    }
    assert_eq!(a.stats().received, QUEUE_LEN_MAX as u64);
    while at_a.try_recv().is_ok() {}
    // Datagrams still in the kernel's buffer arrive first, and may fill the queue again.
    let mut heard = Vec::new();
    while heard != b"after" {
        a.send_to(me, b"after").await;
        heard = timeout(SOON, at_a.recv()).await.unwrap().unwrap().bytes;
    }
}

#[tokio::test]
async fn failed_send_is_counted() {
    let a = Udp::bind(settings(free_port())).unwrap();
    a.send_to(address(&a), &vec![0; 70_000]).await;
    assert_eq!(a.stats().send_errors, 1);
    assert_eq!(a.stats().sent, 0);
}

/// If an error ended the receive loop, the node would send heartbeats but receive nothing.
#[tokio::test]
async fn receive_error_is_counted_and_receiving_continues() {
    let shared = settings(free_port());
    let (a, b) = (Udp::bind(shared).unwrap(), Udp::bind(shared).unwrap());
    let mut at_a = a.receive();
    let socket = &a.sockets.as_ref().unwrap().unicast;
    // A connected UDP socket gets an error when the destination port is closed.
    socket.connect(("127.0.0.1", 1)).unwrap();
    socket.send(b"anybody?").unwrap();
    let until = tokio::time::Instant::now() + SOON;
    while a.stats().receive_errors == 0 {
        assert!(tokio::time::Instant::now() < until, "{:?}", a.stats());
        tokio::task::yield_now().await;
    }
    socket.connect(address(&b)).unwrap();
    b.send_to(address(&a), b"still there?").await;
    let heard = timeout(SOON, at_a.recv()).await.unwrap().unwrap();
    assert_eq!(heard.bytes, b"still there?");
}

/// A filter that passes only `good`, and forwards its refusal counts to the test.
struct Picky(mpsc::UnboundedSender<Tally>);

impl FirstLook for Picky {
    fn look(&self, datagram: &[u8], _from: SocketAddr, _via: Via) -> Look {
        match datagram {
            b"good" => Look::HandOn(b"opened".to_vec()),
            b"own" => Look::Forget,
            _ => Look::Refuse("bad"),
        }
    }

    fn count(&self, refused: &Tally) {
        // The test may have ended.
        self.0.send(refused.clone()).ok();
    }
}

#[tokio::test]
async fn filtered_datagrams_are_counted_and_not_delivered() {
    let a = Udp::bind(settings(free_port())).unwrap();
    let (tallies, mut told) = mpsc::unbounded_channel();
    let mut at_a = a.receive_what(Arc::new(Picky(tallies)));
    let me = address(&a);
    for datagram in [&b"x"[..], b"own", b"y", b"z", b"good"] {
        a.send_to(me, datagram).await;
    }
    let heard = timeout(SOON, at_a.recv()).await.unwrap().unwrap();
    assert_eq!(heard.bytes, b"opened");
    let mut refused = 0;
    while refused < 3 {
        let tally = timeout(SOON, told.recv()).await.unwrap().unwrap();
        assert_eq!(tally.len(), 1);
        refused += tally["bad"];
    }
    assert_eq!(refused, 3);
    assert!(at_a.try_recv().is_err());
    assert_eq!(a.stats().received, 1);
}

#[tokio::test]
async fn port_is_released_when_its_reader_is_dropped() {
    let a = Udp::bind(settings(free_port())).unwrap();
    let (taken, at_a) = (address(&a), a.receive());
    drop((a, at_a));
    let until = tokio::time::Instant::now() + SOON;
    while std::net::UdpSocket::bind(taken).is_err() {
        assert!(tokio::time::Instant::now() < until, "{taken} is taken");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
