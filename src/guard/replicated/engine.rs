//! What the supervisor needs from a storage format. All futures run on the main task, so none may block its thread.

use crate::failure::{Exit, Failure};
use synod_volume::PackId;

/// A directory that this copy does not hold yet.
pub(crate) trait Engine {
    type Running: Running;

    /// Runs while this copy waits for the lease, and is dropped when it gets it.
    async fn follow(&self) -> Failure;

    /// Checks that this standby could serve in place of a holder whose bucket is stuck, and can read these packs.
    async fn check_readiness(&self, _packs: &[PackId]) -> Result<(), Failure> {
        Err(Exit::Failed.with("it has no bucket"))
    }

    /// Fences the other copies, loads the directory and mounts it. The lease is held and kept meanwhile.
    async fn take_over(&self) -> Result<Takeover<Self::Running>, Failure>;
}

pub(crate) enum Takeover<R> {
    Mounted(R),
    /// This copy may not start now. The supervisor revokes the lease, waits one lease time, and is a standby again.
    Later,
}

/// A mounted directory. Dropping it unmounts.
pub(crate) trait Running {
    /// The lease is back after a gap, so check the counter. The program stays frozen until this succeeds. While the
    /// quota has no room for a lease, it is called about twice a second instead.
    async fn confirm(&self) -> Result<(), Failure>;

    /// Called every second while another copy holds the lease. It fails with exit code 122 once that copy has claimed
    /// the directory.
    async fn is_superseded(&self) -> Result<(), Failure>;

    /// Background work for the whole run, also beside [`Self::finish`].
    async fn maintain(&self) -> Failure;

    /// Commits everything, after the program has ended.
    async fn finish(&self) -> Result<(), Failure>;
}
