//! Checks a history of single-key operations with porcupine. It reads a JSON array of [`Call`] from standard input,
//! and prints `linearizable`, `illegal`, or `unknown` if the search takes too long.

use porcupine_rs::{CheckResult, Model, Operation};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The value of a key, or `None` while it does not exist.
type State = Option<u64>;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Call {
    key: u64,
    action: Action,
    called: i64,
    /// A call with an unknown outcome never returns. It may take effect at any later time.
    outcome: Option<Outcome>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Get,
    Put(u64),
    Delete,
    Swap { expected: State, new: u64 },
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Outcome {
    returned: i64,
    /// Every action reports the state that it found.
    found: State,
}

#[derive(Clone)]
struct Register;

impl Model for Register {
    type State = State;
    type Op = Call;
    type Metadata = ();

    fn partition_operations(history: &[Operation<Self>]) -> Vec<Vec<Operation<Self>>> {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for operation in history {
            let of_key = by_key.entry(operation.op.key).or_default();
            of_key.push(operation.clone());
        }
        by_key.into_values().collect()
    }

    fn init() -> State {
        None
    }

    fn step(state: &State, call: &Call) -> (bool, State) {
        let next = match call.action {
            Action::Put(new) => Some(new),
            Action::Swap { expected, new } if expected == *state => Some(new),
            Action::Get | Action::Swap { .. } => *state,
            Action::Delete => None,
        };
        (call.outcome.is_none_or(|it| it.found == *state), next)
    }
}

fn main() -> serde_json::Result<()> {
    let calls: Vec<Call> = serde_json::from_reader(std::io::stdin().lock())?;
    let operation = |call: Call| Operation::<Register> {
        client_id: None,
        call_time: call.called,
        return_time: call.outcome.map_or(i64::MAX, |it| it.returned),
        op: call,
        metadata: None,
    };
    let operations: Vec<_> = calls.into_iter().map(operation).collect();
    let verdict = match porcupine_rs::check_operations_timeout(&operations, TIMEOUT) {
        CheckResult::Ok => "linearizable",
        CheckResult::Illegal => "illegal",
        CheckResult::Unknown => "unknown",
    };
    println!("{verdict}");
    Ok(())
}
