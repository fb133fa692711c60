//! Tests the bucket for backups before the first step, because correcting its address later is an upgrade.

use super::changes;
use super::cluster::Cluster;
use super::file::Backup;
use super::plan::Facts;
use super::provider::VARIABLES;
use anyhow::Result;
use futures_util::StreamExt as _;
use rand_core::{OsRng, RngCore};
use synod_command::output::warn;
use synod_command::say;

/// Fails only for new settings. An outage of the bucket must not block a repair, and a restore needs only to read.
pub(super) async fn run(cluster: &Cluster<'_>, facts: &Facts) -> Result<()> {
    let Some(backup) = &cluster.spec.backup else {
        return Ok(());
    };
    let location = &backup.location;
    match async { anyhow::Ok(backup.open()?.probe(OsRng.next_u64()).await?) }.await {
        Ok(None) => say!("bucket     {location} has passed its test"),
        Ok(Some(why)) => warn(&format!(
            "warning: old backups will pile up in the bucket {location}: {why}"
        )),
        Err(why)
            if is_new(cluster, facts, backup)?
                && !((facts.restores || facts.recovers) && can_list(backup).await) =>
        {
            return Err(why.context(format!(
                "the bucket {location} does not work, so nothing was changed. Correct the table [backup], or the \
                 key's permissions (docs/applications/buckets.md)"
            )));
        }
        Err(why) => warn(&format!(
            "warning: the bucket {location} takes no backups: {why:#}"
        )),
    }
    Ok(())
}

/// A read-only key passes this, and a mistyped address does not.
async fn can_list(backup: &Backup) -> bool {
    let Ok(bucket) = backup.open() else {
        return false;
    };
    !matches!(bucket.list("").next().await, Some(Err(_)))
}

/// Whether this run would be the first to give a node the bucket's address, CA or key.
fn is_new(cluster: &Cluster<'_>, facts: &Facts, backup: &Backup) -> Result<bool> {
    if facts.nodes.values().any(|it| it.is_current) {
        return Ok(false);
    }
    let is_of_bucket =
        |change: &String| change.starts_with("backup-to") || change.starts_with("backup-ca");
    let last_variables = cluster.folder.read(VARIABLES)?.unwrap_or_default();
    let is_new_key = |secret: &String| !last_variables.contains(&format!("={secret}\n"));
    Ok(cluster.journal.served.is_none()
        || backup.secret.as_ref().is_some_and(is_new_key)
        || changes::describe(cluster)?.iter().any(is_of_bucket))
}
