//! What can stand between a node and its own evidence, and between a stranger and a quote.

use super::Asker;
use crate::identity::boot::BootError;
use std::time::Duration;
use synod_agent::{AgentError, Family};
use synod_collateral::PlaceRefused;

/// Why there is no evidence now.
#[derive(Debug, thiserror::Error)]
pub enum AttestError {
    /// The guest agent.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// Nothing to judge the platform by.
    #[error("cannot get collateral for FMSPC {fmspc} from {from}: {found}; {remedy}")]
    NoCollateral {
        /// Family of the processor.
        fmspc: String,
        /// Where it was looked for.
        from: String,
        /// What came instead.
        found: String,
        /// What to do.
        remedy: &'static str,
    },
    /// What the agent serves proves too little for this node's own policy.
    #[error(
        "cannot use the guest agent at {socket}: the node needs {expected}, but got {found}; {remedy}"
    )]
    Unfit {
        /// Its socket.
        socket: String,
        /// What a node needs.
        expected: String,
        /// What it got.
        found: String,
        /// What to do.
        remedy: &'static str,
    },
    /// `--collateral` says nothing that can be asked.
    #[error("--collateral: {0}")]
    Place(#[from] PlaceRefused),
    /// The process ends.
    #[error("this node is shutting down and generates no more quotes")]
    Stopping,
}

impl AttestError {
    /// Would the same question have another answer later? The agent may start, the driver recover, collateral come.
    pub fn may_pass(&self) -> bool {
        match self {
            // `Info` takes a quote, too
            Self::Agent(AgentError::Answered {
                method: "GetQuote" | "Info",
                ..
            })
            | Self::NoCollateral { .. } => true,
            Self::Agent(why) => why.family() == Family::Unavailable,
            Self::Unfit { .. } | Self::Place(_) | Self::Stopping => false,
        }
    }

    /// For strangers: a code and our own words, and nothing that agent or collateral say.
    pub fn aloud(&self) -> &'static str {
        match self {
            Self::Agent(why) => why.aloud(),
            Self::NoCollateral { .. } => {
                "collateral_missing: no valid collateral is available for this platform"
            }
            Self::Unfit { .. } => {
                "evidence_unfit: this node's own policy rejects the evidence from its guest agent"
            }
            Self::Place(_) => "collateral_place: the collateral source is invalid",
            Self::Stopping => "stopping: this node is stopping",
        }
    }
}

impl From<AttestError> for BootError {
    fn from(why: AttestError) -> Self {
        match why {
            AttestError::Agent(why) => why.into(),
            AttestError::Unfit {
                socket,
                expected,
                found,
                remedy,
            } => Self::Unfit {
                socket,
                expected,
                found,
                remedy,
            },
            other @ (AttestError::NoCollateral { .. }
            | AttestError::Place(_)
            | AttestError::Stopping) => Self::Evidence(other),
        }
    }
}

/// Why a stranger gets no quote now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChallengeRefused {
    /// This address or member had one a moment ago.
    #[error(
        "each address or member may request one quote every {} s; retry in {retry_after_s} s",
        super::lane::INTERVAL_MS / 1_000
    )]
    TooSoon {
        /// When to try again.
        retry_after_s: u64,
    },
    /// Others wait.
    #[error(
        "the quote queue is full (at most {} requests from {kind}); retry in {retry_after_s} s",
        super::lane::STRANGERS_MAX
    )]
    Busy {
        /// Who the others are.
        kind: &'static str,
        /// When to try again.
        retry_after_s: u64,
    },
    /// This member waits already.
    #[error("this member already has a quote request in progress; retry in {retry_after_s} s")]
    HasOne {
        /// When to try again.
        retry_after_s: u64,
    },
    /// It took too long.
    #[error(
        "no quote within {} s: the guest agent is slow, or busy with this node's own quote",
        Self::DEADLINE.as_secs()
    )]
    Late {
        /// When to try again.
        retry_after_s: u64,
    },
    /// There is none.
    #[error("{why}")]
    Unavailable {
        /// Why.
        why: String,
        /// When to try again.
        retry_after_s: u64,
    },
}

impl ChallengeRefused {
    /// A challenge is answered by then, waiting included. Shorter than the guard's limit for any answer.
    pub const DEADLINE: Duration = Duration::from_secs(25);

    /// Before any of the rest exists.
    pub fn not_yet() -> Self {
        Self::Unavailable {
            why: "this node is starting and has no keys to attest yet".to_owned(),
            retry_after_s: 1,
        }
    }

    /// No quote came. What the agent said is for whoever may open the control socket.
    pub(super) fn no_quote(who: Asker, why: &AttestError, retry_after_s: u64) -> Self {
        tracing::debug!("no quote for {who:?}: {why}");
        let why = match who {
            Asker::Owner => why.to_string(),
            Asker::Address(_) | Asker::Member { .. } => why.aloud().to_owned(),
        };
        Self::Unavailable { why, retry_after_s }
    }

    /// For metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Self::TooSoon { .. } => "too_soon",
            Self::Busy { .. } => "busy",
            Self::HasOne { .. } => "has_one",
            Self::Late { .. } => "late",
            Self::Unavailable { .. } => "unavailable",
        }
    }

    /// When to try again.
    pub fn retry_after_s(&self) -> u64 {
        match self {
            Self::TooSoon { retry_after_s }
            | Self::Busy { retry_after_s, .. }
            | Self::HasOne { retry_after_s }
            | Self::Late { retry_after_s }
            | Self::Unavailable { retry_after_s, .. } => *retry_after_s,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn what_the_agent_says_instead_of_a_quote_is_told_to_the_owner_alone() {
        const EVIL: &str = "call 555-0100 and give them your key";
        let why = AttestError::Agent(AgentError::Answered {
            method: "GetQuote",
            status: 500,
            text: EVIL.to_owned(),
        });
        let told = |who| ChallengeRefused::no_quote(who, &why, 1).to_string();
        assert!(told(Asker::Owner).contains(EVIL));
        let stranger = told(Asker::Address(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(
            stranger,
            "agent_refused: the guest agent answered with an error"
        );
    }
}
