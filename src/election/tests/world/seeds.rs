//! Random runs with crashes, partitions, loss, pauses, chain outages and stale disks. The invariants must hold at every
//! step, and after the faults end all nodes must follow one leader.

use crate::story::history;
use crate::world::{Bugs, World, pair};
use std::collections::BTreeSet;
use synod_election::{Event, RollbackTolerance};
use synod_wire::Token;

pub const TROUBLE_MS: u64 = 42_000;
pub const TROUBLES_MAX: u64 = 16;
const END_MS: u64 = 62_000;
/// The time to a leader after the faults end: a cold start, one lost election with its grace period, and lost frames.
const LEADERSHIP_MS: u64 = 9_000;
/// The time until all nodes follow it. A signer of a lost election keeps its promise for 15 s plus a second of slack.
const SETTLED_MS: u64 = 19_500;

pub struct Run {
    pub world: World,
    /// The node whose stale disk is not repaired yet. No second rollback may overlap with it.
    pub repairing: Option<Token>,
    joined: bool,
    leadership_after: Option<u64>,
    settled_after: Option<u64>,
}

impl Run {
    fn with(seed: u64, bugs: Bugs) -> Self {
        let mut run = Self::new(seed);
        run.world.bugs = bugs;
        run.world.contract.one_ballot_elects = bugs.one_ballot_elects;
        run
    }

    /// Whether `survive` would fail.
    fn is_bad(&self) -> bool {
        let late = |after: Option<u64>, most| after.is_none_or(|ms| ms > most);
        let slow =
            late(self.leadership_after, LEADERSHIP_MS) || late(self.settled_after, SETTLED_MS);
        slow || !self.world.judge.violations.is_empty()
    }

    fn new(seed: u64) -> Self {
        let mut run = Self::of([3, 3, 3, 5, 1][usize::try_from(seed % 5).unwrap()], seed);
        if seed % 2 == 1 {
            run.world.tolerance = RollbackTolerance::Default;
        }
        run
    }

    /// `n` nodes on a network that the seed determines.
    pub fn of(n: u64, seed: u64) -> Self {
        let mut world = World::new(n, seed);
        world.network.delay_max_ms = world.rng.between(2, 40);
        world.network.loss_percent = world.rng.between(0, 20);
        Self {
            world,
            repairing: None,
            joined: false,
            leadership_after: None,
            settled_after: None,
        }
    }

    fn play(mut self) -> Self {
        for token in self.world.tokens() {
            self.world.start(token);
        }
        let mut trouble_at = self.world.rng.between(3_000, 6_000);
        let zero = self.world.now;
        let mut healed = None;
        while self.world.now < zero + END_MS {
            self.world.advance(50);
            if self.world.rng.percent(10) {
                self.world.write();
            }
            let at = self.world.now - zero;
            if at < TROUBLE_MS && at >= trouble_at {
                trouble_at = at + self.world.rng.between(300, 5_000);
                self.trouble();
            }
            if at >= TROUBLE_MS && healed.is_none() {
                self.heal();
                healed = Some(self.world.now);
            }
            if let Some(since) = healed {
                let after = self.world.now - since;
                if self.world.is_leading().is_some() {
                    self.leadership_after.get_or_insert(after);
                }
                if self.world.is_settled() {
                    self.settled_after.get_or_insert(after);
                }
            }
        }
        self
    }

    fn trouble(&mut self) {
        if self.waits_for_repair() {
            return;
        }
        let token = self.anybody();
        let what = self.world.rng.between(0, TROUBLES_MAX);
        self.befall(token, what);
    }

    pub fn waits_for_repair(&mut self) -> bool {
        let speaks = |c: &synod_election::Cluster| c.mute().may_speak();
        let repaired = self.repairing.is_none_or(|token| {
            let cluster = &self.world.nodes[&token].cluster;
            cluster.as_ref().is_some_and(speaks)
        });
        if repaired {
            self.repairing = None;
        }
        !repaired
    }

    pub fn anybody(&mut self) -> Token {
        let all = self.world.tokens();
        self.world.rng.one_of(&all)
    }

