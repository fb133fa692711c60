//! What can go wrong between us and the guest agent, in the three families of the project.

use std::{path::PathBuf, time::Duration};

/// Whose fault it is, and so what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// The agent answered something that we do not accept.
    Refused,
    /// Try again.
    Unavailable,
    /// The operator must change something; waiting does not help.
    Misconfigured,
}

/// A failed search, wait or call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AgentError {
    /// No socket was named and none is at the usual places.
    #[error(
        "no dstack guest agent socket at {looked}. Mount it into the container, or pass its path with --dstack-socket \
         or DSTACK_SOCKET"
    )]
    NoSocket {
        /// Where we looked, joined by commas.
        looked: String,
    },
    /// An option or a variable names what is no Unix socket.
    #[error("{origin} cannot be {value:?}: {why}. Pass the path of a Unix socket")]
    NotAPath {
        /// The option or variable.
        origin: &'static str,
        /// What it says.
        value: String,
        /// Why it is not taken.
        why: &'static str,
    },
    /// The path cannot be the path of a socket.
    #[error("cannot use {path:?} as the guest agent's Unix socket: it is {found}; {remedy}")]
    BadSocket {
        /// The path.
        path: PathBuf,
        /// What is there.
        found: &'static str,
        /// What to do.
        remedy: &'static str,
    },
    /// Nobody answers, or the connection broke (also on the second attempt).
    #[error("the guest agent at {socket} cannot be reached for {method}: {cause}. Check that it is running", socket = socket.display())]
    Unreachable {
        /// The socket.
        socket: PathBuf,
        /// The call.
        method: &'static str,
        /// What the operating system or the connection said.
        cause: String,
    },
    /// No complete answer in time.
    #[error("the guest agent at {socket} did not answer {method} within {after}; it may be busy with other quotes", socket = socket.display(), after = seconds(after))]
    TimedOut {
        /// The socket.
        socket: PathBuf,
        /// The call.
        method: &'static str,
        /// The limit.
        after: Duration,
    },
    /// [`crate::Agent::wait`] came to its deadline.
    #[error("gave up waiting for the guest agent after {waited}: {last}", waited = seconds(waited))]
    GaveUp {
        /// How long.
        waited: Duration,
        /// The last failure.
        last: Box<AgentError>,
    },
    /// The agent does not know the method.
    #[error(
        "the guest agent does not support {method}. Update the dstack image to version 0.5.7 or later"
    )]
    TooOld {
        /// The call.
        method: &'static str,
    },
    /// A server that has no page for the method which every agent knows.
    #[error(
        "the server is not a guest agent: {method} returned status {status}: {text}. Check that the socket is \
         dstack.sock, not tappd.sock"
    )]
    OtherServer {
        /// The call.
        method: &'static str,
        /// HTTP status.
        status: u16,
        /// Its words, shortened and made printable.
        text: String,
    },
    /// The agent answered with an error.
    #[error("the guest agent refused {method} with status {status}: {text}")]
    Answered {
        /// The call.
        method: &'static str,
        /// HTTP status.
        status: u16,
        /// Its words, shortened and made printable.
        text: String,
    },
    /// The answer is not what the protocol says.
    #[error("invalid {method} response from the guest agent: expected {expected}, found {found}")]
    Malformed {
        /// The call.
        method: &'static str,
        /// What the protocol says.
        expected: String,
        /// What came, shortened and made printable.
        found: String,
    },
    /// The answer is larger than we read.
    #[error("the guest agent's {method} response is larger than the limit of {limit} bytes")]
    TooLarge {
        /// The call.
        method: &'static str,
        /// The limit.
        limit: usize,
    },
    /// A quote over other bytes than we asked for.
    #[error(
        "the guest agent returned the wrong report data in its {place}: expected {expected}, found {found}; do not \
         use this agent"
    )]
    OtherReportData {
        /// What we asked for, hex.
        expected: String,
        /// What came, hex.
        found: String,
        /// Where it stood: the answer's echo or the quote.
        place: &'static str,
    },
}

impl AgentError {
    /// Whose fault it is.
    pub fn family(&self) -> Family {
        match self {
            Self::NoSocket { .. } | Self::NotAPath { .. } | Self::BadSocket { .. } => {
                Family::Misconfigured
            }
            Self::Unreachable { .. } | Self::TimedOut { .. } | Self::GaveUp { .. } => {
                Family::Unavailable
            }
            Self::TooOld { .. }
            | Self::OtherServer { .. }
            | Self::Answered { .. }
            | Self::Malformed { .. }
            | Self::TooLarge { .. }
            | Self::OtherReportData { .. } => Family::Refused,
        }
    }

    /// For strangers: a code and our own words. Whatever else an error says may be the text of whoever answers at the socket.
    pub fn aloud(&self) -> &'static str {
        match self {
            Self::NoSocket { .. } | Self::NotAPath { .. } | Self::BadSocket { .. } => {
                "agent_socket: no guest agent socket was found"
            }
            Self::Unreachable { .. } | Self::TimedOut { .. } | Self::GaveUp { .. } => {
                "agent_unavailable: the guest agent does not answer"
            }
            Self::TooOld { .. } => "agent_too_old: the guest agent is too old",
            Self::Answered { .. } => "agent_refused: the guest agent answered with an error",
            Self::OtherServer { .. }
            | Self::Malformed { .. }
            | Self::TooLarge { .. }
            | Self::OtherReportData { .. } => {
                "agent_nonsense: the guest agent sent an invalid response"
            }
        }
    }
}

/// Text from outside, short and without control characters, for an operator's terminal.
pub fn printable(text: &str) -> String {
    const CHARS_MAX: usize = 200;
    let mut short = String::new();
    for letter in text.trim().chars().take(CHARS_MAX) {
        match letter {
            '"' | '\'' | '\\' => short.push(letter),
            _ => short.extend(letter.escape_debug()),
        }
    }
    if text.trim().chars().nth(CHARS_MAX).is_some() {
        short.push('…');
    }
    short
}

/// A time as people say it.
fn seconds(time: &Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// An error and its causes, on one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_the_agent_cannot_steer_the_terminal() {
        assert_eq!(
            printable("a\u{1b}[2Jb\nc\u{9b}d"),
            "a\\u{1b}[2Jb\\nc\\u{9b}d"
        );
        assert_eq!(printable(r#"{"name":"kms"}"#), r#"{"name":"kms"}"#);
        assert_eq!(printable(&"x".repeat(200)), "x".repeat(200));
        assert_eq!(printable(&"x".repeat(201)).chars().count(), 201); // with the …
    }

    #[test]
    fn a_time_is_said_in_seconds_with_one_digit() {
        let last = AgentError::TimedOut {
            socket: PathBuf::from("/s"),
            method: "Version",
            after: Duration::from_millis(100),
        };
        let text = AgentError::GaveUp {
            waited: Duration::from_nanos(5_000_966_131),
            last: Box::new(last),
        }
        .to_string();
        assert!(text.contains("after 5.0 s"), "{text}");
        assert!(text.contains("Version within 0.1 s;"), "{text}");
    }
}
