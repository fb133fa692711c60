//! Swarm testing (Groce et al., ISSTA 2012): each seed selects a subset of the faults and their rate, because faults
//! that are always on hide rare ones. Some faults are *plots*, which wait for the moment at which a missing rule
//! matters. Each disabled rule is detected within [`SEEDS`] seeds, and with all rules the same seeds pass.

use crate::engine::{Body, Entry};
use crate::seeds::{Run, TROUBLE_MS, TROUBLES_MAX, report_bug, shifted};
use crate::story::history;
use crate::world::{Bugs, STEP_MS, World, pair};
use synod_election::{Event, RollbackTolerance};
use synod_wire::Token;

/// The number within which each bug is found.
const SEEDS: u64 = 40;
/// `PROMISE_SLACK_MS` in `election/voter.rs`.
const PROMISE_SLACK_MS: u64 = 1_000;
/// `STALLED_MAX_MS` in `leadership/check_quorum.rs`.
const STALLED_MAX_MS: u64 = 4_000;
/// `FAILED_TERMS` in `recovery/cold_start.rs`.
const FAILED_TERMS: u64 = 4;
/// How long a plot waits for its moment.
const REST_MS: u64 = 8_000;
/// Wall-clock offsets. Most exceed the skew that other nodes tolerate.
const CLOCKS_MS: [i64; 4] = [-7_200_000, -90_000, 90_000, 7_200_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plot {
    SetClocks,
    LateEntries,
    OlderDisk,
    HandOver,
}

const PLOTS: [Plot; 4] = [
    Plot::SetClocks,
    Plot::LateEntries,
    Plot::OlderDisk,
    Plot::HandOver,
];

struct Swarm {
    run: Run,
    /// See `Run::befall`.
    troubles: Vec<u64>,
    plots: Vec<Plot>,
    pause_max_ms: u64,
    /// Plots that found their moment.
    struck: Vec<Plot>,
    well_after: Option<u64>,
}

impl Swarm {
    fn new(seed: u64, bugs: Bugs) -> Self {
        let mut run = Run::of(if seed % 4 == 3 { 5 } else { 3 }, seed);
        run.world.bugs = bugs;
        run.world.contract.one_ballot_elects = bugs.one_ballot_elects;
        let rng = &mut run.world.rng;
        let troubles = (0..=TROUBLES_MAX).filter(|_| rng.percent(50)).collect();
        let plots = PLOTS.into_iter().filter(|_| rng.percent(60)).collect();
        let pause_max_ms = rng.between(500, 5_000);
        Self {
            run,
            troubles,
            plots,
            pause_max_ms,
            struck: Vec::new(),
            well_after: None,
        }
    }

    fn play(mut self) -> Self {
        for token in self.run.world.tokens() {
            self.run.world.start(token);
        }
        let end = self.run.world.now + TROUBLE_MS;
        self.live(4_000);
        while self.run.world.now < end {
            let pause = self.run.world.rng.between(300, self.pause_max_ms);
            self.live(pause);
            self.strike();
        }
        self.run.heal();
        self.well_after = self.recover();
        self
    }

    /// Time passes, and clients write now and then.
    fn live(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.run.world.advance(50);
            if self.run.world.rng.percent(10) {
                self.run.world.write();
            }
        }
    }

    fn strike(&mut self) {
        if self.run.waits_for_repair() {
            return;
        }
        let token = self.run.anybody();
        if !self.plots.is_empty() && self.run.world.rng.percent(50) {
            let plot = self.run.world.rng.one_of(&self.plots);
            let struck = match plot {
                Plot::SetClocks => self.set_clocks(token),
                Plot::LateEntries => self.late_entries(),
                Plot::OlderDisk => self.older_disk(),
                Plot::HandOver => self.hand_over(),
            };
            self.struck.extend(struck.map(|()| plot));
        } else if !self.troubles.is_empty() {
            let what = self.run.world.rng.one_of(&self.troubles);
            self.run.befall(token, what);
        }
    }

    /// Waits for a healthy, idle cluster, and returns its leader. `None` if that takes too long.
    fn at_rest(&mut self) -> Option<Token> {
        self.run.clear();
        self.run.start_the_dead();
        let end = self.run.world.now + REST_MS;
        while self.run.world.now < end && !self.run.world.is_settled() {
            self.run.world.advance(50);
        }
        // Lets the last write reach every node.
        self.run.world.advance(500);
        let leader = self.run.world.is_leading();
        leader.filter(|_| self.run.world.is_settled())
    }

    /// Sets the clock of one node, or of all, as when they share a machine.
    fn set_clocks(&mut self, token: Token) -> Option<()> {
        let world = &mut self.run.world;
        let ahead_ms = world.rng.one_of(&CLOCKS_MS);
        match world.rng.between(0, 3) {
            0 => {
                let ms = world.rng.between(50, 5_000);
                world.jump(token, ms);
            }
            1 => world.set_clocks(&[token], ahead_ms),
            _ => world.set_clocks(&world.tokens(), ahead_ms),
        }
        Some(())
    }

    /// The leader's heartbeats are lost, and its entries reach all nodes but the next candidate. The others sign, and
    /// then a client writes.
    fn late_entries(&mut self) -> Option<()> {
        let leader = self.at_rest()?;
        let next = *self.run.world.all_but(leader).last()?;
        self.run.cut(leader, true, false);
        let links = &mut self.run.world.network.links_cut;
        links.insert(pair(leader, next));
        self.write_when_signed(3_000);
        self.run.clear();
        Some(())
    }

    /// Two of three nodes hold an acknowledged write. One gets a stale disk while the other is away. The absence is too
    /// short for a cold start, which would be allowed to lose the write (`tests/model/elections/limits.rs`).
    fn older_disk(&mut self) -> Option<()> {
        let leader = self.at_rest()?;
        let mut others = self.run.world.all_but(leader);
        if self.run.world.rng.percent(50) {
            others.reverse();
        }
        let [behind, robbed] = others[..] else {
            return None;
        };
        let world = &mut self.run.world;
        let backup = world.nodes[&robbed].engine.disk.clone();
        world.network.links_cut.insert(pair(leader, behind));
        for _ in 0..world.rng.between(1, 4) {
            world.write();
        }
        world.advance(400);
        let is_older = world.nodes[&leader].engine.disk.committed > backup.log.len();
        self.run.cut(leader, true, true);
        let world = &mut self.run.world;
        // A node that has just heard the leader would notice its absence sooner.
        world.advance(100);
        world.kill(robbed);
        world.node(robbed).engine.disk = backup;
        world.start(robbed);
        let away_ms = world.rng.between(3_300, 3_700);
        world.advance(away_ms);
        self.run.clear();
        self.run.repairing = Some(robbed);
        is_older.then_some(())
    }

    /// A leader hands over to a higher id while clients write, with so few nodes up that the successor needs its vote.
    fn hand_over(&mut self) -> Option<()> {
        let mut leader = self.at_rest()?;
        let highest = *self.run.world.tokens().last()?;
        if leader == highest {
            // It returns as a follower.
            self.run.world.kill(leader);
            self.run.world.advance(2_500);
            leader = self.at_rest().filter(|leader| *leader != highest)?;
        }
        let mut others = self.run.world.all_but(leader);
        others.retain(|token| *token != highest);
        let needed = self.run.world.tokens().len() / 2 + 1;
        for token in others.into_iter().skip(needed - 2) {
            self.run.world.kill(token);
        }
        self.run.world.advance(1_000);
        self.run.world.tell_if_up(leader, Event::CallElection);
        self.write_when_signed(2_000);
        self.run.start_the_dead();
        Some(())
    }

    /// Clients write to the leader, but only right after a node has signed for the next one.
    fn write_when_signed(&mut self, ms: u64) {
        let world = &mut self.run.world;
        world.signed_at = None;
        for _ in 0..ms / STEP_MS {
            world.advance(STEP_MS);
            if world.signed_at.is_some_and(|at| world.now - at < 400) {
                world.write();
            }
        }
    }

    /// The milliseconds after the faults end until all nodes follow a leader and a new write commits.
    fn recover(&mut self) -> Option<u64> {
        let world = &mut self.run.world;
        let (since, before) = (world.now, world.writes);
        let is_new = |entry: &Entry| matches!(entry.body, Body::Write(id) if id > before);
        let deadline = since + recovery_max_ms(world);
        while world.now < deadline {
            world.advance(50);
            world.write();
            if world.is_settled() && world.judge.truth.iter().rev().any(is_new) {
                return Some(world.now - since);
            }
        }
        None
    }

    fn is_bad(&self) -> bool {
        let judge = &self.run.world.judge;
        self.well_after.is_none() || !judge.violations.is_empty() || !judge.outvoted.is_empty()
    }
}

