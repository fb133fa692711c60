//! Checks a history of single-key operations: with porcupine, and against the events of a watch.

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Seek, Write};
use std::process::Command;

/// The value of a key, or `None` while it does not exist. No value is written twice.
pub type State = Option<u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Get,
    Put(u64),
    Delete,
    Swap { expected: State, new: u64 },
}

impl Action {
    pub fn apply(self, state: State) -> State {
        match self {
            Self::Put(new) => Some(new),
            Self::Swap { expected, new } if expected == state => Some(new),
            Self::Get | Self::Swap { .. } => state,
            Self::Delete => None,
        }
    }

    fn new_value(self) -> State {
        match self {
            Self::Put(new) | Self::Swap { new, .. } => Some(new),
            Self::Get | Self::Delete => None,
        }
    }
}

/// A request that may have reached a node. Times are positions in the order of all calls and returns.
#[derive(Clone, Debug)]
pub struct Call {
    pub key: u64,
    pub action: Action,
    pub called: i64,
    /// `None` if the outcome is unknown.
    pub outcome: Option<Outcome>,
}

#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    pub returned: i64,
    /// Every action reports the state that it found.
    pub found: State,
    pub revision: i64,
}

impl Call {
    /// The event of an acknowledged call that changed its key.
    pub fn event(&self) -> Option<Event> {
        let outcome = self.outcome?;
        let event = Event {
            revision: outcome.revision,
            key: self.key,
            before: outcome.found,
            after: self.action.apply(outcome.found),
        };
        (event.before != event.after).then_some(event)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub revision: i64,
    pub key: u64,
    pub before: State,
    pub after: State,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    Illegal,
}

/// Runs `tests/model/linearizable.rs`, which cargo builds on first use.
fn porcupine(calls: &Value) -> Verdict {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(calls.to_string().as_bytes()).unwrap();
    input.rewind().unwrap();
    let output = Command::new(env!("CARGO"))
        .args("run --quiet --locked -p synod-model --features porcupine".split(' '))
        .stdin(input)
        .output()
        .unwrap();
    match output.stdout.trim_ascii() {
        b"linearizable" => Verdict::Linearizable,
        b"illegal" => Verdict::Illegal,
        _ => panic!("porcupine gave no verdict: {output:?}"),
    }
}

/// A call with an unknown outcome never returns. It may take effect at any later time, or last, where nobody sees it.
///
/// Each such call can double the search, so those whose value nobody found are left out. Only another unknown write
/// can have followed them, and it has the same effect without them.
pub fn check(history: &[Call]) -> Verdict {
    let found: BTreeSet<_> = history
        .iter()
        .filter_map(|call| call.outcome?.found)
        .collect();
    let matters = |call: &&Call| {
        let was_found = call
            .action
            .new_value()
            .is_some_and(|new| found.contains(&new));
        call.outcome.is_some() || call.action == Action::Delete || was_found
    };
    let encode = |call: &Call| {
        let outcome = call
            .outcome
            .map(|it| json!({ "returned": it.returned, "found": it.found }));
        json!({ "key": call.key, "action": call.action, "called": call.called, "outcome": outcome })
    };
    porcupine(&history.iter().filter(matters).map(encode).collect())
}

/// A copy of the history in which one read returns a value that had been overwritten before the read began.
pub fn with_stale_read(history: &[Call]) -> Option<Vec<Call>> {
    let overwrite = history
        .iter()
        .find(|call| call.event().is_some_and(|it| it.before.is_some()))?;
    let outcome = overwrite.outcome?;
    let mut history = history.to_vec();
    let read = history.iter_mut().find(|call| {
        let is_later = call.key == overwrite.key && call.called > outcome.returned;
        is_later && call.action == Action::Get && call.outcome.is_some()
    })?;
    read.outcome.as_mut()?.found = outcome.found;
    Some(history)
}

/// Porcupine checks each key by itself. Revisions order the calls across keys.
pub fn check_revisions(history: &[Call]) -> Result<()> {
    let outcomes = history.iter().filter_map(|call| call.outcome);
    let mut highest_by_time: BTreeMap<_, _> =
        outcomes.map(|it| (it.returned, it.revision)).collect();
    let mut highest = 0;
    for revision in highest_by_time.values_mut() {
        highest = highest.max(*revision);
        *revision = highest;
    }
    for call in history {
        let earlier = highest_by_time.range(..call.called).next_back();
        if let (Some(outcome), Some((_, earlier))) = (call.outcome, earlier) {
            let found_at = outcome.revision - i64::from(call.event().is_some());
            ensure!(
                found_at >= *earlier,
                "{call:?} began after revision {earlier}"
            );
        }
    }
    Ok(())
}

/// The events must be those of every revision in order, and must agree with what the clients sent and were told.
pub fn check_events(history: &[Call], events: &[Event]) -> Result<()> {
    let acknowledged: BTreeMap<_, _> = history
        .iter()
        .filter_map(Call::event)
        .map(|it| (it.revision, it))
        .collect();
    let mut unknown: Vec<_> = history
        .iter()
        .filter(|call| call.outcome.is_none())
        .collect();
    let mut states = BTreeMap::<(u64, i64), State>::new();
    let state_at = |states: &BTreeMap<(u64, i64), State>, key: u64, revision: i64| {
        *states.range((key, 0)..=(key, revision)).next_back()?.1
    };
    for (revision, event) in (2..).zip(events) {
        ensure!(
            event.revision == revision,
            "expected revision {revision}, found {event:?}"
        );
        ensure!(
            event.before == state_at(&states, event.key, revision),
            "wrong prev_kv in {event:?}"
        );
        states.insert((event.key, revision), event.after);
        if !acknowledged.contains_key(&revision) {
            let is_cause = |call: &&Call| {
                call.key == event.key && call.action.apply(event.before) == event.after
            };
            let cause = unknown.iter().position(is_cause);
            unknown.swap_remove(cause.with_context(|| format!("no request caused {event:?}"))?);
        }
    }
    for call in history {
        match (call.event(), call.outcome) {
            (Some(event), _) => {
                let watched = events.get(usize::try_from(event.revision - 2)?);
                ensure!(
                    watched == Some(&event),
                    "{call:?} was watched as {watched:?}"
                );
            }
            (None, Some(outcome)) => {
                let state = state_at(&states, call.key, outcome.revision);
                ensure!(
                    outcome.found == state,
                    "{call:?} should have found {state:?}"
                );
            }
            (None, None) => {}
        }
    }
    Ok(())
}

#[test]
fn an_unknown_write_takes_effect_at_most_once_and_only_after_its_call() {
    let verdict = |calls: &[(Action, Option<State>)]| {
        let call = |(time, &(action, found)): (i64, &(Action, Option<State>))| Call {
            key: 0,
            action,
            called: 2 * time,
            outcome: found.map(|found| Outcome {
                returned: 2 * time + 1,
                found,
                revision: 0,
            }),
        };
        check(&(0..).zip(calls).map(call).collect::<Vec<_>>())
    };
    let (unknown, delete) = ((Action::Put(1), None), (Action::Delete, Some(Some(1))));
    let (absent, present) = ((Action::Get, Some(None)), (Action::Get, Some(Some(1))));
    assert_eq!(verdict(&[unknown, absent]), Verdict::Linearizable);
    assert_eq!(verdict(&[unknown, absent, present]), Verdict::Linearizable);
    assert_eq!(verdict(&[present, unknown]), Verdict::Illegal);
    assert_eq!(verdict(&[unknown, present, absent]), Verdict::Illegal);
    assert_eq!(verdict(&[unknown, delete, present]), Verdict::Illegal);
    let unknown_delete = (Action::Delete, None);
    assert_eq!(
        verdict(&[unknown, present, unknown_delete, absent]),
        Verdict::Linearizable
    );
}
