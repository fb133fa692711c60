//! Guard's own exit codes, and its messages.

use synod_client::{Error, Hash};

/// Programs rarely use these codes. The last three mean the same in `env` and `docker run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Mismatch = 120,
    NeedsApproval = 121,
    Forked = 122,
    Unavailable = 123,
    NotCommitted = 124,
    Failed = 125,
    NotExecutable = 126,
    NotFound = 127,
}

#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    pub message: String,
}

impl Exit {
    pub(crate) fn with(self, message: impl Into<String>) -> Failure {
        Failure {
            exit: self,
            message: message.into(),
        }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(why: anyhow::Error) -> Self {
        Exit::Failed.with(format!("{why:#}"))
    }
}

impl From<std::io::Error> for Failure {
    fn from(why: std::io::Error) -> Self {
        Exit::Failed.with(why.to_string())
    }
}

impl From<Error> for Failure {
    fn from(why: Error) -> Self {
        let exit = match why {
            Error::Forked(_) => Exit::Forked,
            _ if why.is_transient() => Exit::Unavailable,
            _ => Exit::Failed,
        };
        exit.with(why.to_string())
    }
}

/// The write that marks the counter "running" has failed.
pub(crate) fn not_started(why: Error) -> Failure {
    match why {
        Error::Forked(_) => Exit::Forked.with(
            "another copy of the application has just advanced the counter, so this one does not start. Run only one \
             copy.",
        ),
        Error::Interrupted(found) => {
            Exit::NeedsApproval.with(format!("{found}. Start guard again to get the message to approve."))
        }
        why => {
            let Failure { exit, message } = why.into();
            exit.with(format!(
                "{message}. The program was not started. If the write reached the cluster, the next start needs the \
                 application owner's approval."
            ))
        }
    }
}

pub(crate) fn not_committed(why: &str, digest: Option<Hash>) -> Failure {
    let digest = digest
        .map(|digest| format!(" The application owner should approve only this digest: {digest}"));
    Exit::NotCommitted.with(format!(
        "{why}. The stop is not recorded as clean, so expect the next start to need the application owner's approval.{}",
        digest.unwrap_or_default()
    ))
}

pub(crate) fn replaced() -> Failure {
    Exit::Forked.with(
        "the counter changed while the program ran, so this directory was not committed. Another copy was approved, or \
         the cluster was rolled back. Keep this directory until you know which copy is the right one.",
    )
}
