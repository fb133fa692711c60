//! The progress of `POST /leave`. It outlives a request, so a repeated request joins a running attempt or resumes a
//! failed one.

use std::collections::VecDeque;
use std::time::Duration;
use synod_wire::Hash;
use tokio::sync::watch;

/// The start of the error's `detail` while an attempt is running. A client repeats the request to keep waiting.
pub const STILL_LEAVING: &str = "the node is still leaving";
/// Signed transactions that are remembered.
const SIGNED_MAX: usize = 12;

#[derive(Default)]
pub(crate) struct Departure(watch::Sender<State>);

#[derive(Default)]
struct State {
    stage: Stage,
    refund: bool,
    deactivated: bool,
    /// The purpose and hash of each transaction, oldest first.
    signed: VecDeque<(&'static str, Hash)>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Running,
    Failed(String),
    Left(String),
}

/// How a request relates to earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The caller runs a new attempt.
    Start,
    /// The same request is running or done.
    Join,
    /// A request with the other value of `refund` is running or done.
    Conflict,
}

impl Departure {
    pub(crate) fn begin(&self, refund: bool) -> Turn {
        let mut turn = Turn::Start;
        self.0.send_modify(|state| match state.stage {
            Stage::Idle | Stage::Failed(_) => {
                (state.stage, state.refund) = (Stage::Running, refund)
            }
            Stage::Running | Stage::Left(_) if state.refund == refund => turn = Turn::Join,
            Stage::Running | Stage::Left(_) => turn = Turn::Conflict,
        });
        turn
    }

    pub(crate) fn finish(&self, outcome: Result<String, String>) {
        let stage = outcome.map_or_else(Stage::Failed, Stage::Left);
        self.0.send_modify(|state| state.stage = stage);
    }

    pub(crate) fn record(&self, purpose: &'static str, tx: Hash) {
        self.0.send_modify(|state| {
            state.signed.push_back((purpose, tx));
            if state.signed.len() > SIGNED_MAX {
                state.signed.pop_front();
            }
        });
    }

    pub(crate) fn set_deactivated(&self) {
        self.0.send_modify(|state| state.deactivated = true);
    }

    pub(crate) fn is_deactivated(&self) -> bool {
        self.0.borrow().deactivated
    }

    /// The outcome of the current attempt, or its progress after `within`. Either names every signed transaction.
    pub(crate) async fn outcome(&self, within: Duration) -> Result<String, String> {
        let mut changes = self.0.subscribe();
        let finished = changes.wait_for(|state| !matches!(state.stage, Stage::Running));
        drop(tokio::time::timeout(within, finished).await);
        let state = self.0.borrow();
        match &state.stage {
            Stage::Left(message) => Ok(state.with_hashes(message)),
            Stage::Failed(why) => Err(state.with_hashes(why)),
            Stage::Idle | Stage::Running => Err(state.with_hashes(&format!(
                "{STILL_LEAVING} and continues by itself. Repeating the request only waits for the result"
            ))),
        }
    }
}

impl State {
    fn with_hashes(&self, text: &str) -> String {
        let is_unnamed = |(_, tx): &&(&str, Hash)| !text.contains(&tx.to_string());
        let name = |(purpose, tx): &(&str, Hash)| format!("{tx} ({purpose})");
        let unnamed: Vec<String> = self.signed.iter().filter(is_unnamed).map(name).collect();
        match unnamed.is_empty() {
            true => text.to_owned(),
            false => format!("{text}. Signed transactions: {}", unnamed.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_repeated_request_joins_a_running_attempt_and_restarts_a_failed_one() {
        let (departure, tx) = (Departure::default(), Hash([7; 32]));
        assert_eq!(departure.begin(true), Turn::Start);
        departure.record("refund", tx);
        assert_eq!(departure.begin(true), Turn::Join);
        assert_eq!(departure.begin(false), Turn::Conflict);
        let progress = departure.outcome(Duration::ZERO).await.unwrap_err();
        assert!(progress.starts_with(STILL_LEAVING), "{progress}");
        assert!(progress.contains(&tx.to_string()), "{progress}");

        departure.finish(Err("no receipt".to_owned()));
        let failure = departure.outcome(Duration::ZERO).await.unwrap_err();
        assert!(!failure.contains(STILL_LEAVING), "{failure}");
        assert_eq!(departure.begin(false), Turn::Start);
        departure.finish(Ok("left".to_owned()));
        assert_eq!(departure.begin(false), Turn::Join);
        let message = departure.outcome(Duration::ZERO).await.unwrap();
        assert!(message.contains(&tx.to_string()), "{message}");
    }
}
