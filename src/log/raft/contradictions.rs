//! Finds voters that have signed two histories. Nodes whose roots differ show each other the signatures that they hold.

use super::{Inner, Log};
use crate::confidence::convictions::Conviction;
use crate::fencing::Refusal;
use crate::format::audit::Audit;
use crate::util::lock;
use futures_util::future::join_all;
use std::time::Duration;
use synod_proof::{Checkpoint, Contradiction, Signature};
use synod_wire::{ChainView, SessionPublic, Token};
use tokio::time::Instant;

/// Earlier signed checkpoints that a node shows too, because a liar may stop signing.
const SHOWN_MAX: usize = 8;
/// Each voter can make this node read one past block in this time.
const READ_INTERVAL: Duration = Duration::from_secs(5);

impl Log {
    /// A proof that a node of this token has signed two histories. One that binds its present wallet comes first.
    pub fn contradiction(&self, token: Token) -> Option<Contradiction> {
        let convictions = &lock(&self.0.out.confidence).convictions;
        let earlier = || convictions.all().find(|it| it.proof.token == token);
        convictions.of(token).or_else(earlier).map(|it| it.proof)
    }

    /// Takes this node's own view of any block, which shows whose a session was.
    pub fn see_registrations(&self, view: &ChainView) {
        let convictions = &mut lock(&self.0.out.confidence).convictions;
        convictions.see(view, Instant::now());
    }

    /// Takes the newest view, after [`Self::see_registrations`]. Its wallets decide whom a proof binds.
    pub fn follow_registrations(&self, view: &ChainView) {
        lock(&self.0.out.confidence).convictions.follow(view);
    }
}

impl Inner {
    /// Accepts a proof only against a key that this node has seen on the chain.
    pub(super) fn convict(&self, proof: Contradiction) -> Result<(), Refusal> {
        self.check_proof(&proof)?;
        // One lock covers both steps, so that no view refutes the registration between them.
        let convictions = &mut lock(&self.out.confidence).convictions;
        let registration = convictions
            .registration_of(&proof)
            .ok_or_else(|| Refusal::NotDone("the proof names no known session".to_owned()))?;
        convictions.insert(Conviction {
            proof,
            registration,
        });
        self.oversight.wake.notify_one();
        Ok(())
    }

    /// The witness only says which block to read. It repeats a refused request, which succeeds after that read.
    pub(super) fn receive_testimony(
        &self,
        witness: Token,
        proof: Contradiction,
        block: u64,
    ) -> Result<(), Refusal> {
        if lock(&self.out.confidence).convictions.binds(proof.token) {
            return Ok(());
        }
        self.convict(proof).inspect_err(|_| {
            let (mut reads, now) = (lock(&self.oversight.reads), Instant::now());
            let is_due = reads
                .get(&witness)
                .is_none_or(|at| now - *at >= READ_INTERVAL);
            if is_due && self.out.fence.ask_for_block(block) {
                reads.insert(witness, now);
            }
        })
    }

    fn check_proof(&self, proof: &Contradiction) -> Result<(), Refusal> {
        if proof.statements[0].checkpoint.cluster != self.cluster {
            return Err(Refusal::NotDone(
                "the proof is of another cluster".to_owned(),
            ));
        }
        proof
            .verify()
            .map_err(|why| Refusal::Malformed(format!("the proof has {why}")))
    }

    /// This node's checkpoint, with a voter's unverified signature from an earlier round or a new request.
    async fn signature_of(&self, token: Token, size: u64) -> Option<(Checkpoint, [u8; 64])> {
        let entry = lock(&self.out.applied.checkpoints).at(size).cloned()?;
        let signature = match entry.cosignatures.iter().find(|it| it.token == token) {
            Some(held) => held.signature,
            None => self.ask(token, size, false).await.ok()?.signature.into(),
        };
        Some((entry.checkpoint(), signature))
    }

    /// Sends the other voters what has been signed at this size, and at the newest signed ones.
    pub(super) async fn show_signatures(&self, size: u64) {
        let ask = |token: Token| async move {
            let (checkpoint, signature) = self.signature_of(token, size).await?;
            Some((checkpoint, vec![Signature { token, signature }]))
        };
        let asked = join_all(self.chain_voters().into_iter().map(ask)).await;
        let mut shown: Vec<_> = asked.into_iter().flatten().collect();
        {
            let recent = lock(&self.out.applied.checkpoints);
            let signed = recent.iter().rev().filter(|it| !it.cosignatures.is_empty());
            shown.extend(
                signed
                    .take(SHOWN_MAX)
                    .map(|it| (it.checkpoint(), it.cosignatures.clone())),
            );
        }
        let show = |(checkpoint, signatures): (Checkpoint, Vec<Signature>)| async move {
            self.audit(
                self.chain_voters(),
                &Audit::Compare(Box::new(checkpoint), signatures),
            )
            .await
        };
        join_all(shown.into_iter().map(show)).await;
    }

    pub(super) async fn find_contradictions(&self, theirs: Checkpoint, signatures: &[Signature]) {
        let own = lock(&self.out.applied.checkpoints)
            .at(theirs.size)
            .map(|it| it.checkpoint());
        if own.is_none_or(|own| own == theirs) {
            return;
        }
        let check = |(token, session): (Token, SessionPublic)| async move {
            let shown = signatures.iter().find(|it| it.token == token)?.signature;
            let own = self.signature_of(token, theirs.size).await?;
            self.convict(Contradiction::new(token, session, [own, (theirs, shown)]))
                .ok()
        };
        join_all(self.out.fence.voter_keys().into_iter().map(check)).await;
    }
}
