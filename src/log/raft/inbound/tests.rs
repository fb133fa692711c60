//! Encoded requests from honest and faulty leaders, served by one follower.
#![allow(clippy::too_many_lines)] // The tests are long tables of requests.

mod commands;
mod committed;
mod order;
mod probes;

use super::*;
use crate::format::rpc::{Chunk, Rest, TRACED_MAX, VoteRequest};
use crate::format::snapshot::SnapshotId;
use crate::format::types::Vote;
use crate::tests::alone::Nobody;
use crate::tests::app::{self, Replica};
use crate::tests::world::World;
use crate::tests::{id, normal, vote, voters};
use crate::{Control, Entry, Fence, Mute, Settings, Transport, TransportError};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use synod_wire::{Address, ClusterId, Incarnation, Term};

const LEADER: Peer = Peer {
    token: Token(1),
    incarnation: Incarnation(1),
};

/// Node 2, which knows that token 1 leads term 1.
async fn follower() -> (Replica, Arc<Fence>, tempfile::TempDir) {
    node(Arc::new(Nobody)).await
}

async fn node(transport: Arc<dyn Transport>) -> (Replica, Arc<Fence>, tempfile::TempDir) {
    let dir = tempfile::TempDir::new().unwrap();
    let fence = Arc::new(Fence::new(Token(2)));
    fence.update(|s| {
        (s.term, s.leader, s.mute) = (Term(1), Some(Token(1)), Mute::Unmuted);
        s.block = 1_000;
        s.incarnations = (1..=3).map(|t| (Token(t), Incarnation(1))).collect();
    });
    let settings = Settings {
        token: Token(2),
        cluster: ClusterId(Hash([1; 32])),
        wallet: Address([2; 20]),
        dir: dir.path().into(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    };
    (
        World::open(settings, Arc::clone(&fence), transport)
            .await
            .unwrap(),
        fence,
        dir,
    )
}

fn first(ids: &[u64]) -> LogEntry {
    voters(0, 0, &[ids], &[])
}

fn up(term: u64, index: u64, author: u8) -> LogEntry {
    normal(id(term, index), 1, app::up(author.into()))
}

fn append(
    term: u64,
    prev: Option<LogId>,
    prev_hash: Option<Hash>,
    entries: Vec<LogEntry>,
    commit: Option<LogId>,
) -> Request {
    let rpc = Rpc::Append(AppendRequest {
        vote: vote(term, 1, true),
        prev_log_id: prev,
        entries,
        leader_commit: commit,
    });
    Request {
        term: Term(1),
        block: 1,
        log_id: None,
        prev_hash,
        rpc,
    }
}

async fn say(engine: &Log, request: &Request) -> String {
    match decode(&engine.serve(LEADER, &encode(request)).await).unwrap() {
        Response::Append(answer) => format!("{answer:?}"),
        Response::Vote(answer) => format!("vote {}", answer.vote_granted),
        Response::Read(index) => format!("read {index}"),
        Response::Written(response) => format!("{:?}", response.0),
        Response::Chunk => "piece".to_owned(),
        Response::Audit(_) => "audit".to_owned(),
        Response::Resume(offset) => format!("resume {offset}"),
        Response::Installed(_) => "installed".to_owned(),
        Response::SnapshotAt(reported) => format!("{reported:?}"),
        Response::Leaves(leaves) => format!("{} leaves", leaves.len()),
        Response::Block(bytes) => format!("{} bytes", bytes.len()),
        Response::Refused { reason, .. } => reason,
        Response::Features(_) | Response::LevelRaised(_) => "levels".to_owned(),
        Response::Signed(_) | Response::SnapshotSignatures(_) => "signatures".to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn different_content_under_a_known_id_makes_the_leader_distrusted() {
    for in_prev in [true, false] {
        let (engine, fence, _dir) = follower().await;
        let entries = vec![first(&[1, 2, 3]), up(1, 1, 7), up(1, 2, 7)];
        assert_eq!(
            say(&engine, &append(1, None, None, entries, None)).await,
            "Success"
        );
        let forged = if in_prev {
            append(
                1,
                Some(id(1, 2)),
                Some(Hash([9; 32])),
                vec![up(1, 3, 7)],
                None,
            )
        } else {
            append(
                1,
                Some(id(0, 0)),
                engine.0.out.store.at(0).unwrap().map(|(_, h)| h),
                vec![up(1, 1, 8)],
                None,
            )
        };
        assert_eq!(say(&engine, &forged).await, "diverged");
        assert_eq!(engine.fault(), None);
        assert_eq!(
            engine.distrusted(),
            [(Token(1), crate::Distrust::Mismatch)].into()
        );
        assert_eq!(
            say(&engine, &append(1, None, None, vec![], None)).await,
            "not_done"
        );
        assert_eq!(fence.refusals().get("diverged"), Some(&1));
        engine.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unconfirmed_or_out_of_order_snapshot_is_refused() {
    let (engine, fence, _dir) = follower().await;
    let rpc = |about: SnapshotId, offset: u64, bytes: &[u8]| {
        let (vote, bytes) = (vote(1, 1, true), bytes.to_vec());
        let rpc = Rpc::Snapshot(Chunk {
            vote,
            about,
            offset,
            bytes,
        });
        Request {
            term: Term(1),
            block: 1,
            log_id: None,
            prev_hash: None,
            rpc,
        }
    };
    let about = SnapshotId {
        index: 7,
        len: 4,
        hash: Hash([1; 32]),
    };
    assert_eq!(say(&engine, &rpc(about, 0, b"")).await, "unvouched");
    assert_eq!(say(&engine, &rpc(about, 2, b"cd")).await, "malformed");
    let endless = SnapshotId {
        len: u64::MAX,
        ..about
    };
    assert_eq!(say(&engine, &rpc(endless, 0, b"")).await, "malformed");
    // The leader is the only other voter, so it confirms the snapshot alone. The bytes must still match the hash.
    fence.update(|s| s.incarnations = [(Token(1), Incarnation(1))].into());
    assert_eq!(say(&engine, &rpc(about, 0, b"")).await, "piece");
    assert_eq!(say(&engine, &rpc(about, 0, b"ab")).await, "piece");
    assert_eq!(say(&engine, &rpc(about, 3, b"d")).await, "malformed");
    assert_eq!(say(&engine, &rpc(about, 2, b"cde")).await, "malformed");
    assert_eq!(say(&engine, &rpc(about, 2, b"cd")).await, "malformed");
    assert_eq!(engine.status().applied, 0);
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn truncating_committed_entries_is_refused_without_stopping_the_node() {
    let (engine, fence, _dir) = follower().await;
    let entries = vec![first(&[1, 2, 3]), up(1, 1, 7), up(1, 2, 7), up(1, 3, 7)];
    assert_eq!(
        say(&engine, &append(1, None, None, entries, Some(id(1, 2)))).await,
        "Success"
    );
    let hash = |i| engine.0.out.store.at(i).unwrap().map(|(_, h)| h);
    let deadline = Instant::now() + Duration::from_secs(5);
    while engine.0.out.store.committed() != Some(id(1, 2)) {
        assert!(Instant::now() < deadline, "never committed");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let cut = append(9, Some(id(1, 1)), hash(1), vec![up(9, 2, 7)], None);
    assert_eq!(say(&engine, &cut).await, "below_commit");
    let cut = append(9, Some(id(8, 2)), hash(2), vec![], None);
    assert_eq!(say(&engine, &cut).await, "below_commit");
    assert_eq!(fence.refusals().get("below_commit"), Some(&2));
    // Uncommitted entries may be replaced.
    let replaced = append(9, Some(id(1, 2)), hash(2), vec![up(9, 3, 7)], None);
    assert_eq!(say(&engine, &replaced).await, "Success");
    assert_eq!(engine.status().fault, None);
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_never_reach_raft() {
    let (engine, _gate, _dir) = follower().await;
    let rpc = |vote: Vote, transfer: bool| {
        let request = VoteRequest {
            vote,
            last_log_id: None,
            leadership_transfer: transfer,
        };
        Request {
            term: Term(1),
            block: 1,
            log_id: None,
            prev_hash: None,
            rpc: Rpc::Vote(request),
        }
    };
    let joint = voters(0, 0, &[&[1], &[2]], &[]);
    let mut unlisted = first(&[1, 2]);
    if let Payload::Membership(voters) = &mut unlisted.payload {
        voters.nodes.remove(&2);
    }
    let foreign = Control::Genesis {
        cluster: ClusterId(Hash([2; 32])),
        block: synod_wire::BlockRef::default(),
        members: vec![],
        initial_credit: synod_wire::Wh(1),
        snapshot_after_bytes: 1 << 20,
    };
    let table = [
        rpc(vote(2, 3, false), false),
        rpc(vote(2, 1, true), false),
        rpc(vote(u64::MAX, 1, false), false),
        rpc(vote(2, 1, false), true),
        append(1, None, None, vec![up(1, 1, 1)], None),
        append(1, None, None, vec![first(&[1]), up(1, 2, 1)], None),
        append(1, None, None, vec![first(&[1]), up(2, 1, 1)], None),
        append(
            2,
            None,
            None,
            vec![first(&[1]), up(2, 1, 1), up(1, 2, 1)],
            None,
        ),
        append(1, None, None, vec![joint], None),
        append(1, None, None, vec![unlisted], None),
        append(
            1,
            None,
            None,
            vec![first(&(1..=65).collect::<Vec<_>>())],
            None,
        ),
        append(
            1,
            None,
            None,
            vec![first(&[1]), voters(1, 1, &[], &[])],
            None,
        ),
        append(
            1,
            None,
            None,
            vec![first(&[1]), normal(id(1, 1), 1, foreign.into())],
            None,
        ),
        append(1, Some(id(1, u64::MAX)), Some(Hash::ZERO), vec![], None),
        append(1, Some(id(1, 5)), None, vec![], None),
        append(1, None, None, vec![], Some(id(1, u64::MAX))),
    ];
    for (row, request) in table.iter().enumerate() {
        assert_eq!(say(&engine, request).await, "malformed", "row {row}");
    }
    let transfer = Request {
        term: Term(1),
        block: 1,
        log_id: None,
        prev_hash: None,
        rpc: Rpc::Transfer,
    };
    assert_eq!(say(&engine, &transfer).await, "unsupported");
    let leaves = |first| Request {
        rpc: Rpc::Leaves(first),
        ..append(1, None, None, vec![], None)
    };
    assert_eq!(say(&engine, &leaves(0)).await, "malformed");
    assert_eq!(say(&engine, &leaves(1)).await, "0 leaves");
    let name = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let read = |names| Request {
        rpc: Rpc::ReadTraced(vec![name.parse().unwrap(); names]),
        ..append(1, None, None, vec![], None)
    };
    for names in [0, TRACED_MAX + 1] {
        assert_eq!(say(&engine, &read(names)).await, "malformed", "{names}");
    }
    assert!(
        !engine.status().bootstrapped,
        "nothing of it reached the log"
    );
    assert_eq!(
        say(&engine, &rpc(vote(2, 1, false), false)).await,
        "vote true"
    );
    engine.close().await;
}

/// Otherwise any member could keep this node busy with entries that have to be compared with its disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_non_leader_is_refused_before_its_entries_are_inspected() {
    let (engine, _gate, _dir) = seated_follower().await;
    let many = (2..=10).map(|index| voters(1, index, &[&[1, 2, 3]], &[1, 2, 3]));
    let hash = engine.0.out.store.at(1).unwrap().map(|(_, hash)| hash);
    let request = append(1, Some(id(1, 1)), hash, many.collect(), Some(id(1, 1)));
    assert_eq!(say(&engine, &request).await, "malformed", "of the leader");
    let other = Peer {
        token: Token(3),
        ..LEADER
    };
    let answer = engine.serve(other, &encode(&request)).await;
    let Response::Refused { reason, .. } = decode(&answer).unwrap() else {
        panic!("not refused");
    };
    assert_eq!(reason, "not_elected");
    engine.close().await;
}

fn member_list(index: u64, block: u64, tokens: &[u64]) -> LogEntry {
    let member = |t: &u64| crate::MemberKey {
        token: Token(*t),
        incarnation: Incarnation(1),
        seated: true,
        session: synod_wire::SessionPublic([2; 33]),
    };
    let members: Vec<crate::MemberKey> = tokens.iter().map(member).collect();
    let body = Control::Members {
        block: synod_wire::BlockRef {
            number: block,
            ..synod_wire::BlockRef::default()
        },
        member_list_hash: crate::MemberKey::member_list_hash(&members),
        members,
    };
    normal(id(1, index), 1, body.into())
}

/// Node 2 with a bootstrapped log whose voters 1, 2 and 3 are all seated.
async fn seated_follower() -> (Replica, Arc<Fence>, tempfile::TempDir) {
    let (engine, fence, dir) = follower().await;
    fence.update(|s| s.seated = (1..=3).map(Token).collect());
    let entries = vec![first(&[1, 2, 3]), up(1, 1, 7)];
    let bootstrapped = append(1, None, None, entries, Some(id(1, 1)));
    assert_eq!(say(&engine, &bootstrapped).await, "Success");
    (engine, fence, dir)
}

/// Node 2's response to entries that follow its second one. `commit` is the leader's commit index.
async fn offered(engine: &Log, entries: Vec<LogEntry>, commit: u64) -> String {
    let hash = engine.0.out.store.at(1).unwrap().map(|(_, h)| h);
    let commit = Some(id(1, commit));
    say(engine, &append(1, Some(id(1, 1)), hash, entries, commit)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_set_is_refused_until_the_chain_confirms_it() {
    let no = "unconfirmed_voters";
    let table: Vec<(&str, Vec<LogEntry>)> = vec![
        // The quorum shrinks directly, in joint consensus, or in a second step.
        (no, vec![voters(1, 2, &[&[1]], &[1])]),
        (no, vec![voters(1, 2, &[&[1, 2, 3], &[1]], &[1, 2, 3])]),
        (
            no,
            vec![
                voters(1, 2, &[&[1, 2, 3]], &[1, 2, 3]),
                voters(1, 3, &[&[1, 2]], &[1, 2, 3]),
            ],
        ),
        // A non-member as a learner or a voter.
        (no, vec![voters(1, 2, &[&[1, 2, 3]], &[1, 2, 3, 9])]),
        (
            no,
            vec![voters(1, 2, &[&[1, 2, 3], &[1, 2, 3, 9]], &[1, 2, 3, 9])],
        ),
        // An unconfirmed membership proves nothing.
        (
            "unconfirmed",
            vec![
                member_list(2, 1, &[1, 2, 3, 9]),
                voters(1, 3, &[&[1, 2, 3]], &[1, 2, 3, 9]),
            ],
        ),
        // Configurations that Raft never sends.
        (
            "malformed",
            vec![voters(1, 2, &[&[1], &[1, 2], &[1, 2, 3]], &[1, 2, 3])],
        ),
        ("malformed", vec![voters(1, 2, &[], &[1, 2, 3])]),
        ("malformed", vec![voters(1, 2, &[&[1, 2, 3], &[]], &[])]),
        (
            "malformed",
            vec![voters(1, 2, &[&[1, 2, 3]], &(1..=65).collect::<Vec<_>>())],
        ),
        (
            "malformed",
            (2..=10)
                .map(|index| voters(1, index, &[&[1, 2, 3]], &[1, 2, 3]))
                .collect(),
        ),
    ];
    let (engine, fence, _dir) = seated_follower().await;
    for (row, (expected, entries)) in table.into_iter().enumerate() {
        assert_eq!(offered(&engine, entries, 1).await, expected, "row {row}");
    }
    assert_eq!(engine.status().position.index, 2, "nothing of it is held");
    // Once the chain shows token 9, the same entry is accepted.
    let learner = || vec![voters(1, 2, &[&[1, 2, 3]], &[1, 2, 3, 9])];
    let behind = fence.behind();
    tokio::time::timeout(Duration::from_secs(5), behind.notified())
        .await
        .expect("the node is told to look at the chain");
    fence.update(|s| {
        s.incarnations.insert(Token(9), Incarnation(1));
    });
    assert_eq!(offered(&engine, learner(), 1).await, "Success");
    // A stored entry is not checked again when it is resent after the chain has changed.
    fence.update(|s| {
        s.incarnations.remove(&Token(9));
    });
    assert_eq!(offered(&engine, learner(), 1).await, "Success");
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_changes_that_the_log_confirms_pass_after_the_chain_has_changed() {
    let joint = || voters(1, 2, &[&[1, 2, 3], &[1, 2]], &[1, 2, 3]);
    // The contract has removed token 3, but the joint configuration still names it.
    let (engine, fence, _dir) = seated_follower().await;
    assert_eq!(
        offered(&engine, vec![joint()], 1).await,
        "unconfirmed_voters"
    );
    fence.update(|s| {
        s.seated.remove(&Token(3));
        s.incarnations.remove(&Token(3));
    });
    assert_eq!(offered(&engine, vec![joint()], 1).await, "Success");
    let alone = voters(1, 3, &[&[1, 2]], &[1, 2]);
    assert_eq!(offered(&engine, vec![joint(), alone], 1).await, "Success");
    engine.close().await;

    // Token 4 joined and left between two polls. A committed membership in the same append lists it.
    let (engine, _gate, _dir) = seated_follower().await;
    let entries = vec![
        member_list(2, 1, &[1, 2, 3, 4]),
        voters(1, 3, &[&[1, 2, 3]], &[1, 2, 3, 4]),
    ];
    assert_eq!(offered(&engine, entries, 2).await, "Success");
    engine.close().await;

    // Token 3 left and came back. The log's membership in between omits it, so its removal passes.
    let (engine, _gate, _dir) = seated_follower().await;
    let entries = |member_lists: Vec<LogEntry>| {
        let index = 2 + u64::try_from(member_lists.len()).unwrap();
        let joint = voters(1, index, &[&[1, 2, 3], &[1, 2]], &[1, 2, 3]);
        member_lists.into_iter().chain([joint]).collect::<Vec<_>>()
    };
    let newer = vec![member_list(2, 2, &[1, 2])];
    let replayed = vec![member_list(2, 2, &[1, 2, 3]), member_list(3, 1, &[1, 2])];
    assert_eq!(
        offered(&engine, entries(replayed), 3).await,
        "unconfirmed_voters",
        "a roster of an older block counts for nothing"
    );
    assert_eq!(offered(&engine, entries(newer), 2).await, "Success");
    engine.close().await;

    // A seated member that is not a Raft voter yet may be added step by step.
    let (engine, fence, _dir) = seated_follower().await;
    fence.update(|s| {
        s.incarnations.insert(Token(4), Incarnation(1));
        s.seated.insert(Token(4));
    });
    let joint = voters(1, 2, &[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4]);
    let back = voters(1, 3, &[&[1, 2, 3]], &[1, 2, 3, 4]);
    assert_eq!(offered(&engine, vec![joint.clone()], 1).await, "Success");
    assert_eq!(
        offered(&engine, vec![joint, back], 1).await,
        "unconfirmed_voters",
        "who votes and is seated is not dropped again"
    );
    engine.close().await;
}

fn written_at(time_ms: u64, index: u64) -> LogEntry {
    normal(id(1, index), time_ms, app::up(7))
}

/// Nodes on one machine share its clock. If it was briefly two hours ahead, so is log time. Writes must continue.
#[tokio::test(flavor = "multi_thread")]
async fn committed_entries_are_accepted_even_if_their_time_is_far_ahead() {
    let (engine, _gate, _dir) = seated_follower().await;
    let then = wall_ms() + 7_200_000;
    let entries = |last| (2..=last).map(|i| written_at(then, i)).collect::<Vec<_>>();
    assert_eq!(offered(&engine, entries(2), 1).await, "clock_ahead");
    assert_eq!(
        offered(&engine, entries(3), 2).await,
        "Success",
        "a majority has it"
    );
    assert_eq!(
        offered(&engine, entries(4), 4).await,
        "Success",
        "and goes on"
    );
    let deadline = Instant::now() + Duration::from_secs(5);
    while engine.with_state(|state| state.log.log_time_ms) != then {
        assert!(Instant::now() < deadline, "never applied");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let hash = engine.0.out.store.at(4).unwrap().map(|(_, h)| h);
    let next = |time_ms| {
        let entries = vec![written_at(time_ms, 5)];
        append(1, Some(id(1, 4)), hash, entries, Some(id(1, 4)))
    };
    assert_eq!(
        say(&engine, &next(then + 1)).await,
        "clock_ahead",
        "no further ahead"
    );
    assert_eq!(say(&engine, &next(then)).await, "Success");
    engine.close().await;
}

/// A peer whose clock is behind this node's.
struct Late;
impl Transport for Late {
    fn call(
        &self,
        _: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let refusal = Refusal::ClockAhead { ahead_ms: 600_000 };
        Box::pin(async move { Ok(encode(&Response::from(&refusal))) })
    }
}

/// Heartbeats still pass, so no other node would notice the problem.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_entries_are_ahead_of_the_others_clocks_notices_it() {
    let (engine, fence, _dir) = node(Arc::new(Late)).await;
    let disputed = || fence.is_disputed(&[Token(2), Token(3)], Duration::ZERO);
    assert!(!disputed());
    let rpc = append(1, None, None, vec![first(&[2, 3])], None).rpc;
    let (leadership, ttl) = ((Term(1), 1), Duration::from_secs(1));
    let answer = engine
        .0
        .out
        .call(Token(3), leadership, None, rpc, ttl)
        .await;
    assert!(answer.is_err() && disputed());
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_truncated_and_corrupted_requests_get_a_response_and_cause_no_crash() {
    let (engine, fence, _dir) = follower().await;
    let entries = vec![first(&[1, 2, 3]), up(1, 1, 7), up(1, 2, 7)];
    let good = encode(&append(1, None, None, entries, Some(id(1, 1))));
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = || {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        seed
    };
    for cut in 0..good.len() {
        assert!(!engine.serve(LEADER, &good[..cut]).await.is_empty());
    }
    for _ in 0..3_000 {
        let mut bent = good.clone();
        for _ in 0..=random() % 4 {
            let at = usize::try_from(random()).unwrap() % bent.len();
            bent[at] = random().to_le_bytes()[0];
        }
        let noise: Vec<u8> = (0..random() % 200)
            .map(|_| random().to_le_bytes()[0])
            .collect();
        for bytes in [bent, noise, [&[1u8][..], &random().to_le_bytes()].concat()] {
            assert!(!engine.serve(LEADER, &bytes).await.is_empty());
            // Altered content from the leader counts as divergence. Clear any fault, so that the test can continue.
            let fault = lock(&engine.0.out.fault).take();
            assert!(fault.is_none_or(|why| why.contains("different content")));
        }
    }
    assert!(
        fence
            .refusals()
            .get("malformed")
            .is_some_and(|n| *n > 1_000),
        "{:?}",
        fence.refusals()
    );
    assert!(
        !engine
            .serve(LEADER, &vec![1; crate::REQUEST_LEN_MAX + 1])
            .await
            .is_empty()
    );
    assert_eq!(engine.status().fault, None, "the engine lives");
    engine.close().await;
}
