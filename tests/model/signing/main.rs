//! Model checking of an application that follows the contract, while one voter lies and the voters change.
#![allow(unreachable_pub)] // a test program exports nothing

mod rules;
mod seeds;
mod world;

use rules::Change::{Add, Downgrade, Remove, Restart};
use rules::{Bounds, Change, Rule, Step};
use stateright::{Checker, HasDiscoveries, Model, Property};
use world::World;

const SAFE: &str = "no copy serves rolled-back or forked data";
const USEFUL: &str = "a copy serves under the last list of voters";

fn strict(voters: u8, changes: &[Change]) -> Bounds {
    Bounds {
        voters,
        is_strict: true,
        liars: 1,
        changes: changes.to_vec(),
        writes: 2,
        moves: 2,
        cold_starts: 1,
        prunes: false,
        without: Vec::new(),
    }
}

/// The first cold start only sets a fork apart from the anchor.
fn removal_first() -> Bounds {
    Bounds {
        cold_starts: 2,
        ..strict(4, &[Remove(1), Add(4)])
    }
}

impl Bounds {
    fn deep(self) -> Self {
        Self {
            writes: 3,
            cold_starts: 2,
            ..self
        }
    }

    fn without(self, rule: Rule) -> Self {
        let without = vec![rule];
        Self { without, ..self }
    }
}

impl Model for Bounds {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self.voters, self.is_strict)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        self.steps(world, steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        self.after(world, &step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, world: &World| !world.is_deceived),
            Property::sometimes(USEFUL, |bounds: &Self, world: &World| {
                let mut copies = world.copies.iter();
                copies.any(|it| it.own == world.served && it.view == bounds.changes.len())
            }),
        ]
    }
}

fn deceives(bounds: Bounds) -> bool {
    let checker = bounds.clone().checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let steps = checker.discovery(SAFE).map(|path| path.into_actions());
    let states = checker.unique_state_count();
    println!("{bounds:?}: {states} states, {steps:?}");
    assert!(steps.is_some() || checker.discovery(USEFUL).is_some());
    steps.is_some()
}

#[test]
fn a_liar_rolls_back_a_client_that_accepts_a_majority_of_five() {
    assert!(deceives(Bounds {
        is_strict: false,
        ..strict(5, &[]).without(Rule::Quorum)
    }));
}

#[test]
fn fixed_voters_deceive_no_client() {
    for voters in 3..=6 {
        assert!(!deceives(strict(voters, &[])));
    }
    assert!(!deceives(Bounds {
        liars: 2,
        ..strict(4, &[])
    }));
}

#[test]
fn a_replacement_deceives_no_client() {
    assert!(!deceives(strict(4, &[Add(4), Remove(1)])));
    assert!(!deceives(removal_first()));
}

#[test]
fn restarts_and_forced_cold_starts_deceive_no_client() {
    assert!(!deceives(strict(4, &[Restart(1), Restart(2)])));
    assert!(!deceives(strict(4, &[Downgrade(1)])));
    assert!(!deceives(strict(6, &[Restart(1)])));
}

#[test]
fn a_pruned_proof_deceives_no_client() {
    for bounds in [strict(4, &[Restart(1)]), strict(5, &[Remove(1)])] {
        let prunes = true;
        assert!(!deceives(Bounds { prunes, ..bounds }));
    }
}

#[test]
fn longer_runs_deceive_no_client() {
    assert!(!deceives(strict(4, &[Restart(1), Restart(2)]).deep()));
    assert!(!deceives(strict(4, &[Remove(1), Restart(2)]).deep()));
    assert!(!deceives(strict(4, &[Restart(1), Restart(2), Restart(3)])));
    assert!(!deceives(strict(
        4,
        &[Remove(1), Add(4), Remove(2), Add(5)]
    )));
    assert!(!deceives(strict(6, &[Remove(1), Remove(2)])));
}

/// A scenario in which each rule is the only obstacle.
fn needing(rule: Rule) -> Bounds {
    match rule {
        Rule::Quorum => strict(4, &[Add(4)]),
        Rule::StrictSigners => strict(4, &[Downgrade(1)]),
        Rule::Processors => Bounds {
            liars: 2,
            ..strict(4, &[])
        },
        Rule::Restart | Rule::ColdStart | Rule::AnchorWitnesses | Rule::AnchorInLog => {
            strict(4, &[Restart(1)])
        }
        Rule::CurrentVoters | Rule::FreshView => strict(4, &[Restart(1)]).deep(),
        Rule::AnchoredColdStart => strict(4, &[Restart(1), Restart(1)]).deep(),
        Rule::ViewAfterAnchor => strict(4, &[Add(4), Remove(1)]),
        Rule::HandOver => strict(6, &[Remove(1), Remove(2)]),
        Rule::AnchorList => removal_first(),
    }
}

const RULES: [Rule; 13] = [
    Rule::Quorum,
    Rule::StrictSigners,
    Rule::Processors,
    Rule::CurrentVoters,
    Rule::FreshView,
    Rule::ViewAfterAnchor,
    Rule::AnchorWitnesses,
    Rule::AnchoredColdStart,
    Rule::Restart,
    Rule::HandOver,
    Rule::ColdStart,
    Rule::AnchorInLog,
    Rule::AnchorList,
];

#[test]
fn without_any_one_rule_the_liar_deceives_a_client() {
    let unneeded = RULES
        .into_iter()
        .filter(|it| !deceives(needing(*it).without(*it)));
    assert_eq!(Vec::from_iter(unneeded), []);
}
