//! Snapshot signatures: transfers while a voter is down, forged snapshots, and a disk that its host has edited.

use crate::format::rpc::{Chunk, RESUME, Request, Response, Rpc, SnapshotSignatures};
use crate::format::rpc::{decode, encode};
use crate::format::snapshot::{Decoded, SnapshotId};
use crate::format::types::log_index;
use crate::snapshot::signatures::{KEPT_FOR_SNAPSHOTS, VoterKeys, digest};
use crate::tests::app::application;
use crate::tests::world::*;
use crate::tests::{Tally, large, vote};
use crate::util::lock;
use crate::{Control, Log, Mute, Peer, State, Transport, TransportError};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::{Incarnation, Term, Token};
use tempfile::TempDir;

/// Each token with the key of that number.
fn keys(numbers: [u64; 3]) -> VoterKeys {
    let public = numbers.map(|number| key(number).public());
    (1..=3).map(Token).zip(public).collect()
}

fn show_keys(world: &World, numbers: [u64; 3]) {
    for node in world.nodes.values() {
        node.fence.set_voter_keys(keys(numbers));
    }
}

async fn cluster() -> World {
    let world = World::bootstrapped().await;
    show_keys(&world, [1, 2, 3]);
    world
}

/// Writes an entry that makes a snapshot due, and waits until every running node has written it.
async fn snapshot(world: &World) -> u64 {
    let len = usize::try_from(SNAPSHOT_AFTER).unwrap();
    world.propose(world.leader, large(len)).await.unwrap();
    let index = world.engine(world.leader).root().0;
    for node in world.nodes.values() {
        let last = || node.engine.0.out.snapshots.last().map(|(id, _)| id);
        eventually("the snapshot is written", || log_index(last()) == index).await;
    }
    index
}

async fn await_signers(log: &Log, index: u64, expected: &[u64]) {
    eventually("the signatures arrive", || {
        let keys = log.0.out.fence.voter_keys();
        let mut signatures = lock(&log.0.out.snapshots.signatures);
        let signers = signatures.at(index).map(|record| record.signers(&keys));
        signers.is_some_and(|signers| expected.iter().all(|it| signers.contains(&Token(*it))))
    })
    .await;
}

/// Two snapshots that all have signed, and a log that has lost its first entries.
async fn signed_cluster() -> (World, u64) {
    let world = cluster().await;
    snapshot(&world).await;
    let index = snapshot(&world).await;
    for node in world.nodes.values() {
        await_signers(&node.engine, index, &[1, 2, 3]).await;
        eventually("the log is compacted", || node.engine.status().begins > 1).await;
    }
    (world, index)
}

/// Starts a node with a new session key.
async fn reboot(world: &mut World, token: u64, dir: TempDir, number: u64) {
    world.register(token);
    let (fence, post) = world.door(token, Mute::Muted);
    let engine = World::open(settings(token, dir.path()), Arc::clone(&fence), post);
    let engine = engine.await.unwrap();
    engine.sign_with(Arc::new(key(number)), &[0; 32]);
    world.enter(token, Node { dir, fence, engine });
}

