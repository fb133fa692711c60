//! Tells the operator about overdue anchors, and about logs that lack the anchor.

use crate::driver::context::Context;
use crate::observe::alerts::Topic;
use crate::observe::messages::Severity;
use crate::observe::status::Missing;
use synod_api::types::AnchorStatus;
use synod_cluster::AnchorCheck;
use synod_replica::CONFLICT;

const OVERDUE_REMEDY: &str = "Check anchor.error in the leader's /status, its gas and its RPC endpoints. Its host may be \
    dropping the transactions.";
const CONFLICT_REMEDY: &str = "The disk may have been rolled back. If other nodes report no conflict, stop this node and \
    move its log directory aside. Otherwise restart all nodes and follow their /status (docs/anchors.md).";
/// A restarted node dates unanchored entries at the last anchor, so it often sees a short overdue period.
const ALERT_DELAY_MAX_MS: u64 = 60_000;
/// A node that has installed a snapshot needs some time to fetch the Merkle leaves.
const UNPROVEN_WARNING_EVERY_MS: u64 = 600_000;

/// What a cold start waits for, given [`synod_cluster::Cluster::missing_anchor`].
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
        what: "a log that contains the anchor",
        expected: format!("the {size} entries that are anchored on chain"),
        found: found.to_owned(),
        remedy: "Start the members that still have the current disks. Only if those are permanently lost, the owners of \
            a majority of nodes can accept the data loss with synod recover."
            .to_owned(),
    })
}

/// What a node waits for while it has paused writes for this reason.
pub(super) fn missing_anchor(reason: &str) -> Missing {
    let (expected, found, remedy) = match reason {
        CONFLICT => (
            "one that the log contains",
            "one that it contradicts",
            CONFLICT_REMEDY,
        ),
        _ => ("a recent one", "an overdue one", OVERDUE_REMEDY),
    };
    Missing {
        what: Missing::ANCHOR,
        expected: expected.to_owned(),
        found: format!("{found}, so writes are paused"),
        remedy: remedy.to_owned(),
    }
}

/// Raises each alert once, and logs its end.
#[derive(Default)]
pub(super) struct Alerts {
    overdue_since: Option<u64>,
    overdue: bool,
    conflict: bool,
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

    pub(super) fn update(&mut self, cx: &Context, now: u64, status: &AnchorStatus) {
        self.overdue_since = status.overdue.then(|| self.overdue_since.unwrap_or(now));
        let delay_ms = ALERT_DELAY_MAX_MS.min(status.interval_s * 1_000);
        let overdue = self
            .overdue_since
            .is_some_and(|since| now - since >= delay_ms);
        let raise = |topic, text: String| {
            cx.say(Severity::Warn, &text);
            cx.commands.notifier.raise(topic, &text);
        };
        match (std::mem::replace(&mut self.overdue, overdue), overdue) {
            (false, true) => raise(
                Topic::AnchorOverdue,
                format!(
                    "the anchor is overdue: log entries have been unanchored for {} s, and a rollback of all disks could \
                 undo them. {OVERDUE_REMEDY}",
                    status.unanchored_s
                ),
            ),
            (true, false) => cx.say(Severity::Info, "the anchor is up to date again"),
            (false, false) | (true, true) => {}
        }
        if !std::mem::replace(&mut self.conflict, status.conflict) && status.conflict {
            raise(
                Topic::AnchorConflict,
                format!(
                    "this node's log does not contain the {} entries that are anchored on chain. See /status and \
                 docs/anchors.md",
                    status.size
                ),
            );
        }
    }
}
