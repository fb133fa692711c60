//! Evidence of this node for whoever asks: its own document, or one for his nonce.

use super::NodeBackend;
use crate::identity::attester::{Asker, Attester, ChallengeRefused};
use futures_util::future::{BoxFuture, FutureExt, ready};
use std::net::IpAddr;
use std::sync::Arc;
use synod_api::types;

impl NodeBackend {
    /// From here on there are keys to vouch for.
    pub fn attest(&self, attester: Arc<Attester>) {
        attester.count_in(Arc::clone(&self.metrics));
        // once per boot; a second call would change nothing
        let _ = self.attester.set(attester);
    }

    pub(super) fn challenge(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> BoxFuture<'static, Result<Vec<u8>, ChallengeRefused>> {
        let Some(attester) = self.attester.get().cloned() else {
            return ready(Err(ChallengeRefused::not_yet())).boxed();
        };
        let who = from.map_or(Asker::Owner, Asker::Address);
        async move { attester.challenge(who, nonce).await }.boxed()
    }

    pub(super) fn document(&self) -> Option<types::EvidenceDocument> {
        let held = self.attester.get()?.current()?;
        Some(types::EvidenceDocument {
            hash: hex::encode(held.hash.0),
            json: held.bytes.clone(),
        })
    }
}
