//! A compromised leader calls its own new entries committed, so that they are not checked.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_only_the_leader_calls_committed_are_still_checked() {
    let (engine, fence, _dir) = seated_follower().await;
    // Node 3 reports its commit index in heartbeats.
    let node_3_has = |index| fence.update(|s| s.committed = [(Token(3), index)].into());
    // The leader tries to replace all keys, form a quorum of one, and expire all trades and idempotency keys.
    let members = || vec![member_list(2, 1, &[1, 2, 3, 9])];
    let quorum = || vec![voters(1, 2, &[&[1]], &[1])];
    let time = || vec![written_at(wall_ms() + 7_200_000, 2)];
    node_3_has(2);
    for (expected, entries) in [
        ("unconfirmed", members()),
        ("unconfirmed_voters", quorum()),
        ("clock_ahead", time()),
    ] {
        assert_eq!(offered(&engine, entries, 2).await, expected);
    }
    assert_eq!(engine.status().position.index, 2, "nothing of it is held");
    node_3_has(3);
    let answer = offered(&engine, members(), 2).await;
    assert_eq!(answer, "Success", "a majority has it");
    engine.close().await;
}
