//! Reads and edits Docker Compose files, and decides how guard runs a whole application. `docs/design/applications.md`
//! describes the design. It is pure: callers pass in the texts, and it touches no file, process or network.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

mod application;
mod commits;
pub mod databases;
pub mod dependencies;
mod engine_file;
pub mod files;
pub mod images;
pub mod logins;
pub mod networks;
pub mod options;
mod owner_access;
pub mod paths;
pub mod ports;
pub mod presets;
mod risks;
mod servers;
pub mod settings;
pub mod syntax;
#[cfg(test)]
mod tests;
pub mod variables;
pub mod yaml;

pub use application::{Application, GuestPath, Volume};
pub use commits::Waits;
pub use databases::Database;
pub use engine_file::engine_file;
pub use owner_access::OwnerAccess;
pub use ports::Port;
pub use risks::Risk;
pub use servers::{Server, Variables};
pub use settings::CommitMode;
pub use yaml::Yaml;
