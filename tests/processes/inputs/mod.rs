//! Input as people type and save it, given to the real program.

mod addresses;
mod config;
mod local;
mod owner;
