//! The data, command line, HTTP API and public Rust items of every release still work. See README.md.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests are the outside world

mod api;
mod data;
#[path = "../processes/support/mod.rs"]
#[allow(unused_imports)] // this binary uses a part of it
mod support;
mod surface;
#[path = "../vectors/mod.rs"]
mod vectors;

/// A file that describes a release, or `None` after saying that `test` is skipped.
fn released(test: &str, file: &str) -> Option<std::path::PathBuf> {
    vectors::shared("compat", "SYNOD_COMPAT", test, file)
}
