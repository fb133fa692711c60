//! The options of one run of `synod deploy`.

use crate::plan::Restarts;
use std::time::Duration;
use synod_audit::compose::application::client::{Flags, Kind};
use synod_command::signer::KeySource;

pub struct Options<'a> {
    pub key: KeySource<'a>,
    /// Write the transactions to a file for a cold wallet.
    pub unsigned: bool,
    /// Show the steps and their cost, and take none.
    pub plan_only: bool,
    pub never_asks: bool,
    /// Also fund the nodes for 90 days.
    pub tops_up: bool,
    pub restarts: Restarts,
    /// The backup to restore: a file, a name in the bucket, or empty for the latest there.
    pub restore: Option<&'a str>,
    /// Restore it although a newer backup exists or may be hidden.
    pub discards_newer_writes: bool,
    /// The application that goes back to the version which last served.
    pub revert: Option<String>,
    /// The names of CVMs that the user confirms are lost, or `all`.
    pub absent: Vec<String>,
    /// Nodes whose CVM is adopted again after it left or was deactivated.
    pub readopt: Vec<u64>,
    pub allow_earlier_root: bool,
    /// How long each step may wait.
    pub timeout: Duration,
    /// The path of a PEM file with root certificates for RPC requests.
    pub rpc_ca: Option<&'a str>,
    /// Checks an application's options with guard's own parser.
    pub parse_guard: fn(Kind, &Flags) -> anyhow::Result<()>,
}
