//! Readiness checks and descriptions of error codes.

use crate::errors::Fault;
use serde::{Deserialize, Serialize};

/// One readiness check of `GET /readyz?verbose`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Part {
    /// `chain`, `agent`, `evidence`, `adoption`, `gas`, `registration`, `disk`, `log`, `majority` or `leader`.
    pub name: String,
    /// True if this check does not block the node.
    pub ok: bool,
    /// What was found.
    pub detail: String,
    /// What to do, or empty. It is also set for a check that passes but will fail soon.
    pub remedy: String,
}

/// Description of an error code (`GET /errors`). An error's `type` links to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Refusal {
    /// Stable machine-readable code.
    pub code: String,
    /// HTTP status of the response.
    pub status: u16,
    /// Short summary, fixed for each code.
    pub title: String,
    /// What the error means.
    pub meaning: String,
    /// How to fix it.
    pub remedy: String,
}

impl From<&Fault> for Refusal {
    fn from(fault: &Fault) -> Self {
        Self {
            code: fault.code.to_owned(),
            status: fault.status,
            title: fault.title.to_owned(),
            meaning: fault.meaning.to_owned(),
            remedy: fault.remedy.to_owned(),
        }
    }
}
