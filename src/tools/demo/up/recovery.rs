//! Detects a cluster that cannot elect a leader until its owners run `synod recover`, and tells the user how.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use synod_api::types::Status;
use synod_command::output::plain;

/// Nodes that are still connecting to each other can ask for a recovery briefly.
const ADVICE_DELAY: Duration = Duration::from_secs(5);

pub(super) struct Recovery {
    /// The nodes' data directories.
    homes: Vec<PathBuf>,
    needed_since: Option<Instant>,
    advised: bool,
}

impl Recovery {
    pub(super) fn new(homes: Vec<PathBuf>) -> Self {
        Self {
            homes,
            needed_since: None,
            advised: false,
        }
    }

    /// While this is true, the nodes must keep running, because `synod recover` talks to them.
    pub(super) fn is_pending(&self) -> bool {
        self.advised || self.needed_since.is_some()
    }

    /// Takes the status of each registered node. Returns the advice once.
    pub(super) fn observe(&mut self, nodes: &[&Status], now: Instant) -> Option<String> {
        // A node that is absent may still bring the current log.
        let complete = nodes.len() == self.homes.len();
        let mut summaries = nodes.iter().map(|node| &node.summary);
        let reason = summaries.find(|summary| complete && needs_recovery(summary));
        self.needed_since = reason.map(|_| self.needed_since.unwrap_or(now));
        if self.advised || now.duration_since(self.needed_since?) < ADVICE_DELAY {
            return None;
        }
        self.advised = true;
        let command = |home: &PathBuf| format!("  synod recover --data-dir {}", shell_word(home));
        Some(format!(
            "no leader   {}\nTo accept the data loss, run these in another terminal until a leader is elected:\n{}\n\
             waiting     for the recovery; stop with Ctrl-C",
            plain(reason?),
            Vec::from_iter(self.homes.iter().map(command)).join("\n")
        ))
    }
}

/// If peers are unreachable although all nodes run, the fault is in the network and not on the disks.
fn needs_recovery(summary: &str) -> bool {
    summary.contains("synod recover") && !summary.contains("(unreachable)")
}

fn shell_word(path: &Path) -> String {
    let text = plain(&path.display().to_string());
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    match text.chars().all(is_safe) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(summary: &str) -> Status {
        let golden = include_str!("../../../../tests/golden/status.json");
        let mut status: Status = serde_json::from_str(golden).unwrap();
        status.summary = summary.to_owned();
        status
    }

    #[test]
    fn a_lasting_need_for_recovery_is_reported_once_and_outlasts_the_timeout() {
        let lost = status("Accept the data loss with synod recover.");
        let cut_off = status("Found: node 2 (unreachable). Run synod recover.");
        let electing = status("Waiting for a leader.");
        let mut recovery = Recovery::new(vec!["/d/node1".into(), "/it's/node2".into()]);
        let now = Instant::now();
        for nodes in [&[&lost][..], &[&cut_off, &electing]] {
            assert_eq!(recovery.observe(nodes, now), None);
            assert!(!recovery.is_pending());
        }
        let (nodes, later) = ([&electing, &lost], now + ADVICE_DELAY);
        assert_eq!(recovery.observe(&nodes, now), None);
        let advice = recovery.observe(&nodes, later).unwrap();
        let commands = "--data-dir /d/node1\n  synod recover --data-dir '/it'\\''s/node2'\n";
        assert!(advice.contains(&lost.summary), "{advice}");
        assert!(advice.contains(commands), "{advice}");
        assert_eq!(recovery.observe(&nodes, later), None);
        assert_eq!(recovery.observe(&[&electing, &electing], later), None);
        assert!(recovery.is_pending());
    }
}
