//! Model checking of fast elections: no leader commits without every acknowledged write, despite a stale disk or a clone.
#![allow(unreachable_pub)] // a test program exports nothing

mod rules;

use rules::{Bounds, Rule, State, Step};
use stateright::{Checker, Model, Property};

const SAFE: &str = "no acknowledged write is lost";
const USEFUL: &str = "the leader of a round commits";

const THREE: Bounds = Bounds {
    voters: 3,
    candidates: 3,
    first_to_restart: 0,
    restarts: 1,
    terms: 2,
    raft_terms: 3,
    windows: 2,
    has_late_votes: false,
    without: None,
};
const SMALL: Bounds = Bounds {
    candidates: 2,
    windows: 1,
    ..THREE
};
const FIVE: Bounds = Bounds {
    voters: 5,
    candidates: 2,
    first_to_restart: 4,
    windows: 1,
    ..THREE
};
const FIVE_WITH_LATE_VOTES: Bounds = Bounds {
    windows: 2,
    has_late_votes: true,
    ..FIVE
};

impl Model for Bounds {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let sessions = 0..usize::from(state.session_count);
        steps.extend(
            sessions
                .clone()
                .flat_map(|at| [Step::Restart(at), Step::Clone(at)]),
        );
        for at in sessions.clone().filter(|at| state.may_lead(self, *at)) {
            steps.extend([Step::Resume(at), Step::Mine(at)]);
            steps.extend((2..=self.terms).map(|term| Step::Switch(at, term)));
            steps.extend((1..=state.window_count).map(|window| Step::Claim(at, window)));
            if state.is_elected(at) {
                steps.extend(sessions.clone().map(|other| Step::CatchUp(at, other)));
                for set in (0..1 << state.session_count).filter(|set| set >> at & 1 == 1) {
                    let kinds = [
                        Step::Open,
                        Step::Close,
                        Step::Campaign,
                        Step::LateVotes,
                        Step::Commit,
                    ];
                    steps.extend(kinds.map(|kind| kind(at, set)));
                }
            }
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        state.after(self, step).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| !state.has_lost_a_write),
            Property::sometimes(USEFUL, |_, state: &State| state.has_committed_in_a_round()),
        ]
    }
}

fn lost_write(bounds: Bounds) -> Option<Vec<Step>> {
    let checker = bounds.checker().spawn_bfs().join();
    checker.assert_any_discovery(USEFUL);
    let steps = checker.discovery(SAFE).map(|path| path.into_actions());
    println!(
        "{bounds:?}: {} states, {steps:?}",
        checker.unique_state_count()
    );
    steps
}

fn run(bounds: Bounds, steps: &[Step]) -> Option<State> {
    let take = |state: State, step: &Step| state.after(&bounds, *step);
    steps.iter().try_fold(State::new(&bounds), take)
}

/// These steps lose a write without the rule, and are impossible with it.
fn needs(bounds: Bounds, rule: Rule, steps: &[Step]) {
    let without = Some(rule);
    let state = run(Bounds { without, ..bounds }, steps);
    assert!(state.is_some_and(|it| it.has_lost_a_write));
    assert_eq!(run(bounds, steps), None);
}

#[test]
fn three_voters_lose_nothing() {
    assert_eq!(lost_write(SMALL), None);
}

#[test]
fn removing_any_rule_loses_a_write() {
    for rule in [
        Rule::CountOnlyListedSessions,
        Rule::AnswerOnlyListedSessions,
        Rule::CloseWithAMajority,
        Rule::NoCloseAfterARound,
        Rule::NoRoundAfterAClose,
        Rule::NoResumeWhileOpen,
        Rule::OpeningVoidsAResume,
        Rule::RecordingKeepsTheList,
        Rule::ElectionEndsTheWindow,
    ] {
        assert!(
            lost_write(Bounds {
                without: Some(rule),
                ..SMALL
            })
            .is_some(),
            "{rule:?}"
        );
    }
}

/// A candidate collects a minority of the votes in each of two windows, so both can be closed.
#[test]
fn joining_a_later_window_after_a_round_loses_a_write() {
    use Step::{Campaign, Claim, Clone, Close, Commit, LateVotes, Mine, Open, Switch};
    let steps = [
        Open(0, 0b11111),
        Claim(1, 1),
        Campaign(1, 0b00110),
        Close(0, 0b11001),
        Open(0, 0b11111),
        Claim(1, 2),
        LateVotes(1, 0b10010),
        Close(0, 0b01101),
        Clone(4),
        Commit(0, 0b101001),
        Mine(1),
        Switch(1, 2),
        Campaign(1, 0b01110),
        Commit(1, 0b01110),
    ];
    needs(FIVE_WITH_LATE_VOTES, Rule::NoLaterWindowAfterARound, &steps);
}

/// Session 1 leads term 2, which session 0 defers, and the clone of session 2 has forgotten that term's write.
#[test]
fn resuming_while_an_election_is_deferred_loses_a_write() {
    use Step::{Campaign, Clone, Commit, Mine, Resume, Switch};
    let steps = [
        Mine(1),
        Switch(1, 2),
        Campaign(1, 0b0110),
        Commit(1, 0b0110),
        Clone(2),
        Resume(0),
        Mine(0),
        Switch(0, 3),
        Campaign(0, 0b1001),
        Commit(0, 0b1001),
    ];
    needs(
        Bounds { terms: 3, ..SMALL },
        Rule::NoResumeWhileDeferring,
        &steps,
    );
}

/// Session 2 never reads the chain, and session 0 is dead.
#[test]
fn a_recorded_leader_commits_in_its_round_with_a_follower_that_lacks_the_chain() {
    use Step::{Campaign, Claim, Commit, Mine, Open};
    let steps = [
        Open(0, 0b111),
        Claim(1, 1),
        Campaign(1, 0b110),
        Mine(1),
        Commit(1, 0b110),
    ];
    let state = run(SMALL, &steps).unwrap();
    assert!(state.has_committed_in_a_round() && !state.has_lost_a_write);
}

#[test]
#[ignore = ".ci/release models"]
fn more_voters_and_longer_histories_lose_nothing() {
    for bounds in [
        THREE,
        Bounds { voters: 4, ..SMALL },
        FIVE,
        Bounds {
            restarts: 2,
            ..SMALL
        },
        Bounds { terms: 3, ..SMALL },
    ] {
        assert_eq!(lost_write(bounds), None);
    }
}
