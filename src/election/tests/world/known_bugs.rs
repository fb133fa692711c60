//! Checks the simulation itself: it must find three injected bugs, and the same scenarios must pass without them.
//! `swarm.rs` finds the same bugs with random faults.

use crate::story::{check_with, history};
use crate::world::Bugs;

/// A slow leader's late entry reaches a signer between its ballot and the contract's decision.
#[test]
fn a_fence_that_ignores_the_promise_makes_the_winner_lose_the_raft_vote() {
    let lost = |gate_ignores_promise| {
        let bugs = Bugs {
            gate_ignores_promise,
            ..Bugs::default()
        };
        let world = check_with("bug_promise.txt", bugs);
        assert!(world.judge.violations.is_empty(), "{}", history(&world));
        world.judge.lost_elections()
    };
    assert_eq!(
        lost(false),
        Vec::new(),
        "elected by live signers, so it wins in the engine"
    );
    assert!(!lost(true).is_empty(), "the bug is found");
}

/// The winner lacks what the leader writes after its own ballot, and here it needs that leader's vote.
#[test]
fn writing_after_a_hand_over_makes_the_winner_lose_the_raft_vote() {
    let lost = |leader_keeps_writing| {
        let bugs = Bugs {
            leader_keeps_writing,
            ..Bugs::default()
        };
        let world = check_with("bug_pen.txt", bugs);
        assert!(world.judge.violations.is_empty(), "{}", history(&world));
        world.judge.lost_elections()
    };
    assert_eq!(lost(false), Vec::new(), "its pen is down");
    assert!(!lost(true).is_empty(), "the bug is found");
}

/// Trusting a stale disk loses acknowledged writes.
#[test]
fn a_restarted_node_that_skips_recovery_loses_acknowledged_writes() {
    let violations = |restarts_unmuted| {
        let bugs = Bugs {
            restarts_unmuted,
            ..Bugs::default()
        };
        check_with("bug_unmuted.txt", bugs).judge.violations
    };
    assert_eq!(violations(false), Vec::<String>::new());
    let found = violations(true);
    assert!(
        found.iter().any(|v| v.contains("committed")),
        "the bug is found: {found:?}"
    );
}
