//! The one child process of `--join`. It logs to a file in the data directory.

use crate::demo::simulation::child;
use crate::demo::simulation::log::Log;
use crate::demo::simulation::variables::Variables;
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::time::Duration;
use synod_node::Said;
use tokio::process::Child as Process;

const STOP_WITHIN: Duration = Duration::from_secs(4);
const TAIL_LINES: usize = 8;

pub(crate) struct Child {
    process: Process,
    log: Log,
}

impl Child {
    pub(crate) fn start(flags: &Said, variables: &Variables, dir: &Path) -> anyhow::Result<Self> {
        let log = dir.join("node.log");
        let (process, log) = child::spawn(&child::program()?, flags, variables, &log)?;
        Ok(Self { process, log })
    }

    /// How it ended, if it has.
    pub(crate) fn died(&mut self) -> anyhow::Result<Option<String>> {
        let Some(status) = self.process.try_wait()? else {
            return Ok(None);
        };
        Ok(Some(format!(
            "{status}. Last lines of {}:\n  {}",
            self.log.path().display(),
            self.log.end(TAIL_LINES)
        )))
    }

    /// SIGTERM, then a deadline, then SIGKILL.
    pub(crate) async fn stop(&mut self) {
        let id = self.process.id().and_then(|id| i32::try_from(id).ok());
        if let Some(pid) = id.and_then(Pid::from_raw) {
            // it may have ended by itself
            let _ = kill_process(pid, Signal::TERM);
        }
        let ended = tokio::time::timeout(STOP_WITHIN, self.process.wait()).await;
        if ended.is_err() {
            // it is being killed; nothing to do about a failure
            let _ = self.process.kill().await;
        }
    }
}
