//! Tells the operator about overdue anchors, and about logs that lack the anchor.

use crate::driver::context::Context;
use crate::observe::conditions::{
    ANCHOR_CONFLICT_REMEDY, ANCHORED_LOG_REMEDY, OVERDUE_ANCHOR_REMEDY,
};
use crate::observe::messages::Severity;
use crate::observe::status::Missing;
use synod_election::AnchorCheck;
use synod_replica::CONFLICT;

/// A node that has installed a snapshot needs some time to fetch the Merkle leaves.
const UNPROVEN_WARNING_EVERY_MS: u64 = 600_000;

/// What a cold start waits for, given [`synod_election::Cluster::missing_anchor`].
pub(super) fn missing_log(check: AnchorCheck) -> Option<Missing> {
    let (size, found) = match check {
        AnchorCheck::Short(size) => (
            size,
            "a shorter log, so the disk was rolled back or is out of date",
        ),
        AnchorCheck::Forked(size) => (size, "a log with other entries, which is a fork"),
        AnchorCheck::Unproven(size) => (
            size,
            "a log that cannot be compared, because its Merkle leaves or entries are unreadable",
        ),
        _ => return None,
    };
    Some(Missing {
        what: Missing::ANCHORED_LOG,
        expected: format!("the {size} entries that are anchored on chain"),
        found: found.to_owned(),
        remedy: ANCHORED_LOG_REMEDY.to_owned(),
    })
}

/// What a node waits for while it has paused writes for this reason.
pub(super) fn missing_anchor(reason: &str) -> Missing {
    let (expected, found, remedy) = match reason {
        CONFLICT => (
            "one that the log contains",
            "one that it contradicts",
            ANCHOR_CONFLICT_REMEDY,
        ),
        _ => ("a recent one", "an overdue one", OVERDUE_ANCHOR_REMEDY),
    };
    Missing {
        what: Missing::ANCHOR,
        expected: expected.to_owned(),
        found: format!("{found}, so writes are paused"),
        remedy: remedy.to_owned(),
    }
}

/// Warns from time to time while the log cannot be compared with the anchor.
#[derive(Default)]
pub(super) struct Alerts {
    unproven_since: Option<u64>,
}

impl Alerts {
    pub(super) fn warn_if_unproven(&mut self, cx: &Context, now: u64, check: AnchorCheck) {
        match check {
            AnchorCheck::Unproven(_) => {
                let since = self.unproven_since.get_or_insert(now);
                if now - *since >= UNPROVEN_WARNING_EVERY_MS {
                    *since = now;
                    let text = "this node cannot compare its log with the anchor, because its Merkle leaves are missing \
                        or unreadable. Start a member that has them. If none has, a cold start may need synod recover";
                    cx.say(Severity::Warn, text);
                }
            }
            AnchorCheck::Passed | AnchorCheck::Forked(_) => self.unproven_since = None,
            _ => {}
        }
    }
}
