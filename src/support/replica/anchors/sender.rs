//! Collects a checkpoint, and sends it to the anchor contract.

use crate::host::Contracts;
use std::sync::Arc;
use std::time::Duration;
use synod_log::Log;
use synod_proof::{Checkpoint, Signature, SignedCheckpoint};
use synod_wire::ChainView;
use tokio::time::Instant;

/// A checkpoint with exactly the signatures that the contract needs.
pub(super) type Signed = (Checkpoint, Vec<Signature>);

#[derive(Clone)]
pub(super) struct Sender {
    pub log: Log,
    pub contracts: Arc<dyn Contracts>,
}

impl Sender {
    pub(super) async fn sign(
        &self,
        view: &ChainView,
        min_size: u64,
        timeout: Duration,
    ) -> Result<Signed, String> {
        let began = Instant::now();
        let signed = self.log.checkpoint(min_size, timeout).await;
        let why = match majority(&*signed.map_err(|why| why.to_string())?, view) {
            Ok(signed) => return Ok(signed),
            Err(why) => why,
        };
        // The log reuses that checkpoint, which has only the first majority. A note waits for the other voters too.
        let left = timeout.saturating_sub(began.elapsed());
        match self.log.checkpoint_note(left).await {
            Ok(note) if note.signed.checkpoint.size >= min_size => majority(&note.signed, view),
            Ok(_) | Err(_) => Err(why),
        }
    }

    /// Returns when the anchor is mined.
    pub(super) async fn send(&self, (checkpoint, signatures): Signed) -> Result<(), String> {
        let mined = self.contracts.anchor(&checkpoint, &signatures).await;
        mined.map_err(|why| why.to_string())
    }
}

/// The log's voters lag behind the contract's, which rejects an anchor for one outdated signature.
fn majority(signed: &SignedCheckpoint, view: &ChainView) -> Result<Signed, String> {
    let counts = |signature: &&Signature| {
        let voter = signed
            .voters
            .iter()
            .find(|voter| voter.token == signature.token);
        voter
            .zip(view.member(signature.token))
            .is_some_and(|(voter, member)| {
                member.seated
                    && member.session == voter.session
                    && member.expires_at > view.block.time
            })
    };
    let needed = usize::try_from(view.majority()).unwrap_or(usize::MAX);
    let signatures = Vec::from_iter(
        signed
            .signatures
            .iter()
            .filter(counts)
            .take(needed)
            .copied(),
    );
    match signatures.len() {
        found if found < needed => Err(format!(
            "{found} of the contract's voters signed the checkpoint, and {needed} are needed"
        )),
        _ => Ok((signed.checkpoint, signatures)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;
    use synod_proof::Voter;
    use synod_wire::{ClusterId, Hash, SessionKey, Term, Token};

    #[test]
    fn only_a_majority_of_current_sessions_is_sent() {
        let tokens = [1, 2, 3].map(Token);
        let mut view = sample::view();
        let voters = view.members.iter().map(|m| Voter {
            token: m.token,
            incarnation: m.incarnation,
            session: m.session,
        });
        let signed = SignedCheckpoint {
            checkpoint: Checkpoint {
                cluster: ClusterId(Hash::ZERO),
                log_id: Hash::ZERO,
                size: 1,
                root: Hash::ZERO,
                voters_hash: Hash::ZERO,
                cold_starts: 0,
                recoveries: 0,
                recovery_term: Term(0),
                time_ms: 0,
            },
            voters: voters.collect(),
            signatures: tokens
                .map(|token| Signature {
                    token,
                    signature: [0; 64],
                })
                .into(),
        };
        let signers = |view: &ChainView| {
            let (_, signatures) = majority(&signed, view).ok()?;
            Some(Vec::from_iter(signatures.iter().map(|it| it.token.0)))
        };
        assert_eq!(signers(&view), Some(vec![1, 2]));
        view.members[0].session = SessionKey::from_bytes(&[99; 32]).unwrap().public();
        assert_eq!(signers(&view), Some(vec![2, 3]));
        view.members[1].expires_at = view.block.time;
        assert_eq!(signers(&view), None);
    }
}
