//! Collects what a run finds, so that the owner can fix every problem at once.

use anyhow::{Context, Result, ensure};
use synod_command::output;

#[derive(Default)]
pub(super) struct Notes {
    pub warnings: Vec<String>,
    /// Each as `place: reason`. Any of them refuses the file.
    pub problems: Vec<String>,
}

impl Notes {
    /// Records an error, so that the caller can go on.
    pub(super) fn check<T>(&mut self, place: &str, result: Result<T>) -> Option<T> {
        result
            .map_err(|why| self.problems.push(format!("{place}: {why:#}")))
            .ok()
    }

    /// Passes on an error that ends the run, together with the problems before it.
    pub(super) fn require<T>(&mut self, place: &str, result: Result<T>) -> Result<T> {
        if let (Err(why), false) = (&result, self.problems.is_empty()) {
            self.problems.push(format!("{why:#}"));
            self.require_none(place)?;
        }
        result.with_context(|| place.to_owned())
    }

    /// Fails if there is any problem, and lists each once. `place` names the user's file.
    pub(super) fn require_none(&self, place: &str) -> Result<()> {
        let mut lines = Vec::new();
        for line in self.problems.iter().map(|it| output::plain(it)) {
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        ensure!(
            lines.is_empty(),
            "{place} cannot be protected yet:\n  {}",
            lines.join("\n  ")
        );
        Ok(())
    }
}
