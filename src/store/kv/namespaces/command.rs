//! The commands of the namespaces' state machine.

use crate::admission::Admission;
use crate::quotas::QuotaDecision;
use crate::request::Command;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use synod_proof::volume::{Commit, Stage};
use synod_wire::Address;

/// A change of the namespaces. It is stored in the log, so new variants go at the end.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NamespaceCommand {
    /// Runs a command in the store of this app id. It must not be `SetQuota`, `KeepHistory` or `Defragment`.
    App(Address, Command),
    /// From the leader. Restarts the time to live of every lease in every namespace: `Done`, with revision 0.
    RenewLeases,
    /// From the leader. Replicates its configured quotas, unless the owner has set them: `Done`, with revision 0.
    SetQuotas {
        /// The quota of each namespace.
        app_bytes: u64,
        /// The quota of all namespaces together.
        all_apps_bytes: u64,
    },
    /// As [`Command::KeepHistory`], for every namespace: `Done`, with revision 0.
    KeepHistory(bool),
    /// From the contract's owner. It reserves the namespace: `Done`, with revision 0.
    Decide(Address, Admission),
    /// From the contract's owner, at feature level 4: `Done`, with revision 0.
    DecideQuotas(QuotaDecision),
    /// Writes a named counter and its objects, at feature level 4: `Volume`.
    Commit {
        /// The application's request.
        commit: Box<Commit>,
        /// The size of all namespaces for which every member has memory, as the receiving node knew it.
        capacity_bytes: u64,
    },
    /// Asks the leader to anchor the log up to this index, at feature level 4: `Done`, with revision 0.
    RequestAnchor(u64),
    /// As `Decide`, with the name of the application's KMS, at feature level 5.
    DecideWithKms(Address, Admission, String),
    /// As `RequestAnchor`, from this application's share, at feature level 5.
    RequestAnchorFor(Address, u64),
    /// Stores objects ahead of their commit, at feature level 5: `Done`, with revision 0, even if it stores nothing.
    Stage {
        /// The application that has sent it.
        app: Address,
        /// The application's request.
        stage: Box<Stage>,
        /// As in `Commit`.
        capacity_bytes: u64,
    },
    /// As `Commit`, at feature level 5. If a staged object is missing, it is refused as if its objects did not fit.
    CommitStaged {
        /// The application's request.
        commit: Box<Commit>,
        /// The names of the staged objects.
        staged: Vec<Bytes>,
        /// As in `Commit`.
        capacity_bytes: u64,
    },
}

/// Operators read the log output, so this shows neither the app id nor the command.
impl fmt::Debug for NamespaceCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::App(..) => "App(..)",
            Self::RenewLeases => "RenewLeases",
            Self::SetQuotas { .. } => "SetQuotas",
            Self::KeepHistory(_) => "KeepHistory",
            Self::Decide(..) | Self::DecideWithKms(..) => "Decide",
            Self::DecideQuotas(_) => "DecideQuotas",
            Self::Commit { .. } | Self::CommitStaged { .. } => "Commit",
            Self::Stage { .. } => "Stage",
            Self::RequestAnchor(_) | Self::RequestAnchorFor(..) => "RequestAnchor",
        })
    }
}
