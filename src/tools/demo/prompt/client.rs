//! The prompt's connection to one node: the API client on its control socket, and errors in the prompt's wording.

use std::io;
use std::path::Path;
use std::time::Duration;
use synod_api::client::{Client, Error, ErrorKind};
use synod_api::types::{Consistency, TradesPage};
use synod_command::output::plain;

const TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_LEN: u64 = 1_000;
const PAGES_MAX: usize = 1_000;

/// A node and its client.
#[derive(Clone)]
pub(super) struct Node {
    pub id: u64,
    pub api: Client,
}

impl Node {
    pub(super) fn new(id: u64, socket: &Path) -> Result<Self, Error> {
        // Local reads also work on a leader that has lost its quorum.
        let api = Client::unix(socket)?.with_consistency(Consistency::Local);
        let api = api.with_timeout(TIMEOUT);
        Ok(Self { id, api })
    }

    /// Passes every page of trades to `take`, oldest first.
    pub(super) async fn trades(&self, mut take: impl FnMut(TradesPage)) -> anyhow::Result<()> {
        let mut from = 0;
        for _ in 0..PAGES_MAX {
            let page = self.api.trades(from, PAGE_LEN).await?;
            let next = page.next;
            take(page);
            let Some(next) = next else { return Ok(()) };
            from = next;
        }
        anyhow::bail!(
            "Cannot read node {}'s response to /trades: it has too many pages. Read it through the HTTP API.",
            self.id
        )
    }
}

/// The message for a failed request to `node`.
pub(super) fn describe(node: u64, why: &Error) -> String {
    let (socket, path, cause) = (&why.address, &why.path, plain(&why.cause));
    match &why.kind {
        ErrorKind::Connect(_) => {
            format!(
                "Cannot reach node {node} at {socket}: {cause}. Wait until it has started, or restart it."
            )
        }
        ErrorKind::Disconnected { .. } => {
            format!("Node {node} closed the connection before it answered {path}: {cause}")
        }
        ErrorKind::Timeout { after, .. } => {
            format!("Node {node} did not answer {path} within {after:?}. Try again.")
        }
        ErrorKind::Problem(problem) if problem.error.is_empty() => cause,
        ErrorKind::Problem(problem) if adds_nothing(&problem.detail, &problem.error) => {
            plain(&problem.error)
        }
        ErrorKind::Problem(problem) => {
            format!("{}\n  {}", plain(&problem.error), plain(&problem.detail))
        }
        ErrorKind::TooLarge(_) => {
            format!("Cannot read node {node}'s response to {path}: it is larger than 4 MiB")
        }
        _ => format!(
            "Cannot read node {node}'s response to {path}: {cause}. Check that the node runs the same version of synod."
        ),
    }
}

/// Whether the detail is empty, or gives the same reason after its own prefix.
fn adds_nothing(detail: &str, error: &str) -> bool {
    error.ends_with(detail.split_once(": ").map_or(detail, |(_, reason)| reason))
}

/// True if no process listens on the socket.
pub(super) fn is_away(why: &Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    matches!(why.kind, ErrorKind::Connect(NotFound | ConnectionRefused))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    async fn rejected_with(body: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("control.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let response = format!("HTTP/1.1 409 Conflict\r\nconnection: close\r\n\r\n{body}");
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
        });
        let node = Node::new(1, &socket).unwrap();
        describe(1, &node.api.status().await.unwrap_err())
    }

    #[tokio::test]
    async fn problem_is_shown_with_the_nodes_message() {
        for (body, shown) in [
            (
                r#"{"error":"Cannot trade with yourself","detail":"expected another","status":409}"#,
                "Cannot trade with yourself\n  expected another",
            ),
            (
                r#"{"error":"No: busy","detail":"Not done: busy"}"#,
                "No: busy",
            ),
            (r#"{"error":"Not now"}"#, "Not now"),
            (r#"{"error":"Not now","detail":""}"#, "Not now"),
            ("<html>\x07", "<html>\\u{7}"),
        ] {
            assert_eq!(rejected_with(body).await, shown);
        }
    }

    #[tokio::test]
    async fn unreachable_socket_is_reported_with_its_path() {
        let socket = Path::new("there-is-no-such-directory/control.sock");
        let node = Node::new(2, socket).unwrap();
        let why = node.api.status().await.expect_err("nobody");
        assert!(is_away(&why));
        let text = describe(2, &why);
        assert!(
            text.starts_with("Cannot reach node 2 at there-is-no-such-directory/control.sock: "),
            "{text}"
        );
    }
}