/// The time after the faults end within which all nodes follow a leader and a write commits.
fn recovery_max_ms(world: &World) -> u64 {
    let settings = &world.settings;
    // A leader whose appends are rejected holds on, lets the others stand first, and then collects its own ballots.
    let turn_ms = 2 * settings.ok_wait_ms + settings.gather_ms;
    let failed_term_ms = settings.fail_ms + STALLED_MAX_MS + turn_ms + settings.gather_ms;
    if world.has_future_entry() {
        // The node with those entries has the longest log, so it may win each election until a cold start. The present
        // term fails, then those that are counted, and then the one in which the cold start begins.
        (1 + FAILED_TERMS + 1) * failed_term_ms + settings.cold_start_wait_ms + settings.gather_ms
    } else {
        // A signer of a lost election rejects appends until its ballot expires, which can cost a term.
        settings.ballot_ttl_s * 1_000 + PROMISE_SLACK_MS + failed_term_ms
    }
}

pub fn survive(seeds: std::ops::Range<u64>) {
    let (mut slowest, mut struck) = ((0, 0), Vec::new());
    let many = seeds.end - seeds.start >= SEEDS / 2;
    for seed in seeds {
        let swarm = Swarm::new(seed, Bugs::default()).play();
        let world = &swarm.run.world;
        assert!(
            !swarm.is_bad(),
            "{}\nseed {seed}: well after {:?} ms; elected and outvoted in terms {:?}; {:?}",
            history(world),
            swarm.well_after,
            world.judge.outvoted,
            world.judge.violations
        );
        slowest = slowest.max((swarm.well_after.unwrap_or(u64::MAX), seed));
        struck.extend(swarm.struck);
    }
    let counts = PLOTS.map(|plot| struck.iter().filter(|p| **p == plot).count());
    println!("slowest to be well (ms, seed): {slowest:?}; {PLOTS:?} struck {counts:?} times");
    // A plot that never runs proves nothing.
    assert!(!many || counts.iter().all(|count| *count > 0));
}

