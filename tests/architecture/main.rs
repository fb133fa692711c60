//! Repository rules: allowed crate dependencies, purity, file conventions, and paths and links in the documentation.
//! These tests read the tree as text. They do not run the product.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // a test that reads the tree as files

mod commands;
mod crates;
mod history;
mod image;
mod links;
mod modules;
mod pages;
mod text;
mod tree;
