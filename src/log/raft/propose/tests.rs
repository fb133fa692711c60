//! Refusals that depend on the timing of an election, and the time that entries are stamped with.

use super::*;
use crate::format::rpc::{Request, Rpc, decode};
use crate::tests::entry;
use crate::tests::world::{TIMEOUT, World, start_of, up};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The followers have voted but not answered a heartbeat yet. Raft then refuses entries, and reports an expired lease.
#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_right_after_an_election_waits_for_the_first_heartbeat() {
    let mut world = World::bootstrapped().await;
    world.agree(0).await;
    let heard = Arc::new(AtomicBool::new(false));
    let open = Arc::clone(&heard);
    world.tap(move |from, _, request, _| {
        let request = decode::<Request>(request).unwrap();
        from != 3 || open.load(Ordering::SeqCst) || !matches!(request.rpc, Rpc::Append(_))
    });
    world.name(3);
    world.win().await;
    let engine = world.engine(3);
    let soon = Instant::now() + Duration::from_secs(1);
    let refused = engine
        .0
        .write_all(&[Ok(entry(0, up(3)).body().to_vec().into())], soon)
        .await;
    assert!(matches!(refused[..], [Err(Unwritten::Lease)]));
    let proposed = engine.propose(start_of(world.term, 3), TIMEOUT);
    let (done, ()) = futures_util::join!(proposed, async { heard.store(true, Ordering::SeqCst) });
    assert_eq!(done.unwrap().outcome, Outcome::TermStarted(true));
    world.count(1).await;
    world.agree(1).await;
    world.end().await;
}

/// Another node may have led between the leadership check and the entry's arrival in Raft.
#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_from_a_lost_leadership_is_not_written_after_reelection() {
    let mut world = World::bootstrapped().await;
    world.count(1).await;
    world.agree(1).await;
    let leadership = |world: &World| {
        let leader = world.engine(1).0.raft.as_leader().unwrap();
        leader.to_committed_leader_id()
    };
    let before = leadership(&world);
    world.elect(3).await;
    world.agree(1).await;
    world.elect(1).await;
    assert_ne!(leadership(&world), before);
    let entry = || entry(wall_ms(), up(1));
    let engine = &world.engine(1).0;
    let until = Instant::now() + TIMEOUT;
    let late = engine.write_in(before, entry(), until).await.unwrap();
    assert!(matches!(
        written(late.await.unwrap()),
        Err(Unwritten::Final(ProposeError::NotLeader { .. }))
    ));
    let now = engine.write_in(leadership(&world), entry(), until).await;
    assert!(written(now.unwrap().await.unwrap()).is_ok());
    world.agree(2).await;
    world.end().await;
}

#[test]
fn a_wrong_clock_in_one_term_does_not_affect_the_next() {
    let mut stamp = Stamp::default();
    assert_eq!(stamp.earliest(Some(Term(3)), 10), 10, "the log's own time");
    stamp.newest_ms = 7_200_000;
    assert_eq!(
        stamp.earliest(Some(Term(3)), 20),
        7_200_000,
        "no entry goes back"
    );
    assert_eq!(
        stamp.earliest(Some(Term(5)), 30),
        30,
        "nobody took what we wrote then"
    );
}
