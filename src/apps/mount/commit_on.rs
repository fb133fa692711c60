//! The choice of when a program's calls wait for the cluster.

/// What the program may rely on. A later variant promises more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommitOn {
    /// Every operation before an `fsync` or a synchronous write.
    Fsync,
    /// Every operation that has returned before some output leaves. Without an output gate, this is [`Self::Write`].
    Output,
    /// Every operation that has returned. A truncation at open waits for the next write, close or sync.
    Write,
}

/// What an output gate changes about that.
#[derive(Clone, Copy, Default)]
pub struct GateRules {
    /// A sync waits for its commit, although the gate could hold the output instead.
    pub syncs_wait: bool,
    /// Only processes behind the gate use the mount, so the kernel may cache what is not committed yet.
    pub is_private: bool,
}
