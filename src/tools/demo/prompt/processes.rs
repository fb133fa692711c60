//! What the prompt needs from `synod up`, which owns the nodes' processes.

use super::Experiment;
use futures_util::future::BoxFuture;

pub(crate) trait Processes: Sync {
    /// Runs an experiment, and says what it did.
    fn run(&self, experiment: Experiment) -> BoxFuture<'_, anyhow::Result<String>>;
    /// The nodes whose process is in this state.
    fn nodes(&self, state: Process) -> Vec<u64>;
}

/// The state of a node's process, as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Process {
    Running,
    Paused,
    /// By the `kill` command.
    #[serde(rename = "stopped")]
    Killed,
    #[serde(rename = "stopped")]
    Exited,
}

impl Process {
    /// Explains why a command does not apply to a node in this state.
    pub(crate) fn describe(self, node: u64) -> String {
        match self {
            Self::Running => format!("Node {node} is already running."),
            Self::Paused => format!("Node {node} is paused. Let it continue with: resume {node}"),
            Self::Killed | Self::Exited => {
                format!("Node {node} is not running. Restart it with: start {node}")
            }
        }
    }
}
