//! The cold-start rule for the anchor, which is the checkpoint in the anchor contract.
//!
//! A candidate that counts on a recovering voter must have the anchor in its own log, unless owners recover. It checks
//! this when it stands, when it has the ballots, and before it starts its term, because each step may see a later
//! block. An election among up-to-date voters needs no such check: Raft gives its winner every committed entry.

use crate::view::View;
use synod_wire::message::Cold;

/// How this node's log compares with the anchor, at the block of the cluster's view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnchorCheck {
    /// The log contains the anchor, or owners have given it up since it was mined, or there is none.
    #[default]
    Passed,
    /// The anchor has not been read at that block. The node neither signs, stands nor starts a term.
    Unread,
    /// The log's root at the anchored size is not known yet.
    Pending,
    /// The log has fewer entries than this anchored size.
    Short(u64),
    /// The log has another root at this anchored size.
    Forked(u64),
    /// The log's root at this anchored size cannot be computed.
    Unproven(u64),
}

impl AnchorCheck {
    pub(crate) fn is_unread(self) -> bool {
        self == Self::Unread
    }

    /// The anchor must have been read even if the check is waived.
    pub(crate) fn allows(self, is_waived: bool) -> bool {
        self == Self::Passed || is_waived && !self.is_unread()
    }

    /// Whether the check has failed, and no longer log is present that could pass it.
    pub(crate) fn fails_everywhere(self, view: &View) -> bool {
        let (Self::Short(size) | Self::Forked(size) | Self::Unproven(size)) = self else {
            return false;
        };
        let mut logs = view.seated_peers().map(|(_, beat)| beat.position);
        !logs.any(|log| log > view.raft.position && log.index >= size)
    }

    /// How an up-to-date node asks for ballots in a cold start. It may have been cut off before the anchor was made.
    /// Then only owners can elect it, and they may need to, because its log can be the longest.
    pub(super) fn cold_request(self) -> Option<Cold> {
        match self {
            Self::Passed => Some(Cold::Yes),
            Self::Unread | Self::Pending => None,
            Self::Short(_) | Self::Forked(_) | Self::Unproven(_) => Some(Cold::ByOwner),
        }
    }
}
