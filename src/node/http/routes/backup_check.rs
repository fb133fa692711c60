//! Proves that a backup restores, and changes nothing. `POST /backup/check` names the file by its header, and
//! `POST /backup/check/file` uploads it. There are two requests because a signature cannot cover a streamed body.

use super::backup::{TURN_TIMEOUT, Upload, authenticate, backups, bad, begin, parts, receive};
use super::backup::{ensure_level_is_known, refused, restore_failed};
use super::prelude::*;
use crate::backup::{Header, Purpose, Slot};
use crate::sizing;
use axum::body::Body;
use std::io::{self, Read};
use synod_api::types::BackupCheck;
use synod_log::BackupReader;

/// A full disk would make the node read-only.
const FREE_DISK_MIN_BYTES: u64 = 256 << 20;
/// The node's resources are measured again after so many bytes of the backup.
const MEASURE_EVERY: usize = 1 << 20;

pub(super) async fn announce(
    node: Result<Node, Problem>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let (header, purpose) = read_request(&body).map_err(bad)?;
    let Node(node) = node?;
    authenticate(&node, &header).await?;
    ensure_level_is_known(&node, &header)?;
    if purpose == Purpose::TrialRestore {
        parts(&node)?;
    }
    // A client notices a refusal of its upload only after it has sent the whole file.
    drop(begin(&node, Slot::Upload, TURN_TIMEOUT).await?);
    backups(&node)?.approve(purpose, header, None);
    Ok(success("send the file to POST /backup/check/file"))
}

fn read_request(body: &[u8]) -> Result<(Header, Purpose), String> {
    let body = decode(body)?;
    let body = Object::parse(&body, &["header", "decrypt_only"])?;
    let decrypt_only = body.non_null("decrypt_only").map(|it| it.boolean());
    let purpose = match decrypt_only.transpose()? {
        Some(true) => Purpose::Decrypt,
        Some(false) | None => Purpose::TrialRestore,
    };
    Ok((super::backup::read_header(&body)?, purpose))
}

pub(super) async fn upload(Node(node): Node, body: Body) -> Result<Json<BackupCheck>, Problem> {
    let unannounced = || refused("This file was not announced. Send POST /backup/check first.");
    let purposes = &[Purpose::TrialRestore, Purpose::Decrypt];
    receive(node, body, purposes, unannounced, check)
        .await
        .map(Json)
}

fn check(node: &Arc<NodeBackend>, upload: Upload) -> Result<BackupCheck, Problem> {
    let (header, mut checked) = (&upload.approval.header, BackupCheck::default());
    (checked.index, checked.may_be_stale) = (header.index, header.may_be_stale());
    let purpose = upload.approval.purpose;
    let voters = upload.decrypt(|input| {
        if purpose == Purpose::Decrypt {
            let reader = BackupReader::open(input).map_err(bad)?;
            checked.raft_term = Some(reader.raft_term());
            return Ok(reader.voters());
        }
        let (log, backups) = parts(node)?;
        let mut watched = Watched {
            input,
            dir: &node.config.data_dir,
            memory_max: (sizing::memory_bytes() / 8 * 7).max(resident_bytes()),
            unmeasured: MEASURE_EVERY,
        };
        // The log is removed when it is dropped.
        let restored = log.restore(&backups.log_dir, &mut watched);
        let restored = restored.map_err(|why| restore_failed(&why))?;
        Ok(restored.voters().to_vec())
    })?;
    checked.voter_sets =
        Vec::from_iter(voters.iter().map(|set| set.iter().map(|it| it.0).collect()));
    checked.voters = checked.voter_sets.concat();
    checked.voters.sort_unstable();
    checked.voters.dedup();
    Ok(checked)
}

/// Ends a trial restore before the second copy of the state harms the running node.
struct Watched<'a> {
    input: &'a mut dyn Read,
    dir: &'a std::path::Path,
    memory_max: u64,
    unmeasured: usize,
}

impl Read for Watched<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.unmeasured >= MEASURE_EVERY {
            let disk = rustix::fs::statvfs(self.dir)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_DISK_MIN_BYTES {
                return Err(io::Error::other(
                    "this node has too little disk space for a trial",
                ));
            }
            if resident_bytes() > self.memory_max {
                return Err(io::Error::other(
                    "this node has too little memory for a trial",
                ));
            }
            self.unmeasured = 0;
        }
        let len = self.input.read(bytes)?;
        self.unmeasured += len;
        Ok(len)
    }
}

/// 0 on a system without `/proc`.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = line.and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_trial_ends_when_memory_is_short() {
        for (memory_max, passes) in [(u64::MAX, true), (1, false)] {
            let mut watched = Watched {
                input: &mut io::repeat(0),
                dir: &std::env::temp_dir(),
                memory_max,
                unmeasured: MEASURE_EVERY,
            };
            assert_eq!(watched.read(&mut [0]).is_ok(), passes);
        }
    }
}
