//! Why a procedure failed.

use crate::id::{PackId, VolumeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A port has given up. The last write may have been committed.
    #[error("this copy of the volume has stopped")]
    Stopped,
    /// Nothing was written, and the call can be repeated.
    #[error(
        "the application's quota is full, with its keys and what its other volumes have reserved. Ask the contract owner to raise it"
    )]
    Full,
    #[error("another copy has taken over the volume")]
    Superseded,
    /// Nothing was written. The commit can be repeated, and succeeds after [`crate::recovery::Stall::resolve`].
    #[error("the cluster may have lost writes to the volume")]
    Behind,
    /// The counter has changed since the reading that a start was decided on.
    #[error("the counter has changed during the start")]
    Changed,
    #[error("record {0} of the volume is missing or damaged on every node that answered")]
    Missing(u64),
    /// The bytes are authentic, but have another format or key.
    #[error("cannot decrypt the volume. Use the release and the KMS that wrote it")]
    Unreadable,
    #[error("pack {0} of the volume is missing or damaged")]
    Damaged(PackId),
    #[error("the volume is stored in a bucket. Pass the --bucket that it was written with")]
    NeedsBucket,
    #[error("the bucket has nothing of this volume. Pass the --bucket that it was written with")]
    OtherBucket(VolumeId),
    #[error("the volume has no snapshot {0}. List them with --snapshots")]
    NoSnapshot(u64),
    #[error(
        "the bucket has no readable checkpoint of this volume. Check the bucket's address, --counter, the app id and the KMS"
    )]
    NoRoot,
    #[error(
        "the counter is not that of a volume, or a newer guard has written it. Pass another --counter"
    )]
    Foreign,
}
