//! The power fails at each write and each sync while a snapshot of several megabytes arrives.

use super::Drive;
use crate::format::snapshot::SnapshotId;
use crate::snapshot::Snapshots;
use crate::snapshot::file::SYNC_BYTES;
use crate::util::to_usize;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use synod_wire::Hash;

#[test]
fn a_transfer_resumes_only_after_bytes_that_survived() {
    let bytes = vec![7; 5 << 20];
    let (len, hash) = (bytes.len() as u64, Hash([1; 32]));
    let id = SnapshotId {
        index: 9,
        len,
        hash,
    };
    let on = |drive: &Drive| Snapshots::within(Arc::new(drive.clone()), Path::new("a drive"));
    let receive = |drive: &Drive| -> io::Result<()> {
        let mut partial = on(drive).receive(id)?;
        let mut chunks = bytes.chunks(900_000);
        chunks.try_for_each(|chunk| partial.append(chunk))
    };
    let whole = Drive::default();
    receive(&whole).unwrap();
    let mut longest = 0;
    for step in 0..whole.steps() {
        let drive = Drive::failing_at(step);
        assert!(receive(&drive).is_err());
        for chance in 0..4 {
            let drive = drive.after_the_failure(step * 4 + chance);
            let (partial, mut kept) = (on(&drive).receive(id).unwrap(), Vec::new());
            partial.reader().read_to_end(&mut kept).unwrap();
            assert!(kept == bytes[..to_usize(partial.offset())], "step {step}");
            longest = longest.max(partial.offset());
        }
    }
    assert!(longest >= SYNC_BYTES);
    let hash = Hash([2; 32]);
    let other = on(&whole).receive(SnapshotId { hash, ..id }).unwrap();
    assert_eq!(other.offset(), 0);
}
