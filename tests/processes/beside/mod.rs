//! Clusters in bad weather, on networks and chains of their own, or at a terminal, each beside another one (`turn`). The longest tests are here, because many
//! short ones follow them: at the end of all, one of these would run on by itself.

mod advertised;
mod deployment;
pub mod forks;
mod hostile_trades;
mod lan;
mod lies;
mod prompt;
mod turncoat;
mod view;
pub mod weather;
