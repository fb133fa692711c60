//! Why an operation failed.

/// A failed operation leaves the tree as it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// `ENOENT`.
    #[error("no such file or directory")]
    NotFound,
    /// `EEXIST`.
    #[error("the file exists")]
    Exists,
    /// `ENOTEMPTY`.
    #[error("the directory is not empty")]
    NotEmpty,
    /// `ENAMETOOLONG`.
    #[error("the file's name is too long")]
    NameTooLong,
    /// `EFBIG`.
    #[error("the file is too large")]
    TooLarge,
    /// `EXDEV`.
    #[error("the file is not replicated, so it cannot get another name")]
    Local,
    /// `ENOSPC`.
    #[error("the application's quota is full. Delete files, or ask the contract owner to raise it")]
    Full,
    /// This copy may not go on, for example because it is fenced. The last operation may have been committed.
    #[error("this copy of the volume has stopped")]
    Stopped,
    /// No node returns the record with this number and the right hash.
    #[error("record {0} of the volume is missing or damaged on every node that answered")]
    Missing(u64),
    /// The record with this number is authentic, but has another format or key.
    #[error("cannot decrypt record {0} of the volume. Use the release and the KMS that wrote it")]
    Unreadable(u64),
}
