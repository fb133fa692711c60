//! Detecting a crashed peer by its closed port.

use super::*;

#[tokio::test]
async fn a_member_that_lost_its_link_is_told_of_if_nobody_listens_at_its_port_any_more() {
    let (_book, a, b) = pair();
    a.links.call(B, b"abc".to_vec(), SOON).await.unwrap();
    b.links.call(A, b"abc".to_vec(), SOON).await.unwrap();
    // one link ends, and A lives
    b.links.0.connections().first().unwrap().close("a test");
    eventually("it is gone", || b.links.stats().open == 1).await;
    b.links.call(A, b"abc".to_vec(), SOON).await.unwrap();
    assert!(lock(&b.echo.refused).is_empty());
    a.links.close_all();
    eventually("B knows", || {
        lock(&b.echo.refused).iter().any(|peer| peer.token == A)
    })
    .await;
    assert!(
        lock(&a.echo.refused).is_empty(),
        "whoever ends its links itself asks nobody"
    );
}
