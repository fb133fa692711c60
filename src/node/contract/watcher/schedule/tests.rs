//! The polling schedule in virtual time.

use super::*;
use crate::contract::watcher::{PROBE_REQUESTS, VIEW_REQUESTS, may_defer};
use synod_chain::follow::ancestry_requests;

const DAY_MS: u64 = 86_400_000;
const BLOCK_TIMES_MS: [u64; 10] = [
    100, 250, 1_000, 1_600, 2_000, 4_000, 6_000, 8_400, 12_000, 60_000,
];
/// The daily limit, less what the gas check and renewals need.
const WATCHER_REQUESTS_MAX: u64 = 28_000;

/// A watcher in virtual time, on a contract that never changes.
struct Node {
    schedule: Schedule,
    now: u64,
    block_ms: u64,
    seen: u64,
    deferrals: u32,
    requests: u64,
    polls: Vec<u64>,
}

impl Node {
    fn new(block_ms: u64) -> Self {
        let mut schedule = Schedule::new(IDLE_MS);
        schedule.observe_block_time(block_ms);
        Self {
            schedule,
            now: 0,
            block_ms,
            seen: 0,
            deferrals: 0,
            requests: 0,
            polls: Vec::new(),
        }
    }

    /// Runs for `ms`, with `hints` repeated after every poll.
    fn run(&mut self, ms: u64, hints: &[Reason]) {
        let until = self.now + ms;
        loop {
            for hint in hints {
                self.schedule.hint(self.now, *hint);
            }
            let (at, reason) = self.schedule.next(self.now);
            if at > until {
                self.now = until;
                return;
            }
            self.now = at;
            self.poll(reason, false);
        }
    }

    fn poll(&mut self, reason: Option<Reason>, progress: bool) {
        let distance = self.now / self.block_ms - self.seen;
        let mut requests = reason.map_or(0, |_| PROBE_REQUESTS);
        if reason.is_none() || distance > 0 {
            requests += VIEW_REQUESTS;
        }
        if needs_newest_block(reason) || !may_defer(distance, self.deferrals) {
            requests += ancestry_requests(distance);
            self.seen += distance;
            self.deferrals = 0;
        } else {
            self.deferrals += 1;
        }
        self.requests += requests;
        self.polls.push(self.now);
        self.schedule.record(Poll {
            reason,
            started: self.now,
            ended: self.now,
            requests,
            progress,
        });
    }

    fn gaps(&self) -> Vec<u64> {
        self.polls.windows(2).map(|two| two[1] - two[0]).collect()
    }

    fn polls_at_once_for(&self, reason: Reason) -> bool {
        self.schedule.next(self.now) == (self.now, Some(reason))
    }
}

#[test]
fn an_idle_node_stays_within_the_daily_limit_at_any_block_time() {
    for block_ms in (100..30_000).step_by(100) {
        let mut node = Node::new(block_ms);
        node.run(DAY_MS, &[]);
        assert!(node.requests <= 25_000, "{block_ms} ms: {}", node.requests);
        assert!(node.gaps().iter().all(|gap| *gap == IDLE_MS));
    }
}

#[test]
fn a_concern_that_lasts_all_day_backs_off_to_routine_polls() {
    for block_ms in BLOCK_TIMES_MS {
        for concern in [Reason::Membership, Reason::Endpoint, Reason::Election] {
            let mut node = Node::new(block_ms);
            node.schedule.set_concern(0, Some(concern));
            node.run(DAY_MS, &[]);
            assert!(node.requests <= 25_000, "{block_ms} ms: {}", node.requests);
            assert_eq!(node.gaps().last(), Some(&IDLE_MS));
        }
    }
}

#[test]
fn an_election_is_polled_at_once_and_then_at_a_pace_that_suits_the_block_time() {
    for (block_ms, pace_ms) in [(250, 1_000), (3_000, 1_500), (12_000, 2_000)] {
        let mut node = Node::new(block_ms);
        node.run(10_000, &[]);
        node.schedule.set_concern(node.now, Some(Reason::Election));
        assert!(node.polls_at_once_for(Reason::Election));
        node.run(3 * pace_ms, &[]);
        assert_eq!(node.gaps(), [pace_ms; 3]);
        node.schedule.set_concern(node.now, None);
        assert_eq!(node.schedule.next(node.now), (node.now + IDLE_MS, None));
    }
}

