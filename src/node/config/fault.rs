//! Configuration errors and their messages.

use std::fmt;

/// Longest part of a value that a message repeats, in characters.
const SHOWN_LEN_MAX: usize = 120;

/// One error in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Fault {
    /// The flag, variable or file key.
    pub origin: String,
    /// What the value must be. Empty if the error is not about the form of a value.
    pub expected: String,
    /// The value. If `expected` is empty, a sentence that describes the error.
    pub found: String,
    /// What to do.
    pub remedy: String,
}

impl Fault {
    pub(super) fn invalid(origin: &str, found: &str, expected: &str, remedy: &str) -> Self {
        Self {
            origin: origin.to_owned(),
            expected: expected.to_owned(),
            found: shortened(found),
            remedy: remedy.to_owned(),
        }
    }

    pub(crate) fn other(origin: &str, problem: String, remedy: &str) -> Self {
        Self {
            origin: origin.to_owned(),
            expected: String::new(),
            found: problem,
            remedy: remedy.to_owned(),
        }
    }

    /// What is wrong, without the remedy.
    pub fn problem(&self) -> String {
        match self.expected.as_str() {
            "" => self.found.clone(),
            expected => format!("{} must be {expected}, not {:?}", self.origin, self.found),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.", self.problem())?;
        let mut remedy = self.remedy.chars();
        match remedy.next() {
            Some(first) => write!(f, " {}{}.", first.to_uppercase(), remedy.as_str()),
            None => Ok(()),
        }
    }
}

/// All errors of a configuration.
#[derive(Debug, thiserror::Error)]
pub struct Faults(pub Vec<Fault>);

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = self.0.as_slice() {
            return write!(f, "{only}");
        }
        write!(f, "The configuration has {} errors:", self.0.len())?;
        self.0.iter().try_for_each(|it| write!(f, "\n  - {it}"))
    }
}

pub(super) fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_LEN_MAX).collect()
}
