//! The choice of when a program's calls wait for the cluster.

/// What the program may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOn {
    /// Every operation that has returned. A truncation at open waits for the next write, close or sync.
    Write,
    /// Every operation before an `fsync` or a synchronous write.
    Fsync,
}
