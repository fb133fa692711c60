//! The schedule in virtual time, one second a step.

use super::*;

const HOUR_S: u64 = 3_600;
const START_S: u64 = 1_800_000_000;

struct Node {
    schedule: Schedule,
    facts: Facts,
    now: u64,
}

fn at(size: u64) -> Position {
    Position {
        recovery_term: Term(0),
        size,
    }
}

impl Node {
    /// Its ten entries have just been anchored.
    fn new() -> Self {
        Self::with(Facts {
            block_s: START_S,
            anchored: at(10),
            anchored_s: START_S,
            applied: at(10),
            cold_start_index: 0,
            is_recovering: false,
        })
    }

    fn with(facts: Facts) -> Self {
        let mut schedule = Schedule::new(HOUR_S * 1_000, 2 * HOUR_S * 1_000);
        schedule.observe(0, facts);
        Self {
            schedule,
            facts,
            now: 0,
        }
    }

    fn step(&mut self, local_s: u64, block_s: u64, entries: u64) {
        self.now += local_s * 1_000;
        self.facts.block_s += block_s;
        self.facts.applied.size += entries;
        self.schedule.observe(self.now, self.facts);
    }

    fn mine(&mut self, position: Position) {
        (self.facts.anchored, self.facts.anchored_s) = (position, self.facts.block_s);
        self.schedule.attempted(self.now, Attempt::Mined);
        self.step(0, 0, 0);
    }

    fn is_due(&self) -> bool {
        self.schedule.is_due(self.now)
    }

    fn is_overdue(&self) -> bool {
        self.schedule.is_overdue(self.now)
    }

    /// Leads for a day, and counts the attempts.
    fn day(&mut self, entries_a_second: u64, outcome: Attempt) -> u64 {
        let mut attempts = 0;
        for _ in 0..24 * HOUR_S {
            self.step(1, 1, entries_a_second);
            assert!(outcome != Attempt::Mined || !self.is_overdue());
            assert!(self.schedule.batches.len() <= BATCHES_MAX);
            attempts += u64::from(self.is_due());
            match outcome {
                _ if !self.is_due() => {}
                Attempt::Mined => self.mine(self.facts.applied),
                Attempt::Unsigned | Attempt::Failed => self.schedule.attempted(self.now, outcome),
            }
        }
        attempts
    }
}

#[test]
fn a_busy_cluster_anchors_once_an_interval_and_an_idle_one_never() {
    let mut node = Node::new();
    assert_eq!(node.day(5, Attempt::Mined), 24);
    assert_eq!(node.day(0, Attempt::Mined), 0);
    node.step(1, 1, 1);
    assert!(node.is_due() && !node.is_overdue());
}

#[test]
fn failing_transactions_are_retried_rarely() {
    let mut node = Node::new();
    let attempts = node.day(5, Attempt::Failed);
    assert!((270..300).contains(&attempts), "{attempts}");
    assert!(node.is_overdue());
    node.mine(node.facts.applied);
    assert!(!node.is_overdue());
}

#[test]
fn the_first_anchor_and_a_recovery_do_not_wait_for_the_interval() {
    let mut node = Node::new();
    node.step(1, 1, 1);
    assert!(!node.is_due());
    node.facts.applied = Position {
        recovery_term: Term(4),
        size: 7,
    };
    node.step(1, 1, 0);
    assert!(node.is_due());
    assert!(
        Node::with(Facts {
            anchored: at(0),
            ..Node::new().facts
        })
        .is_due()
    );
}

#[test]
fn either_clock_alone_makes_the_anchor_due_and_overdue() {
    for (local_s, block_s) in [(1, 0), (0, 1)] {
        let mut node = Node::new();
        node.step(0, 0, 1);
        let mut seconds_until = |holds: fn(&Node) -> bool| {
            (1..3 * HOUR_S).find(|_| {
                node.step(local_s, block_s, 0);
                holds(&node)
            })
        };
        assert_eq!(seconds_until(Node::is_due), Some(HOUR_S));
        assert_eq!(seconds_until(Node::is_overdue), Some(HOUR_S + block_s));
    }
}

#[test]
fn a_chain_that_mined_nothing_for_a_day_does_not_age_a_new_entry() {
    let mut node = Node::new();
    node.step(24 * HOUR_S, 0, 1);
    node.step(1, 24 * HOUR_S, 0);
    assert_eq!(node.schedule.waited_ms(node.now), Some(1_000));
}

#[test]
fn old_transactions_that_are_released_one_by_one_do_not_hide_a_growing_backlog() {
    let mut node = Node::new();
    let overdue_after = (1..=12).find(|hour| {
        (0..HOUR_S).for_each(|_| node.step(1, 1, 1));
        node.mine(at(10 + hour * 600));
        node.is_overdue()
    });
    assert_eq!(overdue_after, Some(3));
}

#[test]
fn a_restart_resets_no_timer() {
    let mut node = Node::with(Facts {
        block_s: START_S + 3 * HOUR_S,
        applied: at(0),
        is_recovering: true,
        ..Node::new().facts
    });
    assert!(!node.is_overdue());
    node.facts.is_recovering = false;
    node.step(1, 0, 20);
    assert!(node.is_overdue() && node.is_due());
    node.mine(at(15));
    assert!(!node.is_overdue());
}

#[test]
fn an_anchor_that_a_reorganisation_removes_is_sent_again() {
    let mut node = Node::new();
    let before = node.facts;
    node.step(HOUR_S, HOUR_S, 1);
    node.mine(at(11));
    node.step(60, 60, 0);
    assert!(!node.is_due());
    (node.facts.anchored, node.facts.anchored_s) = (before.anchored, before.anchored_s);
    node.step(0, 0, 0);
    assert!(node.is_due() && !node.is_overdue());
    node.step(HOUR_S, 0, 0);
    assert!(node.is_overdue());
}

#[test]
fn a_cold_start_is_due_at_once_until_an_anchor_contains_it() {
    let mut node = Node::new();
    node.facts.cold_start_index = 12;
    node.step(1, 1, 2);
    assert!(node.is_due());
    node.mine(at(11));
    node.step(60, 60, 0);
    assert!(node.is_due());
    node.mine(at(12));
    node.step(60, 60, 1);
    assert!(!node.is_due());
}
