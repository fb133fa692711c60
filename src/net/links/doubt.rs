//! Another key than the known one, or a hello that does not verify: the member has restarted and our endpoint has not shown its
//! new registration yet, or somebody else answers in its place. Only time tells which, so nobody is alarmed before.

use super::{LinkPeer, PeerResolver};
use crate::endpoint::Endpoint;
use std::sync::Arc;
use std::time::Duration;

/// A node answers when its registration is mined; until every endpoint shows that block takes a moment.
const NEWS_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Upon a refusal by this side: what it was, when that is known.
pub(super) async fn tell(
    book: Arc<dyn PeerResolver>,
    peer: LinkPeer,
    endpoint: Endpoint,
    why: String,
) {
    let token = peer.token;
    if has_ended(&*book, peer, NEWS_WITHIN).await {
        tracing::info!("node {token} has restarted or left; its previous keys are no longer valid");
    } else {
        tracing::warn!(%token, %endpoint, %why, "link refused: the peer's identity does not match, and the \
            contract shows no restart of this member");
    }
}

/// Whether the contract shows within this time that this boot of the member is over.
pub(super) async fn has_ended(book: &dyn PeerResolver, peer: LinkPeer, within: Duration) -> bool {
    let runs = || {
        let known = book.session(peer.token);
        known.is_some_and(|(incarnation, _)| incarnation == peer.incarnation)
    };
    let ends = async {
        while runs() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(within, ends).await.is_ok()
}
