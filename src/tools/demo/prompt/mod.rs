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
pub(crate) use run::{Seat, run};
pub(crate) use screen::say;
pub(crate) use words::{Experiment, parse_experiment};

use client::{Node, describe};
use std::path::PathBuf;
use std::time::Duration;
use synod_api::client::Method;
use synod_api::types::Acknowledgement;

/// Between two looks for the socket of a node that starts.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The prompt of one node, in this process or a child of it. When somebody leaves, the node is asked to leave too;
/// whoever called waits for its end, which comes with [`Ended::Leave`]. With [`Ended::NobodyTypes`] it goes on alone.
pub async fn at_terminal(node: u64, socket: PathBuf) -> Ended {
    // whoever waits for us waits for the node's end as well, so this ends
    while !socket.exists() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let seat = Seat {
        node,
        socket: socket.clone(),
    };
    let ended = run(vec![seat], None).await;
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
