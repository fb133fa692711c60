//! Detecting a crashed peer by its closed port.

use super::*;

#[tokio::test]
async fn lost_peer_is_reported_only_if_its_port_is_closed() {
    let (_book, a, b) = pair();
    a.links.call(B, b"abc".to_vec(), SOON).await.unwrap();
    b.links.call(A, b"abc".to_vec(), SOON).await.unwrap();
    // One link ends while A is alive.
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
