//! Tells the user what an import does: a bar on a terminal, and a line now and then in a log.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};
use synod_command::output::{plain, warn};
use synod_command::progress::{Progress, above};

const BAR_INTERVAL: Duration = Duration::from_millis(100);
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

pub(super) struct Report {
    bar: Progress,
    is_terminal: bool,
    shown: Instant,
}

impl Report {
    pub(crate) fn start() -> Self {
        Self {
            bar: Progress::start(),
            is_terminal: io::stderr().is_terminal(),
            shown: Instant::now(),
        }
    }

    pub(crate) fn step(&mut self, done: u64, all: u64, what: &str) {
        match self.is_terminal {
            true if done == all || self.shown.elapsed() >= BAR_INTERVAL => {
                self.bar.step(done, all, what)
            }
            false if self.shown.elapsed() >= LINE_INTERVAL => {
                warn(&format!("{done} of {all} {what}"))
            }
            _ => return,
        }
        self.shown = Instant::now();
    }
}

pub(super) fn note(line: &str) {
    above(|| warn(&plain(line)));
}

/// Reports each failed attempt and pauses. It never gives up, because an import may have to follow for days.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(crate) async fn wait(&mut self, why: &str) {
        note(&format!("Trying again after an error: {why}"));
        self.0 = (2 * self.0).clamp(PAUSE_MIN, PAUSE_MAX);
        tokio::time::sleep(self.0).await;
    }
}
