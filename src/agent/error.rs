//! Errors of the guest agent client, classified as refused, unavailable or misconfigured.

use std::{path::PathBuf, time::Duration};

/// The class of an error, which tells the caller what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// The agent returned an error or an invalid response.
    Refused,
    /// The failure may be temporary, so try again.
    Unavailable,
    /// The operator must change something; waiting does not help.
    Misconfigured,
}

/// A failure to find, wait for or call the agent.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AgentError {
    /// No socket was configured, and none exists at the standard paths.
    #[error(
        "no dstack guest agent socket at {looked}. Mount it into the container, or pass its path with --dstack-socket \
         or DSTACK_SOCKET"
    )]
    NoSocket {
        /// The paths that were searched, separated by commas.
        looked: String,
    },
    /// An option or environment variable does not name a Unix socket.
    #[error("{origin} cannot be {value:?}: {why}. Pass the path of a Unix socket")]
    NotAPath {
        /// The option or variable.
        origin: &'static str,
        /// Its value.
        value: String,
        /// Why the value is invalid.
        why: &'static str,
    },
    /// The path cannot be used as a socket.
    #[error("cannot use {path:?} as the guest agent's Unix socket: it is {found}; {remedy}")]
    BadSocket {
        /// The path.
        path: PathBuf,
        /// What was found at the path.
        found: &'static str,
        /// What to do.
        remedy: &'static str,
    },
    /// Connecting failed, or the connection broke on both attempts.
    #[error("the guest agent at {socket} cannot be reached for {method}: {cause}. Check that it is running", socket = socket.display())]
    Unreachable {
        /// The socket.
        socket: PathBuf,
        /// The API method.
        method: &'static str,
        /// The underlying error.
        cause: String,
    },
    /// No complete response arrived in time.
    #[error("the guest agent at {socket} did not answer {method} within {after}; it may be busy with other quotes", socket = socket.display(), after = seconds(after))]
    TimedOut {
        /// The socket.
        socket: PathBuf,
        /// The API method.
        method: &'static str,
        /// The timeout.
        after: Duration,
    },
    /// [`crate::Agent::wait`] reached its deadline.
    #[error("gave up waiting for the guest agent after {waited}: {last}", waited = seconds(waited))]
    GaveUp {
        /// The time spent waiting.
        waited: Duration,
        /// The last failure.
        last: Box<AgentError>,
    },
    /// The agent does not know the method.
    #[error(
        "the guest agent does not support {method}. Update the dstack image to version 0.5.7 or later"
    )]
    TooOld {
        /// The API method.
        method: &'static str,
    },
    /// The server returned a 404 page for a method that every agent supports.
    #[error(
        "the server is not a guest agent: {method} returned status {status}: {text}. Check that the socket is \
         dstack.sock, not tappd.sock"
    )]
    OtherServer {
        /// The API method.
        method: &'static str,
        /// HTTP status.
        status: u16,
        /// The server's message, truncated and escaped.
        text: String,
    },
    /// The agent answered with an error.
    #[error("the guest agent refused {method} with status {status}: {text}")]
    Answered {
        /// The API method.
        method: &'static str,
        /// HTTP status.
        status: u16,
        /// The server's message, truncated and escaped.
        text: String,
    },
    /// The response violates the protocol.
    #[error("invalid {method} response from the guest agent: expected {expected}, found {found}")]
    Malformed {
        /// The API method.
        method: &'static str,
        /// What the protocol requires.
        expected: String,
        /// What was received, truncated and escaped.
        found: String,
    },
    /// The response exceeds the size limit.
    #[error("the guest agent's {method} response is larger than the limit of {limit} bytes")]
    TooLarge {
        /// The API method.
        method: &'static str,
        /// The limit in bytes.
        limit: usize,
    },
    /// The response has other report data than was requested.
    #[error(
        "the guest agent returned the wrong report data in its {place}: expected {expected}, found {found}; do not \
         use this agent"
    )]
    OtherReportData {
        /// The requested report data, in hex.
        expected: String,
        /// The received report data, in hex.
        found: String,
        /// Where the mismatch is: in the response's echo of the report data, or in the quote.
        place: &'static str,
    },
}

impl AgentError {
    /// The class of this error.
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

    /// A code and a fixed message, for unauthenticated clients. The full error may quote text from the socket's server.
    pub fn public_text(&self) -> &'static str {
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

/// Truncates untrusted text and escapes its control characters, for display in a terminal.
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
    fn untrusted_text_is_escaped_and_truncated() {
        assert_eq!(
            printable("a\u{1b}[2Jb\nc\u{9b}d"),
            "a\\u{1b}[2Jb\\nc\\u{9b}d"
        );
        assert_eq!(printable(r#"{"name":"kms"}"#), r#"{"name":"kms"}"#);
        assert_eq!(printable(&"x".repeat(200)), "x".repeat(200));
        assert_eq!(printable(&"x".repeat(201)).chars().count(), 201); // with the …
    }

    #[test]
    fn durations_are_shown_in_seconds_with_one_decimal() {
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
