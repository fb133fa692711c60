//! Sends and serves [`Audit`] requests. They hold in every term, so only the sender's incarnation is fenced.

use super::error::refuse_stopped;
use super::{Inner, Log};
use crate::fencing::{Peer, Refusal};
use crate::format::audit::{Audit, Finding};
use crate::format::rpc::{Response, Rpc};
use crate::util::lock;
use futures_util::future::join_all;
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

impl Log {
    pub(super) async fn serve_audit(&self, peer: Peer, audit: Audit) -> Result<Finding, Refusal> {
        let (log, out) = (&self.0, &self.0.out);
        let known = out
            .fence
            .read(|it| it.incarnations.get(&peer.token).copied());
        if known != Some(peer.incarnation) {
            return Err(Refusal::StaleIncarnation { peer, known });
        }
        match audit {
            Audit::Checkpoint(size) => return self.serve_checkpoint(size).await,
            Audit::Fetch(fetch) => return self.serve_fetch(fetch).await.map(Finding::Fetched),
            Audit::Base => return log.give_base().await,
            Audit::Inclusion { index, size } => return self.give_inclusion(index, size).await,
            Audit::Health => {
                let starting = || Refusal::NotDone("this node is starting".to_owned());
                return self.health().map(Finding::Health).ok_or_else(starting);
            }
            Audit::Entry(index) => {
                return out
                    .store
                    .id_at(index)
                    .await
                    .map(Finding::Entry)
                    .map_err(refuse_stopped);
            }
            _ if !out.fence.voter_keys().contains_key(&peer.token) => {
                return Err(Refusal::NotDone("the sender is not a voter".to_owned()));
            }
            Audit::Compare(checkpoint, signatures) => {
                log.find_contradictions(*checkpoint, &signatures).await
            }
            Audit::Accuse(proof) => log.convict(*proof)?,
            Audit::Testify(proof, block) => log.receive_testimony(peer.token, *proof, block)?,
            Audit::Complain(term, leader) => {
                lock(&out.confidence).complain(peer.token, (term, leader), Instant::now())
            }
            Audit::CountColdStart(entry) => self.count_cold_start(entry).await?,
        }
        Ok(Finding::Done)
    }
}

impl Inner {
    /// Asks these members, except this node, and returns the answers that arrive in time.
    pub(super) async fn audit(
        &self,
        mut members: Vec<Token>,
        audit: &Audit,
    ) -> Vec<(Token, Finding)> {
        members.retain(|it| *it != self.token);
        let term = self.out.fence.read(|state| (state.term, state.block));
        let ask = |to: Token| async move {
            let (rpc, deadline) = (Rpc::Audit(audit.clone()), self.out.peers.timeout(to.0));
            match self.out.call(to, term, None, rpc, deadline).await {
                Ok(Response::Audit(finding)) => Some((to, finding)),
                Ok(_) | Err(_) => None,
            }
        };
        let answers = join_all(members.into_iter().map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    /// `None` if the member refuses or does not respond, and `Some(None)` if its release does not know the request.
    pub(super) async fn audit_one(
        &self,
        to: Token,
        audit: Audit,
        deadline: Duration,
    ) -> Option<Option<Finding>> {
        super::repair::call(&*self.out.transport, to, audit, deadline).await
    }

    /// The voters in this node's own view of the chain.
    pub(super) fn chain_voters(&self) -> Vec<Token> {
        self.out.fence.voter_keys().into_keys().collect()
    }
}
