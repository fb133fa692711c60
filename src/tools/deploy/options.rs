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
    /// Replace the lost nodes of a cluster that has no leader, and continue from the latest log that remains.
    pub recovers: bool,
    /// Restore or recover although newer writes may still exist.
    pub discards_newer_writes: bool,
    /// The application that goes back to the version before its last upgrade.
    pub revert: Option<String>,
    /// The name of a CVM that restarts, even if nothing changes for it.
    pub restart: Option<String>,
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

impl Options<'_> {
    /// Whether the cluster may lose writes in this run. An application's copy may then have the only newest data.
    pub(crate) fn accepts_loss(&self) -> bool {
        self.restore.is_some() || self.recovers
    }
}
