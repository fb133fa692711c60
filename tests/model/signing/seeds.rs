//! Random runs of the same model, with more changes and writes than an exhaustive search can have.

use crate::rules::{Bounds, Change, Request, Step};
use crate::world::World;
use crate::{RULES, needing, strict};
use std::ops::Range;

const SEEDS: u64 = 500;
const RUNS_PER_SEED: usize = 50;
const STEPS: usize = 40;
/// The kinds of a run's first steps. Chance alone rarely leaves a paused copy behind a successor that has served.
const OPENINGS: [&[usize]; 5] = [
    &[],
    &[],
    &[3, 3, 2, 4],
    &[3, 3, 2, 4, 0, 2, 0],
    &[3, 3, 0, 2, 4],
];

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % bound as u64) as usize
    }
}

/// Up to six changes of four or six voters. The contract keeps between three and six.
fn scenario(rng: &mut Rng) -> Bounds {
    let voters = [4, 4, 6][rng.below(3)];
    let (mut honest, mut changes) = (Vec::from_iter(1..voters), Vec::new());
    for new in (voters..).take(1 + rng.below(6)) {
        let at = rng.below(honest.len());
        changes.push(match rng.below(3) {
            0 if honest.len() > 2 => Change::Remove(honest.remove(at)),
            1 if honest.len() < 5 => {
                honest.push(new);
                Change::Add(new)
            }
            _ => Change::Restart(honest[at]),
        });
    }
    Bounds {
        prunes: rng.below(4) == 0,
        ..strict(voters, &changes)
    }
}

fn kind(step: &Step) -> usize {
    match step {
        Step::Change | Step::Forget(_) => 0,
        Step::Move(..) => 1,
        Step::Anchor(..) => 2,
        Step::Answer(_, _, Request::Start(_)) => 3,
        Step::Answer(_, _, Request::Serve(_)) => 4,
        Step::Answer(_, _, Request::Commit { .. }) => 5,
    }
}

/// How many sessions a step involves. The liar gains from leaving out as many as it can.
fn sessions(step: &Step) -> usize {
    match step {
        Step::Change | Step::Forget(_) => 0,
        Step::Move(set, _) | Step::Anchor(set, _) | Step::Answer(set, ..) => {
            set.count_ones() as usize
        }
    }
}

/// Takes a deceiving step whenever there is one. Returns the last state and the steps.
fn run(bounds: &Bounds, rng: &mut Rng) -> (World, Vec<Step>) {
    let (mut world, mut taken) = (World::new(bounds.voters, bounds.is_strict), Vec::new());
    let opening = OPENINGS[rng.below(OPENINGS.len())];
    while taken.len() < STEPS && !world.is_deceived {
        let (mut steps, mut rank) = (Vec::new(), [(); 6].map(|()| 1 + rng.below(1_000)));
        if let Some(&kind) = opening.get(taken.len()) {
            rank[kind] = 0;
        }
        bounds.steps(&world, &mut steps);
        let possible = |step: &Step| Some((bounds.after(&world, step)?, step.clone()));
        let mut answers = steps.iter().filter(|it| kind(it) > 2).filter_map(possible);
        let deceiving = answers.find(|it| it.0.is_deceived);
        steps.sort_by_cached_key(|it| (rank[kind(it)], 100 * sessions(it).max(2) + rng.below(130)));
        let Some((next, step)) = deceiving.or_else(|| steps.iter().find_map(possible)) else {
            break;
        };
        world = next;
        taken.push(step);
    }
    (world, taken)
}

/// The first seed with which a copy is deceived, and the number of writes that copies have made until then.
fn search(seeds: Range<u64>, choose: impl Fn(&mut Rng) -> Bounds) -> (Option<u64>, usize) {
    let mut writes = 0;
    for seed in seeds {
        let mut rng = Rng(seed);
        for _ in 0..RUNS_PER_SEED {
            let bounds = choose(&mut rng);
            let bounds = Bounds {
                writes: 3 + rng.below(6),
                cold_starts: 4,
                moves: 2 + 2 * bounds.changes.len() as u8,
                ..bounds
            };
            let (world, steps) = run(&bounds, &mut rng);
            writes += world.writes.len() - 1;
            if world.is_deceived {
                println!("seed {seed} of {bounds:?}: {steps:?}");
                return (Some(seed), writes);
            }
        }
    }
    (None, writes)
}

#[test]
fn random_liars_deceive_no_client() {
    let first = std::env::var("SYNOD_TEST_SEED").map_or(0, |it| it.parse().unwrap());
    let (seed, writes) = search(first..first + SEEDS, scenario);
    println!("seeds {first}..{}: {writes} writes", first + SEEDS);
    assert_eq!(seed, None);
    assert!(writes > SEEDS as usize * RUNS_PER_SEED);
}

#[test]
fn random_liars_find_each_planted_breach() {
    let is_missed = |rule: &_| {
        search(0..SEEDS, |_| needing(*rule).without(*rule))
            .0
            .is_none()
    };
    assert_eq!(Vec::from_iter(RULES.into_iter().filter(is_missed)), []);
}