#[test]
fn slow_polls_leave_the_endpoint_time_for_other_requests() {
    for (duration_ms, gap_ms) in [(100, 1_000), (600, 1_800), (4_000, 3_000)] {
        let (mut schedule, reason) = (Schedule::new(IDLE_MS), Some(Reason::Election));
        schedule.set_concern(0, reason);
        schedule.record(Poll {
            reason,
            started: 0,
            ended: duration_ms,
            requests: VIEW_REQUESTS,
            progress: false,
        });
        assert_eq!(schedule.next(duration_ms), (duration_ms + gap_ms, reason));
    }
}

#[test]
fn repeated_hints_back_off_and_a_later_one_is_served_at_once() {
    let mut node = Node::new(2_000);
    node.run(8_000, &[Reason::Member]);
    assert_eq!(node.gaps(), [50, 100, 200, 400, 800, 1_600, 2_000, 2_000]);
    node.run(10_000, &[]);
    node.schedule.hint(node.now, Reason::Member);
    assert!(node.polls_at_once_for(Reason::Member));
}

#[test]
fn a_flood_of_hints_is_rate_limited_and_delays_neither_routine_polls_nor_an_election() {
    for block_ms in BLOCK_TIMES_MS {
        for hint in [Reason::UnknownPeer, Reason::Member] {
            let mut node = Node::new(block_ms);
            node.run(DAY_MS, &[hint]);
            let requests = node.requests;
            assert!(
                requests <= WATCHER_REQUESTS_MAX,
                "{block_ms} ms: {requests}"
            );
            assert!(node.gaps().iter().all(|gap| *gap <= IDLE_MS));
            node.run(PACE_MAX_MS, &[]);
            node.schedule.set_concern(node.now, Some(Reason::Election));
            let (at, _) = node.schedule.next(node.now);
            assert!(at <= node.now + PACE_MAX_MS);
        }
    }
}

#[test]
fn unknown_peers_cannot_use_up_the_budget_of_members() {
    let mut node = Node::new(2_000);
    node.run(DAY_MS, &[Reason::UnknownPeer]);
    node.schedule.hint(node.now, Reason::Member);
    assert!(node.polls_at_once_for(Reason::Member));
}

#[test]
fn a_flapping_concern_is_rate_limited() {
    let mut node = Node::new(2_000);
    while node.now < DAY_MS {
        node.schedule.set_concern(node.now, Some(Reason::Suspicion));
        node.run(2_000, &[]);
        node.schedule.set_concern(node.now, None);
        node.run(3_000, &[]);
    }
    assert!(node.requests <= WATCHER_REQUESTS_MAX, "{}", node.requests);
}

#[test]
fn progress_restores_the_budget_and_the_pace() {
    let mut node = Node::new(2_000);
    node.schedule.set_concern(0, Some(Reason::Election));
    node.run(DAY_MS, &[Reason::Member]);
    node.poll(Some(Reason::Member), true);
    let paced = (node.now + PACE_MIN_MS, Some(Reason::Election));
    assert_eq!(node.schedule.next(node.now), paced);
    node.schedule.hint(node.now, Reason::Member);
    assert!(node.polls_at_once_for(Reason::Member));
}

#[test]
fn a_routine_poll_does_not_answer_the_hint_of_a_member() {
    let mut node = Node::new(2_000);
    node.schedule.hint(0, Reason::Member);
    node.schedule.hint(0, Reason::UnknownPeer);
    node.poll(None, false);
    assert!(node.polls_at_once_for(Reason::Member));
    node.poll(Some(Reason::Member), false);
    assert_eq!(node.schedule.next(0), (IDLE_MS, None));
}

#[test]
fn futile_hints_do_not_delay_the_news_of_an_election() {
    let mut node = Node::new(2_000);
    node.schedule.set_concern(0, Some(Reason::Election));
    node.run(5_000, &[Reason::Member]);
    let longest = node.polls.windows(2).map(|it| it[1] - it[0]).max();
    assert_eq!(longest, Some(ELECTION_HINT_GAP_MS));
}
