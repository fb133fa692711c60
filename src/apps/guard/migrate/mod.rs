//! Reads a volume of format 1, so that guard can convert or export it. `docs/design/directory.md` describes the format.
//!
//! Its records are keys in the application's namespace. The counter's digest is the newest record's hash, and each
//! record has the hash of the one before it.

mod download;
mod export;
mod record;
mod tree;

pub(crate) use download::{check, download};
pub(crate) use export::export;
pub(crate) use record::Head;
