//! Gives the targets in `fuzz/` access to private parsers. Only `--cfg fuzzing` compiles it.

use crate::application::Application;
use crate::backup::RestoredLog;
use crate::fencing::{Before, Refusal, RequestHead};
use crate::format::rpc::Request;
use crate::format::snapshot::Decoded;
use crate::machines::State;
use crate::storage::disk::Owner;
use std::io;
use std::path::Path;
use synod_wire::{ClusterId, Token};

/// The application's state before any entry.
pub fn empty_state(application: Application) -> State {
    application.state
}

/// Validates a request and extracts what the fence checks, as a node with an empty log does.
pub fn inspect(request: &Request, from: Token, cluster: ClusterId) -> Result<RequestHead, Refusal> {
    let head = request.head(|_| false, 0, Before::default())?;
    request.check(from, cluster).map(|()| head)
}

/// The check of a snapshot that comes from another node.
pub fn check_snapshot(snapshot: &Decoded<State>) -> Result<(), String> {
    snapshot.check()
}

/// Lists a block in the archive's manifest.
pub fn archive(state: &mut State, block: &[u8]) {
    state.log.archive.append(block.to_vec());
}

/// As [`crate::Log::restore`], without a running log.
pub fn restore(
    dir: &Path,
    cluster: ClusterId,
    token: Token,
    schema: &State,
    mut content: &[u8],
) -> io::Result<RestoredLog> {
    let owner = Owner {
        cluster,
        token,
        layout: schema.layout(),
        highest: schema.highest_level(),
    };
    RestoredLog::build(dir, &owner, schema, &mut content)
}