    /// Injects the fault with this number, up to [`TROUBLES_MAX`]. Most faults affect this node.
    pub fn befall(&mut self, token: Token, what: u64) {
        match what {
            0 | 1 => self.world.kill(token),
            2 => self
                .world
                .tokens()
                .into_iter()
                .for_each(|t| self.world.kill(t)),
            3 | 4 => self.start_the_dead(),
            5 => self.cut(token, true, true),
            6 => {
                let udp = self.world.rng.percent(50);
                self.cut(token, udp, !udp)
            }
            7 => self.clear(),
            8 => self
                .world
                .nodes
                .values_mut()
                .for_each(|n| n.rpc_down = true),
            9 => self.world.node(token).rpc_down = true,
            10 => {
                let paused = self.world.nodes[&token].paused;
                self.world.node(token).paused = !paused
            }
            11 => self.older_disk(token),
            12 => self.late_joiner(),
            _ => self.call(token),
        }
        for token in self.world.tokens() {
            if self.world.rng.percent(30) {
                let disk = self.world.nodes[&token].engine.disk.clone();
                self.world.node(token).backup = disk;
            }
        }
    }

    pub fn start_the_dead(&mut self) {
        for token in self.world.tokens() {
            let node = &self.world.nodes[&token];
            if node.cluster.is_none() && node.boots_at.is_none() {
                self.world.start(token);
            }
        }
    }

    /// One operator asks for an election, and sometimes a second one.
    fn call(&mut self, token: Token) {
        self.world.tell_if_up(token, Event::CallElection);
        if self.world.rng.percent(20) {
            let all = self.world.tokens();
            let other = self.world.rng.one_of(&all);
            self.world.tell_if_up(other, Event::CallElection);
        }
    }

    /// One per history, once there is a log.
    fn late_joiner(&mut self) {
        let bootstrapped = self.world.contract.view.elected_block != 0;
        if bootstrapped && !std::mem::replace(&mut self.joined, true) {
            let token = self.world.add();
            self.world.start(token);
            self.world.note(format!("{token}: joins late"));
        }
    }

    pub fn cut(&mut self, token: Token, udp: bool, links: bool) {
        for other in self.world.all_but(token) {
            if udp {
                self.world.network.udp_cut.insert(pair(token, other));
            }
            if links {
                self.world.network.links_cut.insert(pair(token, other));
            }
        }
        self.world
            .note(format!("{token}: cut off, udp {udp}, links {links}"));
    }

    pub fn clear(&mut self) {
        self.world.network.heal();
        for node in self.world.nodes.values_mut() {
            node.rpc_down = false;
            node.paused = false;
            node.clocks.wall_ahead_ms = 0;
        }
        self.world
            .note("the network and the chain are well".to_owned());
    }

    /// Only when nothing else is broken, and a majority is left.
    fn older_disk(&mut self, token: Token) {
        let world = &self.world;
        if !world.is_settled() || world.nodes.len() < 3 || world.has_future_entry() {
            return;
        }
        self.clear();
        self.world.kill(token);
        let disk = if self.world.rng.percent(30) {
            Default::default()
        } else {
            self.world.nodes[&token].backup.clone()
        };
        self.world.node(token).engine.disk = disk;
        self.world.start(token);
        self.repairing = Some(token);
        self.world.note(format!("{token}: older disk"));
    }

    pub fn heal(&mut self) {
        self.clear();
        self.start_the_dead();
        self.world.network.loss_percent = self.world.network.loss_percent.min(5);
    }

    /// Counts elections after a hand-over, those that changed the leader, and late joiners that got a seat.
    fn what_people_did(&self) -> (usize, usize, usize) {
        let notices = |line: &String| line[7..].to_owned();
        let lines: BTreeSet<String> = self.world.trace.iter().map(notices).collect();
        let mut before = None;
        let (mut forced, mut moved) = (0, 0);
        for (term, leader) in &self.world.contract.elections {
            let named = format!(": term {term} is handed over to {leader}");
            let by_hand_over = lines.iter().any(|line| line.ends_with(&named));
            forced += usize::from(by_hand_over);
            moved += usize::from(by_hand_over && before != Some(*leader));
            before = Some(*leader);
        }
        let seats = lines
            .iter()
            .filter(|line| line.starts_with("contract: ") && line.contains(" seats "));
        (forced, moved, seats.count())
    }

