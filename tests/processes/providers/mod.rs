//! Nodes and commands behind RPC endpoints that behave like public providers.

mod requests;
mod transactions;
mod watcher;