#[test]
fn a_small_swarm_keeps_every_invariant() {
    survive(0..8);
}

#[test]
#[ignore = ".ci/search"]
fn the_whole_swarm_keeps_every_invariant() {
    survive(shifted(0..SEEDS));
}

/// The old leader signs a ballot just before it hears the candidate's heartbeat again.
#[test]
fn a_promise_holds_for_a_candidate_that_has_just_returned() {
    survive(37..38);
}

/// The leader's last entry reaches a follower that has already signed for the successor, and the successor only later.
#[test]
fn a_successor_gets_the_leaders_last_entry_before_it_is_elected() {
    survive(4021..4022);
}

/// Of four nodes one is recovering, and the leader's last entries are dated 90 s ahead. It wins one term after another,
/// until the followers' clocks are within 60 s of them.
#[test]
fn a_leader_whose_entries_are_dated_ahead_leads_once_time_has_caught_up() {
    survive(3034..3035);
}

/// Of four nodes one is muted, and one has entries dated two hours ahead. The other two need one of them.
#[test]
fn a_cold_start_replaces_a_winner_whose_entries_are_rejected() {
    for tolerance in [0, 1] {
        let mut swarm = Swarm::new(542, Bugs::default());
        swarm.run.world.tolerance = RollbackTolerance::Disks(tolerance);
        let swarm = swarm.play();
        assert!(!swarm.is_bad(), "{}", history(&swarm.run.world));
    }
}

#[test]
fn the_same_swarm_seed_gives_the_same_run() {
    let hash = |seed| Swarm::new(seed, Bugs::default()).play().run.hash();
    assert_eq!(hash(5), hash(5));
    assert_ne!(hash(5), hash(6));
}

fn finds(what: &str, bugs: Bugs) {
    let found = (0..SEEDS).find(|seed| Swarm::new(*seed, bugs).play().is_bad());
    report_bug(what, found);
}

#[test]
fn the_swarm_finds_that_one_ballot_elects() {
    let bugs = Bugs {
        one_ballot_elects: true,
        ..Bugs::default()
    };
    finds("everybody elects himself", bugs);
}

#[test]
fn the_swarm_finds_a_fence_that_ignores_the_promise() {
    let bugs = Bugs {
        gate_ignores_promise: true,
        ..Bugs::default()
    };
    finds("a ballot binds nobody", bugs);
}

#[test]
fn the_swarm_finds_that_restarted_nodes_are_not_muted() {
    let bugs = Bugs {
        restarts_unmuted: true,
        ..Bugs::default()
    };
    finds("whoever restarts votes at once", bugs);
}

#[test]
fn the_swarm_finds_a_leader_that_writes_on_after_handing_over() {
    let bugs = Bugs {
        leader_keeps_writing: true,
        ..Bugs::default()
    };
    finds("a leader writes on after handing over", bugs);
}

/// A clock error of two hours would block writes for two hours.
#[test]
fn the_swarm_finds_followers_that_believe_their_clock_more_than_the_log() {
    let bugs = Bugs {
        only_the_clock_counts: true,
        ..Bugs::default()
    };
    finds("followers believe their clock more than the log", bugs);
}
