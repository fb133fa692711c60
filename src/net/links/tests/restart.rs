//! Links and keys that changed: a restart is no alarm.

use super::*;

#[tokio::test]
async fn another_key_is_an_alarm_only_if_no_newer_boot_explains_it() {
    let book = Arc::new(PeerDirectory::default());
    book.register(B, 1);
    let peer = LinkPeer {
        token: B,
        incarnation: Incarnation(1),
    };
    let soon = Duration::from_millis(250);
    let explained = doubt::has_ended(&*book, peer, soon).await;
    assert!(!explained, "the same boot with another key");
    let looks = Arc::clone(&book);
    let looking = tokio::spawn(async move { doubt::has_ended(&*looks, peer, SOON).await });
    // our endpoint shows the new registration a moment after its node answers
    tokio::time::sleep(Duration::from_millis(20)).await;
    book.register(B, 2);
    assert!(looking.await.unwrap());
}
