//! Seeded gray failures in clusters of one to five nodes: partial and one-way partitions, hung disks, stale disks and
//! deactivated voters. Clients write all the time. Besides the safety rules of `judge.rs`, these hold while the faults
//! last:
//!
//! - A connected, healthy majority acknowledges a write within [`COMMIT_MS`].
//! - After [`DETECT_MS`] without a new fault, the log confirms every election that is paid for.
//! - After [`STALL_MS`] without an acknowledged write, every node reports a stall.
//!
//! After the faults end, the cluster settles and no node reports a stall.

use crate::engine::{Body, Disk};
use crate::seeds::{report_bug, shifted};
use crate::story::history;
use crate::world::{Bugs, World, pair};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use synod_election::{Cluster, RollbackTolerance, Stall};
use synod_wire::{Term, Token};

const SEEDS: u64 = 40;
/// Rounds of faults in one history. The cluster is repaired after half of them.
const ROUNDS: u64 = 3;
const POLL_MS: u64 = 100;
const WRITE_EVERY_MS: u64 = 500;
/// Covers the detection of a hung disk, link probes that time out, and one lost election.
const COMMIT_MS: u64 = 15_000;
/// A hung disk is detected 3 s after the next write, and heartbeats then spread the news.
const DETECT_MS: u64 = 5_000;
const STALL_MS: u64 = 5_000;
/// The time that the winner of an election has to commit its TermStart.
const CONFIRM_MS: u64 = 5_000;
const SETTLE_MS: u64 = 30_000;
/// Long enough for a leader to hand over to a higher id, which it does after 30 s.
const LONG_ROUND_MS: u64 = 40_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    PartialPartition,
    OneWayPartition,
    LinksOnly,
    Isolation,
    HungFsync,
    StalledApply,
    Crash,
    Restart,
    ChainOutage,
    Deactivation,
    StaleDisk,
    StaleMajority,
}

const FAULTS: [Fault; 12] = [
    Fault::PartialPartition,
    Fault::OneWayPartition,
    Fault::LinksOnly,
    Fault::Isolation,
    Fault::HungFsync,
    Fault::StalledApply,
    Fault::Crash,
    Fault::Restart,
    Fault::ChainOutage,
    Fault::Deactivation,
    Fault::StaleDisk,
    Fault::StaleMajority,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Safety,
    NoCommit,
    FutileElection,
    UnreportedStall,
    FalseStall,
    NotSettled,
}

struct Gray {
    world: World,
    /// When the last fault began or ended.
    changed_at: u64,
    /// Since when a healthy majority has been connected without acknowledging a write.
    able_since: u64,
    /// When the nodes last reported a stall or had none to report.
    truthful_at: u64,
    /// The index of the last committed TermStart, and when it was committed.
    confirmed: (usize, u64),
    /// The newest term that was checked for an election.
    term: Term,
    /// Elections that the log must confirm, and when they were mined.
    unconfirmed: Vec<(Term, u64)>,
    /// The node with a stale disk, until it has caught up.
    stale: Option<Token>,
    injected: Vec<Fault>,
    longest_outage_ms: u64,
}

impl Gray {
    fn new(seed: u64, bugs: Bugs) -> Self {
        let size = [3, 4, 5, 3, 2, 4, 5, 3, 4, 1, 3][usize::try_from(seed % 11).unwrap()];
        let mut world = World::new(size, seed);
        world.bugs = bugs;
        if seed % 2 == 1 {
            world.tolerance = RollbackTolerance::Default;
        }
        world.network.delay_max_ms = world.rng.between(2, 40);
        world.network.loss_percent = world.rng.one_of(&[0, 0, 5, 10]);
        Self {
            changed_at: world.now,
            able_since: world.now,
            truthful_at: world.now,
            world,
            confirmed: (0, 0),
            term: Term(0),
            unconfirmed: Vec::new(),
            stale: None,
            injected: Vec::new(),
            longest_outage_ms: 0,
        }
    }

    fn play(&mut self) -> Result<(), Failure> {
        self.repair()?;
        for round in 1..=ROUNDS {
            for _ in 0..self.world.rng.between(1, 3) {
                let fault = self.world.rng.one_of(&FAULTS);
                self.inject(fault)?;
                let pause_ms = self.world.rng.between(0, 2_000);
                self.run(pause_ms)?;
            }
            self.hold()?;
            if round == ROUNDS || self.world.rng.percent(50) {
                self.repair()?;
            }
        }
        Ok(())
    }

    /// Leaves the faults in place until every check has had its time.
    fn hold(&mut self) -> Result<(), Failure> {
        let long = self.world.rng.percent(10);
        self.run(if long {
            LONG_ROUND_MS
        } else {
            STALL_MS + 2_000
        })?;
        if !self.is_committing() {
            self.run(DETECT_MS + CONFIRM_MS)?;
        }
        // `check_progress` ends this loop after COMMIT_MS.
        while !self.is_committing() && self.world.can_elect_without_cold_start() {
            self.run(POLL_MS)?;
        }
        Ok(())
    }

