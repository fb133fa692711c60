//! The votes that a node refuses when a reorganisation brings an earlier term back.

use crate::format::rpc::{Request, Response, Rpc, VoteRequest, decode, encode};
use crate::tests::vote;
use crate::tests::world::World;
use crate::{ExtraVote, Log, Peer};
use synod_wire::{Incarnation, Term, Token};

/// Sends a pre-vote from node 1 in term 1, and returns the reason if it does not reach Raft.
async fn pre_vote_refusal(log: &Log) -> Option<String> {
    let request = Request {
        term: Term(1),
        block: 1,
        log_id: None,
        prev_hash: None,
        rpc: Rpc::PreVote(VoteRequest {
            vote: vote(9, 1, false),
            last_log_id: None,
            leadership_transfer: false,
        }),
    };
    let peer = Peer {
        token: Token(1),
        incarnation: Incarnation(1),
    };
    match decode(&log.serve(peer, &encode(&request)).await).unwrap() {
        Response::Refused { why, .. } => Some(why.to_string()),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_entries_of_an_unconfirmed_term_gives_no_vote_in_an_earlier_one() {
    let mut world = World::bootstrapped().await;
    // Node 1 continues in term 2 without a Raft vote. Only node 2 takes that election to be unconfirmed.
    world.engine(2).require_extra_vote(Some(ExtraVote {
        term: Term(2),
        winner: Token(2),
        voter_sets: Vec::new(),
        previous_leader: None,
        counts_witnesses: false,
    }));
    world.name(1);
    world.count(1).await;
    world.agree(1).await;
    world.term = 1;
    world.announce();
    let refusal = pre_vote_refusal(world.engine(2)).await.unwrap();
    assert!(refusal.contains("the later term 2"), "{refusal}");
    assert_eq!(pre_vote_refusal(world.engine(3)).await, None);
    world.end().await;
}
