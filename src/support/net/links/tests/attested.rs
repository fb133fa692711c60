//! Links need admitted evidence. Evidence and rejection notices do not.

use super::*;

#[tokio::test]
async fn links_in_both_directions_require_admitted_evidence() {
    let (peers, a, b) = pair();
    a.links.call(B, b"abc".to_vec(), SOON).await.unwrap();
    lock(&peers.unattested).insert(A);
    eventually("B closes A's link", || b.links.stats().open == 0).await;
    eventually("A hears of it", || a.links.stats().open == 0).await;
    let why = b.links.call(A, b"x".to_vec(), SOON).await.unwrap_err();
    assert!(matches!(why, LinkError::NotAdmitted { token: A }), "{why}");
    let before = lock(&b.echo.frames).len() as u64 + b.echo.asked.load(Ordering::SeqCst);
    // A still admits B, so it dials and learns why it is refused.
    let why = a.links.call(B, b"y".to_vec(), SOON).await.unwrap_err();
    assert!(why.to_string().contains("unattested"), "{why}");
    assert!(refused(&b, "unattested") > 0);
    let after = lock(&b.echo.frames).len() as u64 + b.echo.asked.load(Ordering::SeqCst);
    assert_eq!(before, after, "nothing of A passed");

    lock(&peers.unattested).clear();
    let until = Instant::now() + SOON;
    while a.links.call(B, b"abc".to_vec(), SOON).await.is_err() {
        assert!(
            Instant::now() < until,
            "an admitted member gets its link back"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn evidence_is_fetched_without_admission_and_opens_no_link() {
    let (peers, a, b) = pair();
    lock(&peers.unattested).extend([A, B]);
    let none = a
        .links
        .evidence(B, Wanted::Registered(DOCUMENT))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(
        matches!(none, LinkError::NoEvidence { token: B, .. }),
        "{none}"
    );

    let reported = vec![7; synod_attest::document::DOCUMENT_MAX];
    *lock(&peers.document) = Some(reported.clone());
    let fetched = a
        .links
        .evidence(B, Wanted::Registered(DOCUMENT))
        .await
        .unwrap();
    assert_eq!(fetched.document, reported);
    let fresh = a.links.evidence(B, Wanted::Fresh([9; 32])).await.unwrap();
    assert_eq!(fresh.document, [&[9; 32][..], b" is fresh"].concat());
    assert_eq!(b.links.stats().open + a.links.stats().open, 0);
    assert_eq!(b.echo.asked.load(Ordering::SeqCst), 0);

    *lock(&peers.document) = Some([&reported[..], &[7]].concat());
    let long = a
        .links
        .evidence(B, Wanted::Registered(DOCUMENT))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(long.to_string().contains("262145 bytes"), "{long}");
    lock(&peers.members).remove(&A);
    let stranger = a
        .links
        .evidence(B, Wanted::Registered(DOCUMENT))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(
        stranger.to_string().contains("unknown_sender"),
        "{stranger}"
    );
}

#[tokio::test]
async fn a_rejected_node_keeps_the_notice_until_it_is_admitted_or_the_sender_restarts() {
    let (peers, a, b) = pair();
    lock(&peers.unattested).extend([A, B]);
    let notice = Notice::new("compose hash", "aa", "bb");
    a.links.notify_rejected(B, &notice).await.unwrap();
    assert_eq!(b.links.rejected_by(), [(A, notice.clone())]);
    assert_eq!(a.links.stats().open + b.links.stats().open, 0);

    lock(&peers.unattested).clear();
    a.links.call(B, b"abc".to_vec(), SOON).await.unwrap();
    assert_eq!(b.links.rejected_by(), []);

    a.links.notify_rejected(B, &notice).await.unwrap();
    peers.register(A, 99);
    b.links.0.prune();
    assert_eq!(b.links.rejected_by(), []);
}
