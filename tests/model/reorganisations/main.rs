//! Model checking of shallow reorganisations together with one disk that forgets its vote and its log.
#![allow(unreachable_pub)] // a test program exports nothing

mod rules;

use rules::{Bounds, Rule, State, Step};
use stateright::{Checker, HasDiscoveries, Model, Property};

const SAFE: &str = "no acknowledged write is lost";
const USEFUL: &str = "the restarted node catches up with a successor";

const FIVE: Bounds = Bounds {
    voters: 5,
    candidates: 2,
    elections: 2,
    reorganisations: 1,
    raft_terms: 3,
    has_window: false,
    knows_loss: false,
    without: &[],
};
const FAST: Bounds = Bounds {
    has_window: true,
    ..FIVE
};
const THREE: Bounds = Bounds { voters: 3, ..FAST };
const LOST_DISK: Bounds = Bounds {
    knows_loss: true,
    ..THREE
};

impl Model for Bounds {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Forget);
        steps.extend((1..=self.elections).map(Step::Reorganise));
        for at in 0..self.candidates {
            steps.push(Step::Elect(at));
            steps.extend((1..=state.head).map(|view| Step::Read(at, view)));
            if self.has_window {
                steps.extend(self.quorums(at, 0).map(|set| Step::Round(at, set)));
            }
            if state.won(at).is_some() {
                steps.extend(self.quorums(at, 1).map(|set| Step::Campaign(at, set)));
                for witness in 0..self.voters {
                    steps.extend(
                        self.quorums(at, 0)
                            .map(|set| Step::Witnessed(at, set, witness)),
                    );
                }
            }
            if state.leads_raft(at) {
                steps.extend([Step::Open(at), Step::Close(at)]);
                let kinds = [Step::Commit, Step::Write, Step::CatchUp];
                steps.extend(
                    self.quorums(at, 0)
                        .flat_map(|set| kinds.map(|kind| kind(at, set))),
                );
            }
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        state.after(self, step).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| !state.has_lost_a_write),
            Property::sometimes(USEFUL, |bounds, state: &State| state.has_healed(bounds)),
        ]
    }
}

fn loses_a_write(bounds: Bounds) -> bool {
    let checker = bounds
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let steps = checker.discovery(SAFE).map(|path| path.into_actions());
    println!(
        "{bounds:?}: {} states, {steps:?}",
        checker.unique_state_count()
    );
    assert!(steps.is_some() || checker.discovery(USEFUL).is_some());
    steps.is_some()
}

/// Checks that these steps lose a write without the rules, and are impossible with them.
fn needs(rules: &'static [Rule], bounds: Bounds, steps: &[Step]) {
    let run = |without| {
        let bounds = Bounds { without, ..bounds };
        steps
            .iter()
            .try_fold(State::new(), |state, step| state.after(&bounds, *step))
    };
    assert!(run(rules).is_some_and(|it| it.has_lost_a_write));
    assert_eq!(run(&[]), None);
}

#[test]
fn five_voters_lose_nothing() {
    assert!(!loses_a_write(FIVE));
    assert!(!loses_a_write(Bounds {
        elections: 1,
        ..FAST
    }));
}

#[test]
fn three_voters_lose_nothing() {
    assert!(!loses_a_write(THREE));
    assert!(!loses_a_write(LOST_DISK));
    assert!(!loses_a_write(Bounds {
        elections: 3,
        has_window: false,
        ..THREE
    }));
}

#[test]
fn removing_any_rule_loses_a_write() {
    for (bounds, without) in [
        (FIVE, &[Rule::ExtraVote][..]),
        (FIVE, &[Rule::WitnessStoresTerm]),
        (FIVE, &[Rule::ExtraVoteToResume]),
        (FIVE, &[Rule::QuorumBeforeJoin]),
        (FIVE, &[Rule::NoVoteInEarlierTerm]),
        (
            Bounds {
                elections: 1,
                ..FAST
            },
            &[Rule::SessionKeys],
        ),
        (THREE, &[Rule::ExtraVote]),
        (THREE, &[Rule::ExtraVoteToResume]),
        // Below feature level 6, three voters need no extra vote.
        (LOST_DISK, &[Rule::ExtraVote, Rule::SilentLostDisk]),
        (LOST_DISK, &[Rule::ExtraVote, Rule::QuorumBeforeJoin]),
    ] {
        assert!(loses_a_write(Bounds { without, ..bounds }), "{without:?}");
    }
}

/// A successor starts a term, the chain gives that term to the old leader, and the successor wins the next one.
#[test]
fn keeping_the_raft_term_of_a_removed_election_loses_a_write() {
    use Step::{Campaign, Commit, Elect, Forget, Read, Reorganise, Write};
    let steps = [
        Elect(1),
        Read(1, 1),
        Campaign(1, 0b10011),
        Commit(1, 0b10011),
        Reorganise(1),
        Elect(0),
        Read(0, 3),
        Campaign(0, 0b11001),
        Write(0, 0b11001),
        Elect(1),
        Read(1, 4),
        Forget,
        Commit(1, 0b10110),
    ];
    let bounds = Bounds {
        elections: 3,
        ..FIVE
    };
    needs(&[Rule::AbandonRaftTerm], bounds, &steps);
}

/// A successor's voter sees the old term return, and helps the old leader to win a round in it.
#[test]
fn joining_a_window_of_an_earlier_term_loses_a_write() {
    use Step::{Campaign, Commit, Elect, Forget, Open, Read, Reorganise, Round, Write};
    let steps = [
        Elect(1),
        Reorganise(1),
        Elect(1),
        Read(1, 3),
        Campaign(1, 0b01110),
        Open(0),
        Round(0, 0b10101),
        Write(0, 0b11001),
        Forget,
        Commit(1, 0b10110),
    ];
    needs(&[Rule::NoWindowInEarlierTerm], FAST, &steps);
}

/// The chain gives the window's term to another node, which no window restricts.
#[test]
fn following_a_round_after_another_winner_of_its_term_loses_a_write() {
    use Step::{Campaign, Commit, Elect, Forget, Open, Read, Reorganise, Round, Write};
    let steps = [
        Elect(0),
        Reorganise(1),
        Read(0, 1),
        Commit(0, 0b00111),
        Open(0),
        Elect(1),
        Read(1, 3),
        Campaign(1, 0b10110),
        Round(0, 0b10101),
        Write(0, 0b10101),
        Forget,
        Commit(1, 0b11010),
    ];
    needs(&[Rule::NoWindowAfterAnotherWinner], FAST, &steps);
}

/// A round's leader starts its recorded term, and never sees the fork in which the old leader wins a Raft vote.
#[test]
fn voting_after_entries_of_a_later_term_loses_a_write() {
    use Step::{Campaign, Commit, Elect, Forget, Open, Read, Reorganise, Round, Write};
    let steps = [
        Open(0),
        Elect(1),
        Reorganise(1),
        Elect(1),
        Round(1, 0b00111),
        Read(1, 3),
        Commit(1, 0b00111),
        Read(0, 2),
        Campaign(0, 0b11001),
        Write(0, 0b11001),
        Forget,
        Commit(1, 0b10110),
    ];
    needs(&[Rule::NoVoteAfterLaterEntries], FAST, &steps);
}

#[test]
#[ignore = ".ci/release models"]
fn seven_voters_lose_nothing() {
    assert!(!loses_a_write(Bounds {
        voters: 7,
        elections: 1,
        ..FIVE
    }));
}

#[test]
#[ignore = ".ci/release models"]
fn a_window_beside_two_elections_loses_nothing() {
    assert!(!loses_a_write(FAST));
}
