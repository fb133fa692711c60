//! Requests of honest and other engines, byte for byte, against one follower.
#![allow(clippy::too_many_lines)] // a table of requests is a table

mod committed;

use super::*;
use crate::entry::{Add, Body, Entry};
use crate::gate::{Gate, Mute};
use crate::install::Piece;
use crate::network::{Courier, CourierError};
use crate::raft::{LogId, Vote};
use crate::reads::TRACED_MAX;
use crate::snapshot::About;
use crate::{Engine, Role, Settings};
use futures_util::future::BoxFuture;
use openraft::entry::RaftEntry as _;
use openraft::raft::VoteRequest;
use openraft::{EmptyNode, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use synod_wire::{Address, ClusterId, Incarnation, Term};

struct Nobody;
impl Courier for Nobody {
    fn call(
        &self,
        _: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, CourierError>> {
        Box::pin(async { Err(CourierError::new("nobody there")) })
    }
}

const LEADER: Peer = Peer {
    token: Token(1),
    incarnation: Incarnation(1),
};

/// Node 2, which knows that token 1 leads term 1.
async fn follower() -> (Engine, Arc<Gate>, tempfile::TempDir) {
    node(Arc::new(Nobody)).await
}

async fn node(courier: Arc<dyn Courier>) -> (Engine, Arc<Gate>, tempfile::TempDir) {
    let dir = tempfile::TempDir::new().unwrap();
    let gate = Arc::new(Gate::new(Token(2)));
    gate.update(|s| {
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
        Engine::open(settings, Arc::clone(&gate), courier)
            .await
            .unwrap(),
        gate,
        dir,
    )
}

fn id(term: u64, index: u64) -> LogId {
    LogId {
        leader_id: term.into(),
        index,
    }
}

fn vote(term: u64, node: u64, committed: bool) -> Vote {
    Vote {
        leader_id: openraft::impls::leader_id_std::LeaderId {
            term,
            voted_for: node,
        },
        committed,
    }
}

fn first(voters: &[u64]) -> RaftEntry {
    let nodes: BTreeMap<u64, EmptyNode> = voters.iter().map(|v| (*v, EmptyNode::new())).collect();
    RaftEntry::new_membership(
        id(0, 0),
        Membership::new(vec![voters.iter().copied().collect::<BTreeSet<_>>()], nodes).unwrap(),
    )
}

fn up(term: u64, index: u64, author: u8) -> RaftEntry {
    let body = Body::Increment {
        leader: Address([author; 20]),
        adds: vec![Add::ONE],
    };
    RaftEntry::new_normal(id(term, index), Entry { time_ms: 1, body })
}

fn append(
    term: u64,
    prev: Option<LogId>,
    prev_hash: Option<Hash>,
    entries: Vec<RaftEntry>,
    commit: Option<LogId>,
) -> Request {
    let ask = Ask::Append(AppendEntriesRequest {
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
        ask,
    }
}

async fn say(engine: &Engine, request: &Request) -> String {
    match decode(&engine.answer(LEADER, &encode(request)).await).unwrap() {
        Answer::Append(answer) => answer.to_string(),
        Answer::Vote(answer) => format!("vote {}", answer.vote_granted),
        Answer::Read(index) => format!("read {index}"),
        Answer::Added(added) => format!("{added:?}"),
        Answer::Piece => "piece".to_owned(),
        Answer::Installed(_) => "installed".to_owned(),
        Answer::SnapshotAt(said) => format!("{said:?}"),
        Answer::Leaves(leaves) => format!("{} leaves", leaves.len()),
        Answer::Refused { reason, .. } => reason,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_content_under_an_id_that_we_hold_stops_the_engine_and_is_reported() {
    for in_prev in [true, false] {
        let (engine, gate, _dir) = follower().await;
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
        let view = engine.view();
        assert_eq!(view.role, Role::Stopped);
        assert!(
            view.fault
                .is_some_and(|why| why.contains("different content"))
        );
        assert_eq!(
            say(&engine, &append(1, None, None, vec![], None)).await,
            "stopped"
        );
        assert_eq!(gate.refusals().get("diverged"), Some(&1));
        engine.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_nobody_else_knows_or_that_comes_in_no_order_is_refused() {
    let (engine, gate, _dir) = follower().await;
    let ask = |about: About, offset: u64, bytes: &[u8]| {
        let (vote, bytes) = (vote(1, 1, true), bytes.to_vec());
        let ask = Ask::Snapshot(Piece {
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
            ask,
        }
    };
    let about = About {
        index: 7,
        len: 4,
        hash: Hash([1; 32]),
    };
    assert_eq!(say(&engine, &ask(about, 0, b"")).await, "unvouched");
    assert_eq!(say(&engine, &ask(about, 2, b"cd")).await, "malformed");
    let endless = About {
        len: u64::MAX,
        ..about
    };
    assert_eq!(say(&engine, &ask(endless, 0, b"")).await, "malformed");
    // the leader is the only other member: its word is enough, but not for bytes that are another text
    gate.update(|s| s.incarnations = [(Token(1), Incarnation(1))].into());
    assert_eq!(say(&engine, &ask(about, 0, b"")).await, "piece");
    assert_eq!(say(&engine, &ask(about, 0, b"ab")).await, "piece");
    assert_eq!(say(&engine, &ask(about, 3, b"d")).await, "malformed");
    assert_eq!(say(&engine, &ask(about, 2, b"cde")).await, "malformed");
    assert_eq!(say(&engine, &ask(about, 2, b"cd")).await, "malformed");
    assert_eq!(engine.view().applied, 0);
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_asks_to_cut_what_is_committed_is_refused_and_we_go_on() {
    let (engine, gate, _dir) = follower().await;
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
    assert_eq!(gate.refusals().get("below_commit"), Some(&2));
    // what is not committed may be replaced
    let replaced = append(9, Some(id(1, 2)), hash(2), vec![up(9, 3, 7)], None);
    assert_eq!(say(&engine, &replaced).await, "Success");
    assert_eq!(engine.view().fault, None);
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_no_honest_engine_sends_is_refused_before_the_engine_sees_it() {
    let (engine, _gate, _dir) = follower().await;
    let ask = |vote: Vote, transfer: bool| {
        let mut request = VoteRequest::new(vote, None);
        request.leadership_transfer = transfer;
        Request {
            term: Term(1),
            block: 1,
            log_id: None,
            prev_hash: None,
            ask: Ask::Vote(request),
        }
    };
    let joint = {
        let nodes: BTreeMap<u64, EmptyNode> = [(1, EmptyNode::new()), (2, EmptyNode::new())].into();
        let members =
            Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([2])], nodes).unwrap();
        RaftEntry::new_membership(id(0, 0), members)
    };
    let foreign = Entry {
        time_ms: 1,
        body: Body::Genesis {
            cluster: ClusterId(Hash([2; 32])),
            block: synod_wire::BlockRef::default(),
            members: vec![],
            initial_credit: synod_wire::Wh(1),
            snapshot_after_bytes: 1 << 20,
        },
    };
    let table = [
        ask(vote(2, 3, false), false),
        ask(vote(2, 1, true), false),
        ask(vote(u64::MAX, 1, false), false),
        ask(vote(2, 1, false), true),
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
            vec![
                first(&[1]),
                RaftEntry::new_membership(id(1, 1), Membership::default()),
            ],
            None,
        ),
        append(
            1,
            None,
            None,
            vec![first(&[1]), RaftEntry::new_normal(id(1, 1), foreign)],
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
        ask: Ask::Transfer,
    };
    assert_eq!(say(&engine, &transfer).await, "unsupported");
    let leaves = |first| Request {
        ask: Ask::Leaves(first),
        ..append(1, None, None, vec![], None)
    };
    assert_eq!(say(&engine, &leaves(0)).await, "malformed");
    assert_eq!(say(&engine, &leaves(1)).await, "0 leaves");
    let name = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let read = |names| Request {
        ask: Ask::ReadTraced(vec![name.parse().unwrap(); names]),
        ..append(1, None, None, vec![], None)
    };
    for names in [0, TRACED_MAX + 1] {
        assert_eq!(say(&engine, &read(names)).await, "malformed", "{names}");
    }
    assert!(!engine.view().born, "nothing of it reached the log");
    assert_eq!(
        say(&engine, &ask(vote(2, 1, false), false)).await,
        "vote true"
    );
    engine.close().await;
}

/// Otherwise any member could keep this node busy with entries that have to be compared with its disk.
#[tokio::test(flavor = "multi_thread")]
async fn whoever_does_not_lead_is_refused_before_its_entries_are_looked_at() {
    let (engine, _gate, _dir) = seated_follower().await;
    let many = (2..=10).map(|index| voters(1, index, &[&[1, 2, 3]], &[1, 2, 3]));
    let hash = engine.0.out.store.at(1).unwrap().map(|(_, hash)| hash);
    let request = append(1, Some(id(1, 1)), hash, many.collect(), Some(id(1, 1)));
    assert_eq!(say(&engine, &request).await, "malformed", "of the leader");
    let other = Peer {
        token: Token(3),
        ..LEADER
    };
    let answer = engine.answer(other, &encode(&request)).await;
    let Answer::Refused { reason, .. } = decode(&answer).unwrap() else {
        panic!("not refused");
    };
    assert_eq!(reason, "not_elected");
    engine.close().await;
}

/// A change of the voter set at this place: sets, and all that it names.
fn voters(term: u64, index: u64, sets: &[&[u64]], named: &[u64]) -> RaftEntry {
    let sets = sets.iter().map(|set| set.iter().copied().collect());
    let nodes: BTreeMap<u64, EmptyNode> = named.iter().map(|id| (*id, EmptyNode::new())).collect();
    // as a liar would: no check of ours or theirs on the way out
    let members = Membership::new_with_defaults(sets.collect(), nodes.into_keys());
    RaftEntry::new_membership(id(term, index), members)
}

fn roster(index: u64, block: u64, tokens: &[u64]) -> RaftEntry {
    let member = |t: &u64| crate::MemberKey {
        token: Token(*t),
        incarnation: Incarnation(1),
        seated: true,
        session: synod_wire::SessionPublic([2; 33]),
    };
    let members: Vec<crate::MemberKey> = tokens.iter().map(member).collect();
    let body = Body::Members {
        block: synod_wire::BlockRef {
            number: block,
            ..synod_wire::BlockRef::default()
        },
        roster_hash: crate::MemberKey::roster_hash(&members),
        members,
    };
    RaftEntry::new_normal(id(1, index), Entry { time_ms: 1, body })
}

/// Node 2 with a born log of voters 1, 2, 3, all of them seated.
async fn seated_follower() -> (Engine, Arc<Gate>, tempfile::TempDir) {
    let (engine, gate, dir) = follower().await;
    gate.update(|s| s.seated = (1..=3).map(Token).collect());
    let entries = vec![first(&[1, 2, 3]), up(1, 1, 7)];
    let born = append(1, None, None, entries, Some(id(1, 1)));
    assert_eq!(say(&engine, &born).await, "Success");
    (engine, gate, dir)
}

/// What node 2 says to entries behind its second one; `committed`: the leader calls them so.
async fn offered(engine: &Engine, entries: Vec<RaftEntry>, commit: u64) -> String {
    let hash = engine.0.out.store.at(1).unwrap().map(|(_, h)| h);
    let commit = Some(id(1, commit));
    say(engine, &append(1, Some(id(1, 1)), hash, entries, commit)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_set_that_our_own_view_does_not_bear_out_is_refused_until_it_does() {
    let no = "unconfirmed_voters";
    let table: Vec<(&str, Vec<RaftEntry>)> = vec![
        // a quorum that shrinks: at once, half way, or in a second step
        (no, vec![voters(1, 2, &[&[1]], &[1])]),
        (no, vec![voters(1, 2, &[&[1, 2, 3], &[1]], &[1, 2, 3])]),
        (
            no,
            vec![
                voters(1, 2, &[&[1, 2, 3]], &[1, 2, 3]),
                voters(1, 3, &[&[1, 2]], &[1, 2, 3]),
            ],
        ),
        // a stranger, as a learner or a voter
        (no, vec![voters(1, 2, &[&[1, 2, 3]], &[1, 2, 3, 9])]),
        (
            no,
            vec![voters(1, 2, &[&[1, 2, 3], &[1, 2, 3, 9]], &[1, 2, 3, 9])],
        ),
        // a roster that nobody has confirmed proves nothing
        (
            "unconfirmed",
            vec![
                roster(2, 1, &[1, 2, 3, 9]),
                voters(1, 3, &[&[1, 2, 3]], &[1, 2, 3, 9]),
            ],
        ),
        // what no engine sends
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
    let (engine, gate, _dir) = seated_follower().await;
    for (row, (expected, entries)) in table.into_iter().enumerate() {
        assert_eq!(offered(&engine, entries, 1).await, expected, "row {row}");
    }
    assert_eq!(engine.view().position.index, 2, "nothing of it is held");
    // the chain shows token 9, and the very same entry is taken
    let learner = || vec![voters(1, 2, &[&[1, 2, 3]], &[1, 2, 3, 9])];
    let behind = gate.behind();
    tokio::time::timeout(Duration::from_secs(5), behind.notified())
        .await
        .expect("the node is told to look at the chain");
    gate.update(|s| {
        s.incarnations.insert(Token(9), Incarnation(1));
    });
    assert_eq!(offered(&engine, learner(), 1).await, "Success");
    // it is held now: whoever sends it again after the chain has moved on is not asked again
    gate.update(|s| {
        s.incarnations.remove(&Token(9));
    });
    assert_eq!(offered(&engine, learner(), 1).await, "Success");
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_that_the_log_itself_bears_out_pass_whatever_the_chain_shows_by_now() {
    let joint = || voters(1, 2, &[&[1, 2, 3], &[1, 2]], &[1, 2, 3]);
    // the contract has ended token 3: the set on the way names it all the same
    let (engine, gate, _dir) = seated_follower().await;
    assert_eq!(
        offered(&engine, vec![joint()], 1).await,
        "unconfirmed_voters"
    );
    gate.update(|s| {
        s.seated.remove(&Token(3));
        s.incarnations.remove(&Token(3));
    });
    assert_eq!(offered(&engine, vec![joint()], 1).await, "Success");
    let alone = voters(1, 3, &[&[1, 2]], &[1, 2]);
    assert_eq!(offered(&engine, vec![joint(), alone], 1).await, "Success");
    engine.close().await;

    // token 4 came and went before we looked; the roster in the same append is committed and lists it
    let (engine, _gate, _dir) = seated_follower().await;
    let entries = vec![
        roster(2, 1, &[1, 2, 3, 4]),
        voters(1, 3, &[&[1, 2, 3]], &[1, 2, 3, 4]),
    ];
    assert_eq!(offered(&engine, entries, 2).await, "Success");
    engine.close().await;

    // token 3 went and came back: the log's roster between lists it not, so its removal blocks nothing
    let (engine, _gate, _dir) = seated_follower().await;
    let entries = |rosters: Vec<RaftEntry>| {
        let index = 2 + u64::try_from(rosters.len()).unwrap();
        let joint = voters(1, index, &[&[1, 2, 3], &[1, 2]], &[1, 2, 3]);
        rosters.into_iter().chain([joint]).collect::<Vec<_>>()
    };
    let newer = vec![roster(2, 2, &[1, 2])];
    let replayed = vec![roster(2, 2, &[1, 2, 3]), roster(3, 1, &[1, 2])];
    assert_eq!(
        offered(&engine, entries(replayed), 3).await,
        "unconfirmed_voters",
        "a roster of an older block counts for nothing"
    );
    assert_eq!(offered(&engine, entries(newer), 2).await, "Success");
    engine.close().await;

    // somebody seated who never voted here may come in step by step
    let (engine, gate, _dir) = seated_follower().await;
    gate.update(|s| {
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

fn written_at(time_ms: u64, index: u64) -> RaftEntry {
    let body = Body::Increment {
        leader: Address([7; 20]),
        adds: vec![Add::ONE],
    };
    RaftEntry::new_normal(id(1, index), Entry { time_ms, body })
}

/// All nodes of one machine have its clock. If that was two hours ahead for a moment, the log is, and nothing could be written for two hours.
#[tokio::test(flavor = "multi_thread")]
async fn what_the_log_has_decided_is_taken_however_far_it_is_ahead_of_our_clock() {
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
    while read(&engine.0.out.state).log_time_ms != then {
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

/// Its clock is behind ours.
struct Late;
impl Courier for Late {
    fn call(
        &self,
        _: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, CourierError>> {
        let refusal = Refusal::ClockAhead { ahead_ms: 600_000 };
        Box::pin(async move { Ok(encode(&Answer::refused(&refusal))) })
    }
}

/// Heartbeats pass all the same, so nobody else would ever find the leader gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_entries_are_ahead_of_the_others_clocks_notices_it() {
    let (engine, gate, _dir) = node(Arc::new(Late)).await;
    let disputed = || gate.is_disputed(&[Token(2), Token(3)], Duration::ZERO);
    assert!(!disputed());
    let ask = append(1, None, None, vec![first(&[2, 3])], None).ask;
    let (office, ttl) = ((Term(1), 1), Duration::from_secs(1));
    let answer = engine.0.out.call(Token(3), office, None, ask, ttl).await;
    assert!(answer.is_err() && disputed());
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_cut_and_bent_bytes_get_an_answer_and_change_nothing() {
    let (engine, gate, _dir) = follower().await;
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
        assert!(!engine.answer(LEADER, &good[..cut]).await.is_empty());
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
            assert!(!engine.answer(LEADER, &bytes).await.is_empty());
            // bent content from the leader itself is divergence: that stops us rightly, here we go on
            let fault = lock(&engine.0.out.fault).take();
            assert!(fault.is_none_or(|why| why.contains("different content")));
        }
    }
    assert!(
        gate.refusals().get("malformed").is_some_and(|n| *n > 1_000),
        "{:?}",
        gate.refusals()
    );
    assert!(
        !engine
            .answer(LEADER, &vec![1; crate::REQUEST_LEN_MAX + 1])
            .await
            .is_empty()
    );
    assert_eq!(engine.view().fault, None, "the engine lives");
    engine.close().await;
}