    fn is_committing(&self) -> bool {
        self.world.now - self.world.clients.acknowledged_at <= WRITE_EVERY_MS
    }

    fn run(&mut self, ms: u64) -> Result<(), Failure> {
        for _ in 0..ms / POLL_MS {
            if self.world.now.is_multiple_of(WRITE_EVERY_MS) {
                self.world.write();
            }
            self.world.advance(POLL_MS);
            self.stale.take_if(|token| self.world.is_unmuted(*token));
            if !self.world.judge.violations.is_empty() {
                return Err(Failure::Safety);
            }
            self.check_progress()?;
            self.check_elections()?;
            self.check_stall_is_reported()?;
        }
        Ok(())
    }

    fn check_progress(&mut self) -> Result<(), Failure> {
        let world = &self.world;
        if !world.can_elect_without_cold_start() {
            self.able_since = world.now;
        }
        let since = self.able_since.max(world.clients.acknowledged_at);
        let outage_ms = world.now - since.max(self.changed_at);
        self.longest_outage_ms = self.longest_outage_ms.max(outage_ms);
        require(outage_ms <= COMMIT_MS, Failure::NoCommit)
    }

    fn check_elections(&mut self) -> Result<(), Failure> {
        let world = &self.world;
        // A node cannot know that its disk hangs before it has something to write.
        let mut engines = world.nodes.values().map(|node| &node.engine);
        if engines.any(|engine| engine.hang.is_some() && !engine.has_backlog()) {
            self.unconfirmed.clear();
        } else if world.now - self.changed_at >= DETECT_MS {
            let new = world.contract.elections.range(Term(self.term.0 + 1)..);
            self.unconfirmed
                .extend(new.map(|(term, _)| (*term, world.now)));
        }
        self.term = world.contract.view.term;
        self.unconfirmed.retain(|(term, _)| {
            let mut entries = world.judge.truth.iter().rev();
            !entries.any(|entry| matches!(&entry.body, Body::TermStart(t, ..) if t == term))
        });
        let overdue = |(_, at): &(Term, u64)| world.now - at > CONFIRM_MS;
        require(
            !self.unconfirmed.iter().any(overdue),
            Failure::FutileElection,
        )
    }

    fn check_stall_is_reported(&mut self) -> Result<(), Failure> {
        let world = &self.world;
        // A new leader may have a stalled apply loop, which takes another detection.
        let newest = world.judge.truth.last();
        if newest.is_some_and(|it| matches!(it.body, Body::TermStart(..)))
            && self.confirmed.0 != world.judge.truth.len()
        {
            self.confirmed = (world.judge.truth.len(), world.now);
        }
        let since = world.clients.acknowledged_at.max(self.changed_at);
        let since = since.max(self.confirmed.1);
        if world.now - since <= STALL_MS || self.stalls().all(|stall| stall.is_some()) {
            self.truthful_at = world.now;
        }
        // When a stall ends, the next write is acknowledged only a moment later.
        let wrong_ms = world.now - self.truthful_at;
        require(wrong_ms <= 2 * WRITE_EVERY_MS, Failure::UnreportedStall)
    }

    /// What each running node reports.
    fn stalls(&self) -> impl Iterator<Item = Option<Stall>> {
        let clusters = self.world.nodes.values().flat_map(|node| &node.cluster);
        clusters.map(Cluster::stall)
    }

    fn changed(&mut self, what: String) {
        self.changed_at = self.world.now;
        self.unconfirmed.clear();
        self.world.note(format!("FAULT: {what}"));
    }

    /// Ends all faults, waits for the cluster to settle, and backs up every disk.
    fn repair(&mut self) -> Result<(), Failure> {
        self.world.network.heal();
        for token in self.world.tokens() {
            let node = self.world.node(token);
            (node.rpc_down, node.engine.hang) = (false, None);
            if node.cluster.is_none() {
                self.world.start(token);
            }
        }
        self.changed("none".to_owned());
        self.run(WRITE_EVERY_MS)?;
        while !self.world.is_settled() || !self.is_committing() {
            let waited_ms = self.world.now - self.changed_at;
            require(waited_ms <= SETTLE_MS, Failure::NotSettled)?;
            self.recover_stale_disk();
            self.run(POLL_MS)?;
        }
        // An election that began during the fault may still finish.
        self.run(2_000)?;
        let since = self.world.now;
        while self.reports_a_stall() {
            require(self.world.now - since <= STALL_MS, Failure::FalseStall)?;
            self.run(POLL_MS)?;
        }
        for node in self.world.nodes.values_mut() {
            node.backup = node.engine.disk.clone();
        }
        Ok(())
    }

