//! What the audit of an application's Docker Compose file has found.

use crate::compose::variables::Variables;
use std::collections::BTreeSet;
use std::fmt::Display;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Warning,
    /// It fails the audit, but an owner can need it for one start.
    FirstStart,
    Error,
}

#[derive(Default)]
pub struct Review {
    /// What is protected, and by which cluster. It quotes the file, so escape it for a terminal.
    pub summary: Vec<String>,
    pub findings: Vec<(Severity, String)>,
    /// The variables that the file uses.
    pub variables: BTreeSet<String>,
    /// Whether the host can set them, provided that the audit passes.
    pub authentication: Variables,
    /// The platforms that a whole application names. `None` for any other file.
    pub platforms: Option<BTreeSet<&'static str>>,
}

impl Review {
    pub(super) fn add(&mut self, severity: Severity, place: &str, reason: impl Display) {
        let finding = (severity, format!("{place}: {reason}"));
        // Two rules can find the same fault, one after the other.
        if self.findings.last() != Some(&finding) {
            self.findings.push(finding);
        }
    }

    pub(super) fn error(&mut self, place: &str, reason: impl Display) {
        self.add(Severity::Error, place, reason);
    }

    pub(super) fn warn(&mut self, place: &str, reason: impl Display) {
        self.add(Severity::Warning, place, reason);
    }

    pub(super) fn say(&mut self, label: &str, text: impl Display) {
        self.summary.push(format!("{label:14}{text}"));
    }
}
