//! Links that end: restarts, crashes, silence and replacement.

use super::*;

#[tokio::test]
async fn the_third_incoming_link_of_a_member_ends_its_first() {
    let (_book, _a, b) = pair();
    let tls = TlsIdentity::generate().unwrap();
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = stranger(&tls, b.address).await;
        let reported = hello(&tls, &stream);
        stream.write_all(&for_a_link(&reported, A)).await.unwrap();
        assert_eq!(reply(&mut stream).await, Ok(()));
        streams.push(stream);
    }
    assert!(matches!(
        tokio::time::timeout(SOON, streams[0].read_u8()).await,
        Ok(Err(_))
    ));
    eventually("two stay", || b.links.stats().open == 2).await;
}

#[tokio::test]
async fn an_ended_incarnation_loses_its_links_on_both_sides() {
    let (peers, a, b) = pair();
    a.links.call(B, b"x".to_vec(), SOON).await.unwrap();
    b.links.call(A, b"x".to_vec(), SOON).await.unwrap();
    peers.register(B, 2);
    eventually("no link is left", || {
        a.links.stats().open == 0 && b.links.stats().open == 0
    })
    .await;
    // The old process is still running, and must not pass for the new incarnation.
    let called = a.links.call(B, b"x".to_vec(), SOON).await;
    let field =
        |e: &LinkError| matches!(e, LinkError::RefusedThere { .. } | LinkError::Hello { .. });
    assert!(called.as_ref().is_err_and(field), "{called:?}");
    let back = b.links.call(A, b"x".to_vec(), SOON).await;
    assert!(
        matches!(
            back,
            Err(LinkError::RefusedThere {
                reason: "incarnation",
                ..
            })
        ),
        "{back:?}"
    );
    // The new incarnation is accepted.
    b.links.close_all();
    let b2 = start(&peers, B, 2, TlsIdentity::generate().unwrap(), any_port());
    assert_eq!(b2.links.call(A, b"ab".to_vec(), SOON).await.unwrap(), b"ba");
    assert_eq!(a.links.call(B, b"ab".to_vec(), SOON).await.unwrap(), b"ba");
}

#[tokio::test]
async fn calls_to_a_dead_peer_fail_at_once_and_succeed_after_its_return() {
    let (peers, a, b) = pair();
    a.links.call(B, b"x".to_vec(), SOON).await.unwrap();
    let links = a.links.clone();
    let waiting = tokio::spawn(async move { links.call(B, b"never".to_vec(), SOON * 4).await });
    eventually("the request is there", || {
        b.echo.asked.load(Ordering::SeqCst) == 2
    })
    .await;
    let (died, address) = (Instant::now(), b.address);
    b.links.close_all();
    drop(b);
    assert!(matches!(
        waiting.await.unwrap(),
        Err(LinkError::Ended { .. })
    ));
    assert!(a.links.call(B, b"x".to_vec(), SOON).await.is_err());
    assert!(a.links.call(B, b"x".to_vec(), SOON).await.is_err());
    // No call waited for a handshake to time out.
    assert!(died.elapsed() < HANDSHAKE_MAX * 2, "{:?}", died.elapsed());
    peers.register(B, 2);
    let _b2 = start(&peers, B, 2, TlsIdentity::generate().unwrap(), address);
    let until = Instant::now() + SOON;
    while a.links.call(B, b"x".to_vec(), SOON).await.is_err() {
        assert!(Instant::now() < until);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn silent_peer_with_pending_requests_is_redialled() {
    let (_book, a, _b) = pair();
    let until = Instant::now() + SOON;
    while a.links.stats().dialled < 2 {
        assert!(Instant::now() < until, "{:?}", a.links.stats());
        let hung = a
            .links
            .call(B, b"never".to_vec(), Duration::from_millis(50));
        assert!(hung.await.is_err());
    }
    assert_eq!(a.links.call(B, b"ab".to_vec(), SOON).await.unwrap(), b"ba");
}

/// Checks only the socket option. The kernel closes the connection when its data stays unacknowledged.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn link_sockets_set_the_tcp_user_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tcp = TcpStream::connect(address).await.unwrap();
    socket::configure(&tcp).unwrap();
    let limit = socket2::SockRef::from(&tcp).tcp_user_timeout().unwrap();
    assert_eq!(limit, Some(socket::UNACKNOWLEDGED_MAX));
}
