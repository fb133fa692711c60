//! Signed reads. Every replica evaluates one while it applies the entry, so its signature covers the result.
//!
//! The limits decide what is recorded. They are apply rules, which only a new feature level may change.

use crate::check::check_key;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::request::SignedRange;
use crate::response::Response;
use crate::version::Version;
use synod_log::Context;
use synod_proof::{Operation, ReadEntry, ReadOperation};
use synod_wire::Address;

/// A result ends before it exceeds this. The largest key with the largest value fits.
const RESULT_BYTES_MAX: u64 = 4 << 20;
/// What a key counts on top of its bytes. A deleted key that is passed over takes this much work too.
const KEY_OVERHEAD_BYTES: u64 = 128;
/// After this much work, an entry defers large reads. A batch of them would otherwise hold up writes for seconds.
const ENTRY_WORK_BYTES: u64 = 1 << 20;
/// A read that takes no more work than this is never deferred.
const SMALL_WORK_BYTES: u64 = 4 << 10;

fn entry<'a>(version: &'a Version, read: &SignedRange) -> (&'a [u8], &'a [u8], u64) {
    let value = if read.keys_only { &[] } else { version.value() };
    (version.key(), value, version.mod_revision().cast_unsigned())
}

fn readable(keyspace: &Keyspace, revision: u64) -> Result<i64, Error> {
    let revision = match revision {
        0 => keyspace.revision(),
        past => i64::try_from(past).map_err(|_| Error::FutureRevision)?,
    };
    keyspace.check_readable(revision).map(|()| revision)
}

pub(crate) fn apply(
    keyspace: &Keyspace,
    context: &mut Context,
    app: Option<Address>,
    read: &SignedRange,
) -> Result<Response, Error> {
    check_key(&read.range.key)?;
    let revision = readable(keyspace, read.revision)?;
    let is_entry_full = context.spend(0) >= ENTRY_WORK_BYTES;
    let (mut found, mut more) = (Vec::new(), false);
    let (mut result_bytes, mut skipped_bytes) = (0, 0);
    for version in keyspace.walk(&read.range, revision) {
        if let Some(entry @ (key, value, _)) = version.map(|it| entry(it, read)) {
            let bytes = KEY_OVERHEAD_BYTES + (key.len() + value.len()) as u64;
            let is_at_limit = read.limit > 0 && found.len() as u64 == read.limit;
            more = is_at_limit || result_bytes + bytes > RESULT_BYTES_MAX;
            if more {
                break;
            }
            result_bytes += bytes;
            found.push(entry);
        } else {
            skipped_bytes += KEY_OVERHEAD_BYTES;
        }
        if is_entry_full && result_bytes + skipped_bytes > SMALL_WORK_BYTES {
            return Ok(Response::ReadDeferred);
        }
    }
    context.spend(result_bytes + skipped_bytes);
    let mut operation = ReadOperation::new(app, read.to_request(), revision.cast_unsigned(), found);
    operation.more = more;
    let id = context.record(&Operation::Read(operation));
    Ok(Response::SignedRead { id, result_bytes })
}

/// The keys and values whose hash a read has recorded.
pub(crate) fn result(
    keyspace: &Keyspace,
    operation: &ReadOperation,
) -> Result<Vec<ReadEntry>, Error> {
    let revision = readable(keyspace, operation.revision)?;
    let read = SignedRange::new(&operation.request);
    let versions = (0..operation.count).zip(keyspace.walk(&read.range, revision).flatten());
    Ok(versions.map(|(_, it)| entry(it, &read).into()).collect())
}
