//! Repository rules: allowed crate dependencies, purity, file conventions, and paths and links in the documentation.
//! These tests read the tree as text. They do not run the product.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // a test that reads the tree as files

#[path = "architecture/commands.rs"]
mod commands;
#[path = "architecture/crates.rs"]
mod crates;
#[path = "architecture/image.rs"]
mod image;
#[path = "architecture/links.rs"]
mod links;
#[path = "architecture/modules.rs"]
mod modules;
#[path = "architecture/pages.rs"]
mod pages;
#[path = "architecture/text.rs"]
mod text;
#[path = "architecture/tree.rs"]
mod tree;
