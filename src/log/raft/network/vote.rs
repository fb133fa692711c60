//! Asks one peer for its vote or pre-vote.

use super::{CallError, Connection};
use crate::format::rpc::{Response, Rpc, VoteRequest, VoteResponse};
use crate::raft::extra_vote::Phase;
use crate::util::lock;

impl Connection {
    /// An error gives the reason why there is no response that may count.
    pub(super) async fn ask_vote(
        &self,
        phase: Phase,
        request: VoteRequest,
    ) -> Result<VoteResponse, String> {
        let (out, to) = (&self.out, self.to);
        if !out.asked() {
            return Err("this election was not requested".to_owned());
        }
        let claimed = || lock(&out.leadership).ok_or("this node is no longer the elected leader");
        let (terms, timeout) = ((claimed()?.0, request.vote.term), out.peers.timeout(to.0));
        out.votes.take_part(phase, terms.0)?;
        // Pre-votes are repeated at short intervals, so one need not wait long for the others.
        let (rpc, hold) = match phase {
            Phase::PreVote => (Rpc::PreVote(request), out.heartbeat),
            Phase::Vote => (Rpc::Vote(request), timeout),
        };
        let response = out.send(to, rpc, timeout).await;
        if matches!(response, Err(CallError::Refused(_))) && out.votes.counts_witnesses() {
            let is_pre_vote = matches!(phase, Phase::PreVote);
            let asking = out.send(
                to,
                Rpc::Witness {
                    request,
                    is_pre_vote,
                },
                timeout,
            );
            if matches!(asking.await, Ok(Response::Vote(it)) if it.vote_granted) {
                out.votes.add_witness(phase, to, terms);
            }
        }
        let Response::Vote(response) = response.map_err(CallError::into_reason)? else {
            return Err(format!(
                "token {to} sent an unexpected response to a vote request"
            ));
        };
        if response.vote_granted && !out.votes.pass(phase, to, terms, hold).await {
            return Err("this election needs one more vote, or its confirmations".to_owned());
        }
        // A late pre-vote must not raise the Raft term of a node that has been replaced meanwhile.
        claimed()?;
        Ok(response)
    }
}
