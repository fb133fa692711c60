//! What the audit of an application's Docker Compose file has found.

use crate::compose::variables::Variables;
use std::collections::BTreeSet;
use std::fmt::Display;
use synod_compose::Risk;
use synod_compose::databases::Findings;
use synod_compose::files::Hashes;
use synod_compose::settings::Settings;

/// The label of an unsafe choice in the summary.
pub(crate) const UNSAFE: &str = "UNSAFE";
/// The label of what the owner supplies in private, and could be code.
pub(crate) const UNAUDITED: &str = "unaudited";
/// The label of the lines about what an application's owner can do.
pub(crate) const ACCESS: &str = "owner-access";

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
    /// Whether the cluster is on the development chain, where nothing is secret.
    pub is_development: bool,
    /// The files that travel with the variables of a whole application.
    pub files: Hashes,
    /// Whether a check covers every variable, so that only the owner can put code into one.
    pub(super) has_only_owners_variables: bool,
    /// The unsafe choices that the file names.
    pub(super) accepted: BTreeSet<Risk>,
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

    /// Adds an error, or a warning if the file names this choice. `reason` ends with the safe alternative.
    pub(super) fn risk(&mut self, risk: Risk, place: &str, reason: impl Display) {
        match self.accepted.contains(&risk) {
            true => self.warn(place, reason),
            false => self.error(place, format!("{reason}. {}", risk.advice())),
        }
    }

    /// Reports a variable that can be code. `reason` is the error for the case that the host can set it.
    pub(super) fn code_in_variable(&mut self, place: &str, reason: impl Display) {
        if !self.has_only_owners_variables {
            return self.error(place, reason);
        }
        let line = format!("{UNAUDITED:14}{place}: a variable of the owner can be code");
        if !self.summary.contains(&line) {
            self.summary.push(line);
        }
    }

    /// Accepts and shows the unsafe choices in `x-synod`.
    pub(super) fn accept(&mut self, settings: &Settings) {
        self.accepted.clone_from(&settings.risks);
        for risk in &settings.risks {
            self.say(UNSAFE, risk.name());
        }
        for name in &settings.caches {
            self.say(
                UNSAFE,
                format!("{name} is a cache, so a failover can lose its data"),
            );
        }
        for (name, _) in settings.presets.iter().filter(|it| it.1.is_none()) {
            self.say(
                UNSAFE,
                format!("{name} has no preset, so it may not sync, and its ports get no TLS"),
            );
        }
        for port in &settings.own_tls {
            self.say(
                UNSAFE,
                format!("port {port} is private only if its service demands TLS"),
            );
        }
    }

    pub(super) fn extend(&mut self, findings: &Findings) {
        let faults = findings
            .faults
            .iter()
            .map(|it| (Severity::Error, it.clone()));
        let warnings = findings
            .warnings
            .iter()
            .map(|it| (Severity::Warning, it.clone()));
        self.findings.extend(faults.chain(warnings));
    }

    pub(super) fn say(&mut self, label: &str, text: impl Display) {
        self.summary.push(format!("{label:14}{text}"));
    }
}
