//! What the owner asks for in a session.

use serde::{Deserialize, Serialize};

/// Add new variants at the end, because the command and guard may be of different releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Read guard's own messages.
    GuardLog(Selection),
    /// Read the output of these services, or of all if the list is empty.
    Logs(Vec<String>, Selection),
    Exec(Command),
    /// Receive a file or a folder that has this name at its source.
    Upload(Location, Vec<u8>),
    Download(Location),
    /// Receive the first files of this new volume.
    Import(String),
    /// Connect to a port of this service, or of the only one that listens there.
    Connect(Option<String>, u16),
}

/// Which lines of a log to send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Unix time.
    pub since_ms: u64,
    /// At most this many earlier lines of each service.
    pub tail: Option<u64>,
    pub follows: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub service: String,
    /// The program and its arguments.
    pub words: Vec<String>,
    /// By default it is the service's.
    pub user: Option<String>,
    pub terminal: Option<TerminalSize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// An absolute path, as a service sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub service: String,
    pub path: String,
}
