//! `POST /recovery`: the owner accepts the loss of the writes that only missing disks held.
//!
//! A recovery reads no backup. So the node first looks whether a scheduled backup has writes that a restore could keep.

use super::prelude::*;
use crate::backup::catalog::{self, Stored};
use crate::config::BackupOptions;
use std::io;
use synod_api::errors::{BAD_RECOVERY, NEWER_BACKUP, NOTHING_TO_ACCEPT};
use synod_bucket::Bucket;
use synod_election::Health;
use synod_log::runtime;
use synod_wire::LogPosition;

const DISCARD: &str = "discard_newer_writes";
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn recover(
    State(backend): State<Shared>,
    node: Result<Node, Problem>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let discards = read_discard(&body).map_err(|why| {
        Problem::of(&BAD_RECOVERY)
            .detail(format!(r#"{why}. Send no body, or {{"{DISCARD}": true}}."#))
    })?;
    if let (Ok(Node(node)), false) = (node, discards) {
        check_backups(&node).await.map_err(|why| refused(&why))?;
    }
    match backend.recover().await {
        Ok(message) => Ok(success(&message)),
        Err(why) => Err(Problem::of(&NOTHING_TO_ACCEPT).detail(why)),
    }
}

pub(in crate::http) fn refused(why: &str) -> Problem {
    Problem::of(&NEWER_BACKUP).detail(format!(
        "{why}. To recover anyway, pass --discard-newer-writes."
    ))
}

fn read_discard(body: &[u8]) -> Result<bool, String> {
    let body = decode(body)?;
    if body.trim().is_empty() {
        return Ok(false);
    }
    let field = Object::parse(&body, &[DISCARD])?.non_null(DISCARD);
    field.map_or(Ok(false), Field::boolean)
}

async fn check_backups(node: &NodeBackend) -> Result<(), String> {
    // Any other node has no recovery to accept.
    let log = node.replica().filter(|_| node.status.look(|it| it.muted));
    let (Some(log), Some(Some(options))) = (log, node.volumes.backup_options.get()) else {
        return Ok(());
    };
    let stored = list(node, options.clone()).await.map_err(|why| {
        format!("The backups cannot be listed ({why}), and one may be newer than the remaining logs. Repair the bucket")
    })?;
    let peers = node.status.look(|status| {
        let online = status
            .peers
            .values()
            .filter(|it| it.health != Health::Failed);
        Vec::from_iter(online.filter_map(|it| Some(it.beat.as_ref()?.position)))
    });
    // The election chooses by Raft's order, in which a later term beats a greater length.
    let chosen = peers
        .into_iter()
        .fold(log.status().position, LogPosition::max);
    match newer(&stored, chosen.index) {
        Some(backup) => Err(format!(
            "The backup {} ends at entry {}, and the latest remaining log at entry {}, so a recovery would discard \
             writes that are not lost. Start the members that have later disks, or restore that backup (docs/cluster/recover.md)",
            options.location.url_of(&backup.name(node.config.cluster())),
            backup.index,
            chosen.index
        )),
        None => Ok(()),
    }
}

async fn list(node: &NodeBackend, it: BackupOptions) -> io::Result<Vec<Stored>> {
    let listing = async {
        let open = move || Bucket::open(&it.location, it.credentials.as_ref(), &it.roots);
        let bucket = runtime::spawn_blocking(open).await??;
        catalog::list(&bucket, node.config.cluster()).await
    };
    tokio::time::timeout(LISTING_TIMEOUT, listing).await?
}

/// The newest backup, if it has entries beyond `index`. An older one may be longer, but an earlier recovery has discarded
/// those entries already.
fn newer(newest_first: &[Stored], index: u64) -> Option<&Stored> {
    newest_first.first().filter(|it| it.index > index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_body_that_says_so_discards_newer_writes() {
        for (body, expected) in [
            ("", Some(false)),
            ("{}", Some(false)),
            (r#"{"discard_newer_writes":false}"#, Some(false)),
            (r#"{"discard_newer_writes":true}"#, Some(true)),
            (r#"{"discard":true}"#, None),
            ("true", None),
        ] {
            assert_eq!(read_discard(body.as_bytes()).ok(), expected, "{body}");
        }
    }
}
