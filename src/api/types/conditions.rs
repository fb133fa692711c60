//! What is wrong with a node or its cluster, and whether a member can restart.

use serde::{Deserialize, Serialize};

/// Something that needs an operator's attention for as long as it is listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Condition {
    /// Stable machine-readable code. If the condition raises an alert, the alert has this name.
    pub code: String,
    /// How urgent it is.
    pub severity: Urgency,
    /// The member that it concerns. Null for the responding node, or for the whole cluster.
    pub node: Option<u64>,
    /// What is wrong.
    pub cause: String,
    /// The next step.
    pub action: String,
}

/// The severity of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Urgency {
    /// Something does not work, or cannot be trusted.
    Critical,
    /// The cluster works, but may stop unless somebody acts.
    #[serde(other)]
    Warning,
}

impl Condition {
    /// Something does not work, or cannot be trusted.
    pub fn critical(code: &str, cause: impl Into<String>, action: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            severity: Urgency::Critical,
            node: None,
            cause: cause.into(),
            action: action.into(),
        }
    }

    /// The cluster works, but may stop unless somebody acts.
    pub fn warning(code: &str, cause: impl Into<String>, action: impl Into<String>) -> Self {
        Self {
            severity: Urgency::Warning,
            ..Self::critical(code, cause, action)
        }
    }

    /// Names the member that the condition concerns.
    #[must_use]
    pub fn about(self, node: u64) -> Self {
        let node = Some(node);
        Self { node, ..self }
    }

    /// Whether it fails a check, or forbids a restart.
    pub fn is_critical(&self) -> bool {
        self.severity == Urgency::Critical
    }
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}. {}", self.cause.trim_end_matches('.'), self.action)
    }
}

/// Whether a member can restart now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Restart {
    /// True if none of the conditions is critical.
    pub safe: bool,
    /// What stands against the restart, the most severe first.
    pub conditions: Vec<Condition>,
}

impl From<Vec<Condition>> for Restart {
    fn from(mut conditions: Vec<Condition>) -> Self {
        conditions.sort_by_key(|it| it.severity);
        let safe = !conditions.iter().any(Condition::is_critical);
        Self { safe, conditions }
    }
}
