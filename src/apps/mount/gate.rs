//! What the mount needs of an output gate, and when a call may return before its commit.

use crate::commit_on::GateRules;
use crate::state::{Need, Waiter};
use synod_volume::{Op, Volume};

/// Held output waits for the whole backlog. A call that makes it larger than this waits for its own commit instead, so
/// one writer cannot pause every reader.
const BACKLOG_BYTES_MAX: u64 = 1 << 20;

/// Holds the program's output, so that its calls need not wait for their commits. Its methods run under the volume's
/// lock, and must not block.
pub trait OutputGate: Send + Sync {
    fn rules(&self) -> GateRules;
    /// Whether all output of this thread passes the gate. Any other thread waits for its commits.
    fn holds_output_of(&self, thread: u32) -> bool;
    /// Whether clients can reach the program yet.
    fn has_clients(&self) -> bool;
    /// A call is about to return early. Later output must wait for this operation.
    fn hold_until(&self, op: Op);
    /// This operation and all earlier ones are committed.
    fn release_up_to(&self, op: Op);
    /// The volume has stopped, so no more output may leave.
    fn close(&self);
}

/// Hands the wait for a commit over to the gate if it can take it. Returns whether the call may return now.
pub(super) fn take_over_wait(
    gate: &dyn OutputGate,
    need: Need,
    thread: u32,
    volume: &mut Volume,
) -> bool {
    let may_return = match need.waiter {
        Waiter::Output => true,
        Waiter::Sync => !gate.rules().syncs_wait,
        Waiter::Call => false,
    };
    let backlog_bytes = volume.pending_bytes();
    if !may_return
        || backlog_bytes > BACKLOG_BYTES_MAX && gate.has_clients()
        || !gate.holds_output_of(thread)
    {
        return false;
    }
    gate.hold_until(need.op);
    // A small backlog stays until output waits for it. The rest of the same request then shares its commit.
    if backlog_bytes > BACKLOG_BYTES_MAX / 2 {
        volume.request(need.op);
    }
    true
}