async fn resumes(world: World) {
    let leader = world.engine(world.leader);
    let applied = leader.wait_applied(leader.status().appended, TIMEOUT);
    applied.await.unwrap();
    let value = state_of(leader).1.value;
    world.agree(value).await;
    eventually("the leader has a quorum", || leader.0.holds_lease()).await;
    world.grow(1).await;
    world.agree(value + 1).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_and_a_member_without_a_disk_resume_while_the_third_is_down() {
    let (mut world, signed) = signed_cluster().await;
    world.stop(3).await;
    // Node 2 signs these, but loses its key with its disk.
    for _ in 1..KEPT_FOR_SNAPSHOTS {
        snapshot(&world).await;
    }
    assert!(world.engine(1).status().begins <= signed + 1);
    world.stop(2).await;
    reboot(&mut world, 2, TempDir::new().unwrap(), 12).await;
    show_keys(&world, [1, 12, 3]);
    resumes(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_has_the_signature_of_the_one_that_died() {
    let mut world = cluster().await;
    world.links.cut.lock().unwrap().insert(3);
    let away = world.nodes.remove(&3).unwrap();
    let needed = world.engine(1).root().0 + 1;
    let mut index = 0;
    for _ in 0..KEPT_FOR_SNAPSHOTS + 2 {
        index = snapshot(&world).await;
    }
    await_signers(world.engine(2), index, &[1]).await;
    let second = world.engine(2);
    eventually("the log is compacted", || second.status().begins > needed).await;
    world.stop(1).await;
    world.enter(3, away);
    world.links.cut.lock().unwrap().clear();
    world.name(2);
    world.win().await;
    let is_installed = || world.engine(3).status().applied >= index;
    eventually("the snapshot is installed", is_installed).await;
    resumes(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_stays_down_holds_back_compaction_only_for_a_while() {
    let (mut world, signed) = signed_cluster().await;
    world.stop(3).await;
    for _ in 0..KEPT_FOR_SNAPSHOTS {
        snapshot(&world).await;
    }
    let is_compacted = || world.engine(1).status().begins > signed + 1;
    eventually("compaction goes on", is_compacted).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_voter_signs_its_file_only_after_the_others_have() {
    let (mut world, index) = signed_cluster().await;
    world.tap(|from, _, _, _| from != 3);
    let dir = world.stop(3).await;
    reboot(&mut world, 3, dir, 13).await;
    show_keys(&world, [1, 2, 13]);
    let own = || world.engine(3).0.signatures_at(index);
    eventually("the file is loaded", || own().is_some()).await;
    assert!(own().unwrap().signatures.is_empty());
    world.tap(|_, _, _, _| true);
    await_signers(world.engine(1), index, &[1, 2, 3]).await;
    world.stop(3).await;
    world.stop(2).await;
    reboot(&mut world, 2, TempDir::new().unwrap(), 12).await;
    show_keys(&world, [1, 12, 13]);
    resumes(world).await;
}

/// The node's newest snapshot with the same Merkle tree, and a state that `alter` has changed.
fn altered(log: &Log, alter: impl FnOnce(&mut State)) -> (SnapshotId, Vec<u8>) {
    let (file, schema) = (log.0.out.snapshots.newest().unwrap(), application().state);
    let Decoded {
        header, mut state, ..
    } = schema.decode(&mut file.reader(), file.id.hash).unwrap();
    alter(&mut state);
    let mut bytes = Vec::new();
    let id = state.view(header).write_to(&mut bytes).unwrap();
    let decoded = schema.decode(&mut &bytes[..], id.hash).unwrap();
    assert_eq!(
        (decoded.check(), decoded.state.log.tree.root()),
        (Ok(()), log.root().1)
    );
    (id, bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_host_has_edited_its_state_stops() {
    let (mut world, _) = signed_cluster().await;
    let (id, bytes) = altered(world.engine(3), |state| state.get_mut::<Tally>().value = 7);
    let path = world.engine(3).0.out.snapshots.path();
    let dir = world.stop(3).await;
    std::fs::write(path, [&id.hash.0[..], &bytes].concat()).unwrap();
    reboot(&mut world, 3, dir, 13).await;
    show_keys(&world, [1, 2, 13]);
    eventually("it stops", || world.engine(3).fault().is_some()).await;
    assert!(world.engine(3).0.signatures_at(id.index).is_none());
    assert_eq!([1, 2].map(|it| world.engine(it).fault()), [None, None]);
    world.end().await;
}

/// Node 1 answers every request for signatures with this list, and node 3 is down.
#[derive(Default)]
struct Liar(Mutex<Option<SnapshotSignatures>>);

impl Transport for Liar {
    fn call(
        &self,
        to: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let answer = encode(&Response::SnapshotSignatures(lock(&self.0).clone()));
        let answer = (to == Token(1)).then_some(answer);
        Box::pin(async { answer.ok_or_else(|| TransportError::unsent("it is down")) })
    }
}

/// Whether node 2 wants the snapshot that node 1 announces.
async fn accepts_announcement(
    world: &World,
    log_id: Option<synod_wire::Hash>,
    about: SnapshotId,
) -> bool {
    let (vote, offset, bytes) = (vote(1, 1, true), RESUME, Vec::new());
    let request = encode(&Request {
        term: Term(1),
        block: 1,
        log_id,
        prev_hash: None,
        rpc: Rpc::Snapshot(Chunk {
            vote,
            about,
            offset,
            bytes,
        }),
    });
    let (token, incarnation) = (Token(1), Incarnation(1));
    let answer = world
        .engine(2)
        .serve(Peer { token, incarnation }, &request)
        .await;
    match decode::<Response>(&answer).unwrap() {
        Response::Resume(0) => true,
        Response::Refused { reason, .. } if reason == "unvouched" => false,
        _ => panic!("an unexpected response"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_with_a_true_root_and_altered_state_is_refused() {
    let (mut world, index) = signed_cluster().await;
    let leader = world.engine(1).clone();
    let (true_list, log_id) = (
        leader.0.signatures_at(index).unwrap(),
        state_of(&leader).0.log_id,
    );
    let (forged, _) = altered(&leader, |state| {
        state.get_mut::<Tally>().value = 7;
        let Control::Members { mut members, .. } = member_list(1).0 else {
            unreachable!("a roster is a membership");
        };
        members[2].session = key(9).public();
        state.log.members.as_mut().unwrap().members = members;
    });
    world.links.cut.lock().unwrap().insert(1);
    world.stop(2).await;
    let (dir, (fence, _)) = (TempDir::new().unwrap(), world.door(2, Mute::Muted));
    let liar = Arc::new(Liar::default());
    let engine = World::open(settings(2, dir.path()), Arc::clone(&fence), liar.clone());
    let engine = engine.await.unwrap();
    fence.set_voter_keys(keys([1, 2, 3]));
    world.enter(2, Node { dir, fence, engine });

    let is_accepted = async |about: SnapshotId, list: SnapshotSignatures| {
        *lock(&liar.0) = Some(list);
        accepts_announcement(&world, log_id, about).await
    };
    let signed_by = |numbers: [u64; 3]| {
        let digest = digest(CLUSTER, log_id.unwrap(), forged);
        let signatures = numbers.map(|number| key(number).sign_compact(&digest).into());
        let signatures: BTreeMap<_, _> = (1..=3).map(Token).zip(signatures).collect();
        SnapshotSignatures {
            id: forged,
            signatures,
        }
    };
    assert!(
        !is_accepted(forged, signed_by([1, 9, 9])).await,
        "a key from the snapshot"
    );
    assert!(
        !is_accepted(forged, signed_by([1, 1, 1])).await,
        "the leader's own key"
    );
    assert!(
        !is_accepted(forged, signed_by([1, 2, 9])).await,
        "the receiver does not count"
    );
    assert!(
        !is_accepted(forged, true_list.clone()).await,
        "another snapshot's list"
    );
    let relabelled = SnapshotSignatures {
        id: forged,
        ..true_list.clone()
    };
    assert!(
        !is_accepted(forged, relabelled).await,
        "another snapshot's signatures"
    );
    world.nodes[&2].fence.set_voter_keys(keys([1, 2, 13]));
    assert!(
        !is_accepted(true_list.id, true_list.clone()).await,
        "a replaced session"
    );
    world.nodes[&2].fence.set_voter_keys(keys([1, 2, 3]));
    assert!(is_accepted(true_list.id, true_list).await);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_1_sends_no_request_for_signatures_in_the_background() {
    let world = World::bootstrapped_at(crate::FeatureLevel::V1).await;
    show_keys(&world, [1, 2, 3]);
    let asked = Arc::new(Mutex::new(0));
    let counter = Arc::clone(&asked);
    world.tap(move |_, _, request, _| {
        let rpc = decode::<Request>(request).unwrap().rpc;
        *lock(&counter) += u32::from(matches!(rpc, Rpc::SnapshotSignatures(_)));
        true
    });
    snapshot(&world).await;
    let index = snapshot(&world).await;
    assert!(world.engine(1).0.signatures_at(index).is_none());
    assert_eq!(*lock(&asked), 0);
    world.end().await;
}

/// Release 0.1.0 knows the requests up to `ReadTraced`, and rejects any other as malformed.
#[test]
fn the_new_requests_have_numbers_that_the_last_release_rejects() {
    let number = |rpc: Rpc| crate::format::extend(Vec::new(), &rpc)[0];
    let (size, as_note) = (1, false);
    for rpc in [Rpc::Sign { size, as_note }, Rpc::SnapshotSignatures(1)] {
        assert!(number(rpc) > number(Rpc::ReadTraced(Vec::new())));
    }
}