    /// The signer of a failed election is left out. It rejects the leader's appends until its ballot expires.
    fn reports_a_stall(&self) -> bool {
        let mut clusters = self.world.nodes.values().flat_map(|node| &node.cluster);
        let is_bound = |it: &Cluster| it.promise().is_some_and(|p| self.world.now < p.until_ms);
        clusters.any(|cluster| cluster.stall().is_some() && !is_bound(cluster))
    }

    /// Follows the advice of a node that names a stale disk. All nodes are present, so nothing may be lost.
    fn recover_stale_disk(&mut self) {
        let named = self.stalls().find_map(|stall| match stall {
            Some(Stall::ColdStart { stale, .. }) => stale.first().copied(),
            _ => None,
        });
        if let Some(cluster) = named.and_then(|token| self.world.node(token).cluster.as_mut()) {
            cluster.accept_loss();
        }
    }

    fn inject(&mut self, fault: Fault) -> Result<(), Failure> {
        let world = &mut self.world;
        let mut members = world.tokens();
        members.retain(|token| !world.nodes[token].deactivated);
        let leader = world.is_leading().filter(|_| world.rng.percent(50));
        let token = leader.unwrap_or_else(|| world.rng.one_of(&members));
        let happened = match fault {
            Fault::PartialPartition | Fault::OneWayPartition | Fault::LinksOnly => {
                self.cut_some_pairs(fault)
            }
            Fault::Isolation => self.isolate(&[token]),
            Fault::HungFsync => self.at(token, |world| world.node(token).engine.hang_fsync()),
            Fault::StalledApply => self.at(token, |world| world.node(token).engine.hang_apply()),
            Fault::Crash => self.at(token, |world| world.kill(token)),
            Fault::Restart => self.at(token, |world| restart(world, token, None)),
            Fault::ChainOutage => self.at(token, |world| world.node(token).rpc_down = true),
            Fault::Deactivation => self.deactivate(token),
            Fault::StaleDisk => self.roll_back(token),
            Fault::StaleMajority => self.hide_writes_from_a_majority()?,
        };
        if happened {
            self.injected.push(fault);
            self.changed(format!("{fault:?} (node {token})"));
        }
        Ok(())
    }

    /// Applies the fault if the node is running.
    fn at(&mut self, token: Token, fault: impl FnOnce(&mut World)) -> bool {
        let running = self.world.is_up(token);
        if running {
            fault(&mut self.world);
        }
        running
    }

    fn cut_some_pairs(&mut self, fault: Fault) -> bool {
        let world = &mut self.world;
        let percent = world.rng.between(15, 50);
        let mut pairs = Vec::new();
        for a in world.tokens() {
            pairs.extend(world.all_but(a).into_iter().map(|b| (a, b)));
        }
        pairs.retain(|(a, b)| fault == Fault::OneWayPartition || a < b);
        pairs.retain(|_| world.rng.percent(percent));
        for &(a, b) in &pairs {
            if fault == Fault::OneWayPartition {
                world.network.one_way.insert((a, b));
            } else if fault == Fault::LinksOnly {
                world.network.links_cut.insert(pair(a, b));
            } else {
                world.network.cut(a, b);
            }
        }
        world.note(format!("cut: {pairs:?}"));
        !pairs.is_empty()
    }

    /// Cuts the group off from all other nodes.
    fn isolate(&mut self, group: &[Token]) -> bool {
        let mut others = self.world.tokens();
        others.retain(|token| !group.contains(token));
        for inside in group {
            for outside in &others {
                self.world.network.cut(*inside, *outside);
            }
        }
        !others.is_empty()
    }

    /// At most one voter is deactivated, and only if the others are a majority of the log without it.
    fn deactivate(&mut self, token: Token) -> bool {
        let world = &mut self.world;
        let possible = world.nodes.len() >= 3 && world.contract.view.former.is_empty();
        // With a stale disk as well, three voters would have two faulty ones for good.
        let possible = possible && (world.nodes.len() > 3 || world.tolerance == NO_TOLERANCE);
        if possible {
            world.kill(token);
            world.deactivate(token);
        }
        possible
    }

    fn tolerates_a_stale_disk(&self) -> bool {
        let world = &self.world;
        world.tolerance != NO_TOLERANCE && world.nodes.len() > 1 && self.stale.is_none()
    }

    /// Restarts the node from its backup, whatever other faults there are.
    fn roll_back(&mut self, token: Token) -> bool {
        let tolerated = self.tolerates_a_stale_disk();
        if tolerated {
            let backup = self.world.nodes[&token].backup.clone();
            restart(&mut self.world, token, Some(backup));
            self.stale = Some(token);
        }
        tolerated
    }

