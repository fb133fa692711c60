//! The options of `synod guard`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;
use synod_client::{Address, Config};

pub struct Options {
    /// A canonical path.
    pub dir: PathBuf,
    pub counter: String,
    pub config: Config,
    pub socket: PathBuf,
    pub owner: Option<Address>,
    /// Unverified signatures. They are ignored unless the start needs one.
    pub approvals: Vec<String>,
    /// `--approval-file`, if it does not exist.
    pub missing_approval: Option<PathBuf>,
    pub receipts: Option<PathBuf>,
    pub adopt: bool,
    pub clean_exits: Vec<u8>,
    pub commit_timeout: Duration,
    /// The program and its arguments. It is empty only with `--export`.
    pub program: Vec<OsString>,
}

/// What guard does with a volume instead of running a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// A snapshot, or else the latest files.
    Export(Option<u64>),
    ListSnapshots,
    Delete,
}
