//! What a state machine gets from the log: batching, forwarding, linearizable reads and snapshots.

use super::world::{CLUSTER, TIMEOUT, World, eventually};
use super::{Notes, Tally, Up};
use crate::format::rpc::{Request, Rpc, decode};
use crate::*;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use synod_wire::{Address, Token};

fn notes(world: &World, token: u64) -> Handle<Notes> {
    world.engine(token).handle()
}

fn copy(world: &World, token: u64) -> Notes {
    notes(world, token).read_local(|state| Notes::clone(state))
}

/// Writes `count` notes of `len` bytes at once, and returns the indexes of their entries.
async fn write(notes: &Handle<Notes>, count: u64, len: usize) -> BTreeSet<u64> {
    let writes = (0..count).map(|key| notes.submit((key, "x".repeat(len))));
    let responses = join_all(writes).await.into_iter();
    responses.map(|response| response.unwrap().0).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_forward_writes_and_read_them_linearizably() {
    let world = World::bootstrapped().await;
    let mut previous = None;
    for round in 0..12 {
        let text = format!("version {round}");
        let written = notes(&world, 1 + round % 3).submit((7, text.clone())).await;
        assert_eq!(written.unwrap().1, previous);
        previous = Some(text);
        let reader = notes(&world, 1 + (round + 1) % 3);
        let read = reader.read(|state| state.notes.get(&7).cloned()).await;
        assert_eq!(read.unwrap(), previous);
    }
    // The other state machine shares the log, and has seen none of this.
    let (author, counts) = ([2; 20], vec![5]);
    assert_eq!(world.engine(2).submit(Up { author, counts }).await, Ok(5));
    world.agree(5).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_refuses_local_and_forwarded_writes_but_not_the_leaders_own_entries() {
    let world = World::bootstrapped().await;
    world.nodes[&1].fence.pause_writes(Some("of a test"));
    for token in [1, 2] {
        let refused = notes(&world, token).submit((7, String::new())).await;
        assert_eq!(refused.unwrap_err().pause_reason(), Some("of a test"));
    }
    world.count(1).await;
    world.nodes[&1].fence.pause_writes(None);
    assert!(copy(&world, 1).notes.is_empty());
    write(&notes(&world, 2), 1, 1).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_serves_no_linearizable_read() {
    let world = World::bootstrapped().await;
    world.agree(0).await;
    world.links.cut.lock().unwrap().insert(3);
    write(&notes(&world, 1), 1, 1).await;
    let stale = notes(&world, 3);
    assert!(stale.read_local(|state| state.notes.is_empty()));
    let read = stale.read(|state| state.notes.len()).await;
    assert!(matches!(read, Err(ProposeError::Unavailable { .. })));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_an_index_ends_when_raft_stops() {
    let world = World::bootstrapped().await;
    let log = notes(&world, 3);
    let (waited, ()) = tokio::join!(log.wait_applied(u64::MAX, TIMEOUT), world.end());
    let why = "Raft has stopped".to_owned();
    assert_eq!(waited, Err(ProposeError::Unavailable { why }));
}

#[tokio::test]
async fn concurrent_commands_share_entries_up_to_the_size_limit() {
    let world = World::bootstrapped().await;
    let notes = notes(&world, 1);
    assert!(write(&notes, 500, 10).await.len() < 10);
    let entries = write(&notes, 30, ENTRY_LEN_MAX / 4).await;
    assert!((2..30).contains(&entries.len()), "{entries:?}");
    let oversized = notes.submit((0, "x".repeat(LARGE_ENTRY_LEN_MAX))).await;
    assert!(matches!(oversized, Err(ProposeError::Unavailable { .. })));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_command_is_never_written() {
    let world = World::bootstrapped().await;
    let (author, counts) = ([1; 20], Vec::new());
    let (invalid, before) = (Up { author, counts }, world.engine(1).root());
    let proposed = world.propose(1, Proposal::Command(invalid.clone())).await;
    assert!(matches!(proposed, Err(ProposeError::Unavailable { .. })));
    for token in [1, 2] {
        let why = world
            .engine(token)
            .submit(invalid.clone())
            .await
            .unwrap_err();
        assert!(
            matches!(&why, ProposeError::Unavailable { why } if why.contains("nothing to add"))
        );
    }
    assert_eq!(world.engine(1).root(), before);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_write_whose_response_is_lost_has_an_unknown_outcome() {
    let world = World::bootstrapped().await;
    world.tap(|_, _, request, response| {
        response.is_none()
            || !matches!(
                decode::<Request>(request).unwrap().rpc,
                Rpc::Write { .. } | Rpc::Writes { .. }
            )
    });
    let written = notes(&world, 2).submit((1, "lost".to_owned())).await;
    assert!(matches!(written, Err(ProposeError::Unknown { .. })));
    assert_eq!(copy(&world, 1).notes[&1], "lost");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_a_restart_and_reaches_a_new_member_by_snapshot() {
    let mut world = World::bootstrapped().await;
    world.count(3).await;
    write(&notes(&world, 2), 20, 1_000).await;
    world.grow(600).await;
    eventually("the log is compacted", || {
        world.engine(1).status().begins > 30
    })
    .await;
    write(&notes(&world, 3), 2, 5).await;
    world.agree(603).await;
    let expected = copy(&world, 1);
    assert_eq!((expected.notes.len(), expected.memberships), (20, 1));

    // The restarted node has only its own disk.
    let dir = world.stop(3).await;
    world.links.cut.lock().unwrap().insert(3);
    world.restart(3, dir).await;
    assert_eq!(copy(&world, 3), expected);
    world.links.cut.lock().unwrap().clear();

    world.join(4).await;
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(MembersStep::Promoted(Token(4))).await;
    world.agree(603).await;
    assert!(world.engine(4).status().begins > 30, "it got a snapshot");
    let memberships = 2;
    assert_eq!(
        copy(&world, 4),
        Notes {
            memberships,
            ..expected
        }
    );
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_with_other_state_machines_refuses_the_directory() {
    let mut world = World::bootstrapped().await;
    // Once with the level entry in the log, and once after it is compacted.
    for (grow, value) in [(1, 1), (400, 401)] {
        world.grow(grow).await;
        world.agree(value).await;
        let is_compacted = || world.engine(3).status().begins > 1;
        eventually("the log is compacted", || is_compacted() == (grow > 1)).await;
        let dir = world.stop(3).await;
        let other = Application::default().with::<Tally>();
        let opened = Files::open(dir.path().into(), CLUSTER, Token(3), other).await;
        let why = opened.err().unwrap().to_string();
        assert!(why.contains("[notes (tag 200)]"), "{why}");
        world.restart(3, dir).await;
        world.engine(3).read_barrier(None, TIMEOUT).await.unwrap();
    }
    world.end().await;
}

#[test]
#[should_panic(expected = "tally cannot use entry tag 3")]
fn a_tag_belongs_to_one_state_machine() {
    let _ = Application::default().with::<Tally>().with::<Tally>();
}

/// A kind of write for [`Tally`] that uses the tag of [`Notes`].
#[derive(serde::Serialize, serde::Deserialize)]
struct Step(u8);

impl Batchable for Step {
    type Machine = Tally;
    type Response = u64;
    const TAG: Option<u8> = Some(Notes::TAG);
    const NOUN: &'static str = "a step";

    fn validate(&self) -> Result<(), &'static str> {
        Ok(())
    }

    fn pack(Address(author): Address, steps: Vec<Self>) -> Vec<Up> {
        let counts = steps.into_iter().map(|step| vec![step.0]);
        counts.map(|counts| Up { author, counts }).collect()
    }

    fn unpack(values: Vec<u64>) -> Result<Vec<u64>, String> {
        Ok(values)
    }
}

#[test]
#[should_panic(expected = "the write tag Some(200) is taken")]
fn a_tag_belongs_to_one_kind_of_write() {
    let both = Application::default().with::<Tally>().with::<Notes>();
    let _ = both.with_batcher::<Step>();
}

#[test]
#[should_panic(expected = "tally is not part of the application")]
fn a_kind_of_write_needs_its_state_machine() {
    let _ = Application::default().with_batcher::<Step>();
}
