//! The sessions in which an application's owner reads logs, runs commands and copies files. Both `synod app` and guard
//! use this crate. `docs/design/owner-access.md` describes the design.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

pub mod files;
mod frames;
pub mod opening;
mod request;
mod session;

pub use frames::{CHUNK_BYTES, Frame, Line, Metadata, read_frame, write_frame};
pub use request::{Command, Location, Request, Selection, TerminalSize};
pub use session::{Incoming, Outgoing, PeerFailed, Session, on_thread};

/// The reason that a copy shows when guard has failed to start. Its own log has the error.
pub const GUARD_HAS_FAILED: &str =
    "guard has failed, and starts again. `synod app logs --guard` shows why";

/// The reason that a copy shows while it waits for [`Request::Import`].
pub fn awaiting_import(volume: &str) -> String {
    format!(
        "waiting for the files of the volume {volume}, which `synod deploy` or `synod app import` sends"
    )
}
