//! The interactive prompt: a client of the control socket of one node (`synod node`) or of several (`synod up`). It holds
//! no key. `words` parses commands and `show` formats responses, both without I/O. `keys` and `screen` use the terminal.

mod client;
mod keys;
mod processes;
mod run;
mod screen;
mod show;
mod store;
mod usage;
mod words;

pub(crate) use processes::{Process, Processes};
pub use run::Ended;
pub(crate) use run::{JoinRequest, Seat, run};
pub(crate) use screen::say;
pub(crate) use words::{Experiment, parse_experiment};

use client::{Node, describe};
use std::path::PathBuf;
use std::time::Duration;
use synod_api::client::Method;
use synod_api::types::Acknowledgement;
use tokio::sync::mpsc;

/// How often the prompt checks for the socket of a node that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the prompt of one node, which is in this process or a child of it. After [`Ended::Leave`] the node has been asked
/// to stop, and the caller waits for it. After [`Ended::NobodyTypes`] it keeps running.
pub async fn at_terminal(node: u64, socket: PathBuf) -> Ended {
    of_node(node, socket, None).await
}

/// Like [`at_terminal`]. With `joins`, the prompt also has the command `join`.
pub(crate) async fn of_node(
    node: u64,
    socket: PathBuf,
    joins: Option<mpsc::Sender<JoinRequest>>,
) -> Ended {
    // The caller cancels this if the node exits.
    while !socket.exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let seat = Seat {
        node,
        socket: socket.clone(),
    };
    let ended = run(vec![seat], None, joins).await;
    if ended == Ended::Leave
        && let Ok(Node { api, .. }) = Node::new(node, &socket)
        && let Err(why) = api
            .call::<Acknowledgement>(Method::POST, "/control/quit", "")
            .await
    {
        // one that is not there needs no asking
        say(&describe(node, &why));
    }
    ended
}