    /// A bare majority acknowledges writes. One of its followers then loses them and joins the nodes that never had
    /// them, which makes a majority without the writes.
    fn hide_writes_from_a_majority(&mut self) -> Result<bool, Failure> {
        if !self.tolerates_a_stale_disk() {
            return Ok(false);
        }
        self.repair()?;
        let Some(leader) = self.world.is_leading() else {
            return Ok(false);
        };
        let mut behind = self.world.all_but(leader);
        behind.retain(|token| !self.world.nodes[token].deactivated);
        behind.truncate(behind.len() / 2 + 1);
        let Some(victim) = behind.pop() else {
            return Ok(false);
        };
        self.isolate(&behind);
        self.changed(format!("{behind:?} fall behind"));
        self.run(1_500)?;
        self.world.network.heal();
        behind.push(victim);
        self.isolate(&behind);
        Ok(self.roll_back(victim))
    }

    fn report(&self) -> String {
        let stalls: Vec<_> = self.stalls().collect();
        let world = &self.world;
        let logs = world.nodes.values().map(|n| n.engine.disk.position());
        format!(
            "{}\nat {}: stalls {stalls:?}\nlogs {:?}\ntolerance {:?}, loss {} %",
            history(world),
            world.now - 1_000,
            logs.map(|at| (at.raft_term, at.index)).collect::<Vec<_>>(),
            world.tolerance,
            world.network.loss_percent
        )
    }
}

const NO_TOLERANCE: RollbackTolerance = RollbackTolerance::Disks(0);

fn restart(world: &mut World, token: Token, disk: Option<Disk>) {
    world.kill(token);
    if let Some(disk) = disk {
        world.node(token).engine.disk = disk;
    }
    world.start(token);
}

fn require(holds: bool, failure: Failure) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(failure) }
}

/// Checks each seed, and returns the kinds of fault that were injected.
pub fn survive(seeds: Range<u64>) -> Vec<String> {
    let (mut injected, mut longest, mut failed) = (BTreeMap::new(), (0, 0), Vec::new());
    for seed in seeds {
        let mut gray = Gray::new(seed, Bugs::default());
        if let Err(failure) = gray.play() {
            println!("{}\ngray seed {seed}: {failure:?}\n", gray.report());
            failed.push((seed, failure));
        }
        longest = longest.max((gray.longest_outage_ms, seed));
        for fault in gray.injected {
            *injected.entry(fault).or_insert(0) += 1;
        }
    }
    println!("longest outage of a healthy majority (ms, seed): {longest:?}; faults {injected:?}");
    assert_eq!(failed, []);
    injected.keys().map(|fault| format!("{fault:?}")).collect()
}

/// The seeds are fixed, because a few new ones may lack a kind of fault.
#[test]
#[ignore = ".ci/search"]
fn gray_runs_include_every_kind_of_fault() {
    let mut kinds = BTreeSet::new();
    let are_included = (10..200).any(|seed| {
        kinds.extend(survive(seed..seed + 1));
        kinds.len() == FAULTS.len()
    });
    assert!(are_included, "{kinds:?}");
}

#[test]
fn a_few_gray_failures_are_survived() {
    survive(0..2);
}

#[test]
#[ignore = ".ci/search"]
fn many_gray_failures_are_survived() {
    survive(shifted(2..SEEDS));
}

/// Rare combinations of faults that the seeds above do not reach.
#[test]
fn gray_failures_regressions() {
    for seed in [1_457, 1_842, 1_897, 2_037] {
        survive(seed..seed + 1);
    }
}

/// Expects a seed to catch a planted bug. It starts with `known_seed`, and tries others only if a change to the protocol
/// has altered that run.
fn finds(what: &str, known_seed: u64, bugs: Bugs, failure: Failure) {
    let mut seeds = known_seed..200;
    let found = seeds.find(|seed| Gray::new(*seed, bugs).play() == Err(failure));
    report_bug(what, found);
}

#[test]
fn gray_seeds_find_a_stall_that_is_not_reported() {
    let bugs = Bugs {
        disk_faults_are_hidden: true,
        ..Bugs::default()
    };
    finds(
        "a hung disk goes unnoticed",
        3,
        bugs,
        Failure::UnreportedStall,
    );
}

#[test]
fn gray_seeds_find_elections_that_the_log_cannot_confirm() {
    let bugs = Bugs {
        probes_always_succeed: true,
        ..Bugs::default()
    };
    finds(
        "candidates ignore dead links",
        1,
        bugs,
        Failure::FutileElection,
    );
}

#[test]
fn gray_seeds_find_writes_lost_to_a_stale_disk() {
    let bugs = Bugs {
        tolerance_is_ignored: true,
        ..Bugs::default()
    };
    finds(
        "the rollback tolerance is ignored",
        5,
        bugs,
        Failure::Safety,
    );
}
