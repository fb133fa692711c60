//! A key that changed because of a restart causes no warning.

use super::*;

#[tokio::test]
async fn key_mismatch_warns_only_without_a_newer_incarnation() {
    let peers = Arc::new(PeerDirectory::default());
    peers.register(B, 1);
    let peer = LinkPeer {
        token: B,
        incarnation: Incarnation(1),
    };
    let soon = Duration::from_millis(250);
    let explained = mismatch::has_ended(&*peers, peer, soon).await;
    assert!(!explained, "the same boot with another key");
    let looks = Arc::clone(&peers);
    let looking = tokio::spawn(async move { mismatch::has_ended(&*looks, peer, SOON).await });
    // This node's RPC endpoint shows the new registration shortly after the restarted peer answers.
    tokio::time::sleep(Duration::from_millis(20)).await;
    peers.register(B, 2);
    assert!(looking.await.unwrap());
}
