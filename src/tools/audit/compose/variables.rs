//! The audit's conclusion on whether a host can set a file's variables.

use std::collections::BTreeSet;
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Variables {
    /// Synod checks the owner's secret before any variable takes effect, or the file has no variables.
    Authenticated,
    /// These take effect without a check.
    Open(BTreeSet<String>),
    /// The file can run code that the audit does not know.
    #[default]
    Unknown,
}

impl Variables {
    pub(super) fn with_unchecked(names: BTreeSet<String>) -> Self {
        match names.is_empty() {
            true => Self::Authenticated,
            false => Self::Open(names),
        }
    }

    /// Notes that the file can run unknown code. Variables that are open stay listed.
    pub(super) fn doubt(&mut self) {
        if *self == Self::Authenticated {
            *self = Self::Unknown;
        }
    }

    /// The value in JSON output.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Authenticated => "authenticated",
            Self::Open(_) => "unauthenticated",
            Self::Unknown => "unknown",
        }
    }

    /// The line of a summary. It quotes the file, so escape it for a terminal.
    pub fn line(&self) -> String {
        format!("{:14}{self}", "variables")
    }
}

impl fmt::Display for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authenticated => f.write_str("authenticated: the host cannot set them"),
            Self::Open(names) => {
                let names = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
                write!(f, "NOT AUTHENTICATED: the host may set {names}")
            }
            Self::Unknown => f.write_str(
                "UNKNOWN: other code could use them. The file must pass the audit, pin its KMS, have Synod's init \
                 script and keep containers out of the guest (docs/applications/variables.md)",
            ),
        }
    }
}
