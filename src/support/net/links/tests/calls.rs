//! Requests, responses and frames, and their limits.

use super::*;

#[tokio::test]
async fn calls_work_in_both_directions() {
    let (_book, a, b) = pair();
    assert_eq!(
        a.links.call(B, b"abc".to_vec(), SOON).await.unwrap(),
        b"cba"
    );
    assert_eq!(
        b.links.call(A, b"xyz".to_vec(), SOON).await.unwrap(),
        b"zyx"
    );
    a.links.frame(B, b"frame".to_vec(), SOON).await.unwrap();
    eventually("the frame arrives", || lock(&b.echo.frames).len() == 1).await;
    let from = LinkPeer {
        token: A,
        incarnation: Incarnation(1),
    };
    assert_eq!(
        lock(&b.echo.frames).first(),
        Some(&(from, b"frame".to_vec()))
    );
    let stats = a.links.stats();
    assert_eq!((stats.open, stats.accepted, stats.dialled), (2, 1, 1));
    assert!(stats.refused.is_empty() && stats.bytes_in > 0 && stats.bytes_out > 0);
}

#[tokio::test]
async fn many_parallel_calls_share_one_link() {
    let (_book, a, b) = pair();
    let calls = (0..200u32).map(|n| {
        let links = a.links.clone();
        async move {
            let body = [
                if n % 3 == 0 {
                    b"slow".to_vec()
                } else {
                    b"fast".to_vec()
                },
                vec![n as u8; n as usize * 100],
            ]
            .concat();
            let mut expected = body.clone();
            expected.reverse();
            assert_eq!(links.call(B, body, SOON).await.unwrap(), expected);
        }
    });
    futures_util::future::join_all(calls).await;
    assert_eq!(a.links.stats().dialled, 1);
    assert_eq!(b.links.stats().accepted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_start_in_the_order_in_which_they_were_sent() {
    let (_book, a, b) = pair();
    a.links.call(B, Vec::new(), SOON).await.unwrap();
    let calls = (1..30).map(|len| a.links.call(B, vec![0; len], SOON));
    let answers = tokio::task::unconstrained(futures_util::future::join_all(calls)).await;
    assert!(answers.iter().all(Result::is_ok));
    assert_eq!(*lock(&b.echo.started), Vec::from_iter(0..30));
}

#[tokio::test]
async fn oversized_body_is_refused_locally_and_keeps_the_link() {
    let (_book, a, _b) = pair();
    let answer = a.links.call(B, vec![5; BODY_LEN_MAX], SOON).await.unwrap();
    assert_eq!(answer.len(), BODY_LEN_MAX);
    let long = a.links.call(B, vec![5; BODY_LEN_MAX + 1], SOON).await;
    assert!(matches!(long, Err(LinkError::TooLong { len }) if len == BODY_LEN_MAX + 1));
    assert_eq!(
        a.links.stats().open,
        1,
        "our own mistake does not cost the link"
    );
}

#[tokio::test]
async fn timed_out_call_keeps_the_link_open() {
    let (_book, a, _b) = pair();
    a.links.call(B, b"x".to_vec(), SOON).await.unwrap();
    let late = a
        .links
        .call(B, b"never".to_vec(), Duration::from_millis(50))
        .await;
    assert!(
        matches!(
            late,
            Err(LinkError::Deadline {
                deadline_ms: 50,
                ..
            })
        ),
        "{late:?}"
    );
    assert_eq!(a.links.call(B, b"ab".to_vec(), SOON).await.unwrap(), b"ba");
    assert_eq!(a.links.stats().dialled, 1);
}

#[tokio::test]
async fn requests_in_flight_are_bounded_on_both_sides() {
    let (_book, a, b) = pair();
    let calls: Vec<_> = (0..IN_FLIGHT_MAX)
        .map(|_| {
            let links = a.links.clone();
            tokio::spawn(async move { links.call(B, b"never".to_vec(), SOON * 4).await })
        })
        .collect();
    let served = || b.echo.asked.load(Ordering::SeqCst) == connection::ANSWERING_MAX as u64;
    eventually("as many as may be served are", served).await;
    let until = Instant::now() + SOON;
    loop {
        let next = a
            .links
            .call(B, b"x".to_vec(), Duration::from_millis(20))
            .await;
        if matches!(next, Err(LinkError::Busy { .. })) {
            break;
        }
        assert!(Instant::now() < until, "{next:?}");
    }
    assert!(served(), "the acceptor takes no more than it serves");
    calls.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn unknown_peer_busy_port_and_closed_links_return_errors() {
    let (peers, a, _b) = pair();
    assert!(matches!(
        a.links.call(Token(9), vec![], SOON).await,
        Err(LinkError::NotAMember { .. })
    ));
    peers.register(Token(9), 1);
    assert!(matches!(
        a.links.call(Token(9), vec![], SOON).await,
        Err(LinkError::NoAddress { .. })
    ));
    let taken = Links::bind(a.address).err().unwrap().to_string();
    assert!(
        taken.contains(&a.address.to_string()) && taken.contains("--link-port"),
        "{taken}"
    );
    a.links.close_all();
    assert!(matches!(
        a.links.call(B, vec![], SOON).await,
        Err(LinkError::Ended { .. })
    ));
}