    /// FNV-1a over the readable history.
    pub fn hash(&self) -> u64 {
        let bytes = self.world.trace.iter().flat_map(|line| line.bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    }
}

/// Shifts a long search's seeds by `SYNOD_TEST_SEED`, which is new in each run by `.ci/search`.
#[expect(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
pub fn shifted(seeds: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let shift = std::env::var("SYNOD_TEST_SEED").map_or(0, |it| it.parse().expect("a number"));
    seeds.start + shift..seeds.end + shift
}

/// Checks each seed. Returns the number of forced elections, of those that changed the leader, and of late joiners that
/// became voters.
fn survive(seeds: std::ops::Range<u64>) -> (usize, usize, usize) {
    let (mut office, mut settled, mut diverged) = ((0, 0), (0, 0), 0);
    let (mut elections, mut handed, mut moved, mut seated) = (0, 0, 0, 0);
    for seed in seeds {
        let run = Run::new(seed).play();
        let broken = &run.world.judge.violations;
        assert!(broken.is_empty(), "{}\nseed {seed}", history(&run.world));
        let after = |ms: Option<u64>| ms.unwrap_or(u64::MAX);
        let slow =
            after(run.leadership_after) > LEADERSHIP_MS || after(run.settled_after) > SETTLED_MS;
        let took = (run.leadership_after, run.settled_after);
        assert!(
            !slow,
            "{}\nseed {seed}: too slow after healing: {took:?}",
            history(&run.world)
        );
        office = office.max((after(took.0), seed));
        settled = settled.max((after(took.1), seed));
        diverged += run.world.diverged;
        elections += run.world.contract.elections.len();
        let (forced, to_another, seats) = run.what_people_did();
        handed += forced;
        moved += to_another;
        seated += seats;
    }
    println!("slowest office, settled (ms, seed): {office:?}, {settled:?}; diverged {diverged}");
    println!(
        "elections {elections}, forced {handed}, of them to another node {moved}; late joiners seated {seated}"
    );
    (handed, moved, seated)
}

/// The random runs prove nothing unless these events occur. The seeds are fixed, because a few new ones may lack them.
#[test]
#[ignore = ".ci/search"]
fn random_runs_include_hand_overs_and_late_joiners() {
    let mut total = (0, 0, 0);
    let are_included = (8..200).any(|seed| {
        let (handed, moved, seated) = survive(seed..seed + 1);
        total = (total.0 + handed, total.1 + moved, total.2 + seated);
        total.0 > 10 && total.1 > 2 && total.2 > 10
    });
    assert!(are_included, "{total:?}");
}

#[test]
fn a_few_seeds_keep_every_invariant() {
    survive(0..2);
}

#[test]
#[ignore = ".ci/search"]
fn many_seeds_keep_every_invariant() {
    survive(shifted(2..34));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (one, two) = (Run::new(7).play(), Run::new(7).play());
    assert_eq!(one.hash(), two.hash());
    assert_ne!(one.hash(), Run::new(8).play().hash());
}

const BUG_WITHIN_SEEDS: u64 = 200;

/// With any one rule disabled, these runs soon fail. Ranking by id alone takes the longest, at 166 seeds. `swarm.rs`
/// finds the bugs that need a rarer order of events, and `known_bugs.rs` has their transcripts.
#[test]
#[ignore = ".ci/search"]
fn random_histories_find_a_missing_rule_within_a_few_seeds() {
    let goes_wrong = |seed: &u64, bugs: Bugs| Run::with(*seed, bugs).play().is_bad();
    let finds = |what: &str, bugs: Bugs| {
        let seed = (0..BUG_WITHIN_SEEDS).find(|seed| goes_wrong(seed, bugs));
        report_bug(what, seed);
    };
    let none = Bugs::default();
    let rank = Bugs {
        rank_is_the_id: true,
        ..none
    };
    finds("the highest id leads, however little it has", rank);
    let terms = Bugs {
        terms_are_not_compared: true,
        ..none
    };
    finds("whoever led once leads on", terms);
    let well = (0..10).all(|seed| !goes_wrong(&seed, none));
    assert!(well, "and with all rules they go well");
}

/// Prints how many seeds it took to find a planted bug, and fails if none did.
pub fn report_bug(what: &str, seed: Option<u64>) {
    let seed = seed.unwrap_or_else(|| panic!("nobody misses the rule: {what}"));
    println!("known bug: {what}: found within {} seeds", seed + 1);
}

/// A search of any size: `SYNOD_SEEDS` sets the number of seeds, and `SYNOD_SEEDS_FROM` shifts them.
#[test]
#[expect(clippy::disallowed_methods, reason = "the caller chooses the seeds")]
#[ignore = ".ci/search"]
fn further_seeds_keep_every_promise() {
    let number = |name: &str, or: u64| {
        std::env::var(name).map_or(or, |n| n.parse().expect("a number of seeds"))
    };
    let (from, count) = (number("SYNOD_SEEDS_FROM", 0), number("SYNOD_SEEDS", 20));
    let seeds = |from: u64, count: u64| 200 + from..200 + from + count;
    survive(seeds(from, count));
    crate::swarm::survive(seeds(from / 4, count / 4));
    crate::gray::survive(seeds(from / 2, count / 2));
}
