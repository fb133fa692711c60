//! Waits for the agent to start, with a deadline and progress messages.

use crate::{Agent, AgentError, Family};
use std::{fs, io, os::unix::fs::FileTypeExt, path::Path, time::Duration};
use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// An unchanged message is repeated at this interval.
const SAY_AGAIN: Duration = Duration::from_secs(5);
/// The minimum timeout of a probe, because the last one may start at the deadline.
const SHORTEST_PROBE: Duration = Duration::from_millis(100);
/// A probe that takes longer than this has failed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

impl Agent {
    /// Waits until an agent answers on this socket, or until the deadline. It fails at once if waiting cannot help: the
    /// path is a directory, permission is denied, or the server is not an agent. `on_wait` gets a message when the
    /// reason changes, and every five seconds.
    pub async fn wait(
        socket: &Path,
        deadline: Duration,
        mut on_wait: impl FnMut(&str),
    ) -> Result<Self, AgentError> {
        let agent = Self::new(socket)?;
        let started = Instant::now();
        let mut pause = FIRST_PAUSE;
        let mut last_message = LastMessage::default();
        loop {
            let left = deadline.saturating_sub(started.elapsed());
            let error = match probe(socket, left.clamp(SHORTEST_PROBE, PROBE_TIMEOUT)).await {
                Ok(()) => return Ok(agent),
                Err(error) if error.family() != Family::Unavailable => return Err(error),
                Err(error) => error,
            };
            if left.is_zero() {
                return Err(AgentError::GaveUp {
                    waited: started.elapsed(),
                    last: Box::new(error),
                });
            }
            let message = format!("waiting for the guest agent: {error}");
            if last_message.is_due(&message, Instant::now()) {
                on_wait(&message);
            }
            tokio::time::sleep(pause.min(left)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }
}

/// The last message, so that a new reason is logged at once and an unchanged one every few seconds.
#[derive(Default)]
struct LastMessage(Option<(String, Instant)>);

impl LastMessage {
    fn is_due(&mut self, message: &str, now: Instant) -> bool {
        let fresh = |(last, when): &(String, Instant)| {
            last == message && now.saturating_duration_since(*when) < SAY_AGAIN
        };
        if self.0.as_ref().is_some_and(fresh) {
            return false;
        }
        self.0 = Some((message.to_owned(), now));
        true
    }
}

async fn probe(socket: &Path, limit: Duration) -> Result<(), AgentError> {
    let bad = |found, remedy| {
        Err(AgentError::BadSocket {
            path: socket.to_owned(),
            found,
            remedy,
        })
    };
    match fs::metadata(socket) {
        Ok(found) if found.is_dir() => {
            return bad(
                "a directory",
                "Docker creates one when the source of a mount is missing, so check the path on the host",
            );
        }
        Ok(found) if !found.file_type().is_socket() => {
            return bad("not a socket", "pass the path of dstack.sock");
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return bad(
                "a path that this user cannot access",
                "change its permissions or run as another user",
            );
        }
        Ok(_) | Err(_) => {}
    }
    match tokio::net::UnixStream::connect(socket).await {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return bad(
                "a socket that this user cannot open",
                "change its permissions or run as another user",
            );
        }
        Err(error) => {
            let cause = error.to_string();
            return Err(AgentError::Unreachable {
                socket: socket.to_owned(),
                method: "Version",
                cause,
            });
        }
        Ok(_) => {}
    }
    Agent::with_timeout(socket, limit)?
        .version()
        .await
        .map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_reported_when_it_changes_and_every_five_seconds() {
        let start = Instant::now();
        let mut last_message = LastMessage::default();
        let mut heard = Vec::new();
        // Poll every 100 ms for 16 s. The reason changes once, after 7 s.
        for tick in 0..160_u64 {
            let now = start + Duration::from_millis(100 * tick);
            let reason = if tick < 70 { "no socket" } else { "silence" };
            if last_message.is_due(reason, now) {
                heard.push((tick, reason));
            }
        }
        assert_eq!(
            heard,
            [
                (0, "no socket"),
                (50, "no socket"),
                (70, "silence"),
                (120, "silence")
            ]
        );
    }
}
