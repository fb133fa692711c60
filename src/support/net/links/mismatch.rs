//! Logs a peer whose key or hello does not match its registration.
//!
//! Either the member restarted and this node has not seen its new registration yet, or an impostor answered. The
//! warning waits until the contract has had time to show a restart.

use super::{LinkPeer, PeerResolver, is_registered};
use crate::endpoint::Endpoint;
use std::sync::Arc;
use std::time::Duration;

/// A node accepts connections once its registration is mined. Other RPC endpoints may show that block later.
const REGISTRATION_LAG_MAX: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn report(
    peers: Arc<dyn PeerResolver>,
    peer: LinkPeer,
    endpoint: Endpoint,
    why: String,
) {
    let token = peer.token;
    if has_ended(&*peers, peer, REGISTRATION_LAG_MAX).await {
        tracing::info!("node {token} has restarted or left; its previous keys are no longer valid");
    } else {
        tracing::warn!(%token, %endpoint, %why, "link refused: the peer's identity does not match, and the \
            contract shows no restart of this member");
    }
}

/// Whether the contract shows in time that this incarnation has ended.
pub(super) async fn has_ended(peers: &dyn PeerResolver, peer: LinkPeer, within: Duration) -> bool {
    let ends = async {
        while is_registered(peers, peer) {
            tokio::time::sleep(POLL_EVERY).await;
        }
    };
    tokio::time::timeout(within, ends).await.is_ok()
}
