//! Reads the options of `synod guard` for buckets, volume snapshots and tasks.

use super::text;
use anyhow::{Context, anyhow, ensure};
use clap::parser::ValueSource;
use clap::{ArgGroup, ArgMatches};
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_guard::volume::{BucketOptions, Location, RetentionOptions, Source, Task, VolumeOptions};
use synod_input::integer;

const KEY_ID: &str = "SYNOD_GUARD_BUCKET_KEY_ID";
const SECRET: &str = "SYNOD_GUARD_BUCKET_SECRET";
const TOKEN: &str = "SYNOD_GUARD_BUCKET_TOKEN";
/// The options that replace the program.
pub(super) const TASKS: [&str; 3] = ["export", "snapshots", "delete"];

/// The options that `--bucket-ca` applies to.
pub(super) fn buckets() -> ArgGroup {
    ArgGroup::new("buckets")
        .args(["bucket", "from-bucket"])
        .multiple(true)
}

pub(super) fn restore(args: &ArgMatches) -> anyhow::Result<Option<Source>> {
    let text = args.get_one::<String>("restore").map_or("", String::as_str);
    Ok(match synod_input::word(text).as_str() {
        "" => None,
        "bucket" => Some(Source::Bucket),
        number => Some(Source::Snapshot(integer(number).map_err(|_| {
            anyhow!("--restore takes the number of a volume snapshot, or `bucket`. List the snapshots with --snapshots")
        })?)),
    })
}

pub(super) fn read(args: &ArgMatches) -> anyhow::Result<VolumeOptions> {
    let (bucket, from_bucket, restore) = (
        bucket(args, "bucket")?,
        bucket(args, "from-bucket")?,
        restore(args)?,
    );
    let time = |name| args.get_one(name).map(Duration::as_secs);
    let retention = RetentionOptions {
        interval_s: time("snapshot-interval"),
        recent: args.get_one("keep-snapshots").copied(),
        daily: args.get_one("keep-daily").copied(),
        garbage_s: time("keep-garbage"),
    };
    ensure!(
        retention.interval_s != Some(0),
        "--snapshot-interval must be at least 1s"
    );
    ensure!(
        retention.interval_s.is_none() || retention.recent.map_or(bucket.is_some(), |it| it > 0),
        "--snapshot-interval has no effect. Set --keep-snapshots too"
    );
    let task = match TASKS.map(|name| args.get_flag(name)) {
        [true, _, _] => Some(Task::Export(args.get_one("snapshot").copied())),
        [_, true, _] => Some(Task::ListSnapshots),
        [_, _, true] => Some(Task::Delete),
        _ => None,
    };
    // The variable may be set for the container in which the task runs, so only the flag is an error.
    ensure!(
        task.is_none() || args.value_source("restore") != Some(ValueSource::CommandLine),
        "--restore needs a program. To export a volume snapshot, pass --snapshot NUMBER"
    );
    let restore = restore.filter(|_| task.is_none());
    ensure!(
        bucket.is_some() || from_bucket.is_none() || task.is_some(),
        "--from-bucket needs a place for the copy. Pass --bucket too"
    );
    Ok(VolumeOptions {
        bucket,
        from_bucket,
        cache_bytes: args.get_one("cache-size").copied(),
        retention,
        publishes: args.get_flag("publish"),
        approval_file: args.get_one("approval-file").cloned(),
        restore,
        task,
    })
}

/// The host could only choose credentials that fail, or an account of its own at the measured address.
fn bucket(args: &ArgMatches, option: &str) -> anyhow::Result<Option<BucketOptions>> {
    let Some(url) = args.get_one::<String>(option) else {
        return Ok(None);
    };
    let location: Location = url
        .trim()
        .parse()
        .and_then(|it: Location| it.check_folder(Path::new(".")).map(|()| it))
        .map_err(|why| anyhow!("--{option}: {why}"))?;
    let credentials = match (&location, [KEY_ID, SECRET].map(synod_command::variable)) {
        (Location::Folder(_), _) => None,
        (Location::S3(_), [Some(id), Some(secret)]) => {
            let token = synod_command::variable(TOKEN).filter(|it| !it.trim().is_empty());
            let token = token.map_or_else(String::new, |it| format!(":token={}", it.trim()));
            let parsed = format!("{}:{}{token}", id.trim(), secret.trim()).parse();
            Some(parsed.map_err(|_| {
                anyhow!("{KEY_ID}, {SECRET} and {TOKEN} must have no spaces, quotes, $ or #")
            })?)
        }
        (Location::S3(_), _) => {
            anyhow::bail!("--{option} needs an access key. Set {KEY_ID} and {SECRET}")
        }
    };
    let ca = args.get_one::<PathBuf>("bucket-ca").map(|file| text(file));
    Ok(Some(BucketOptions {
        location,
        credentials,
        ca: ca.transpose().context("--bucket-ca")?,
    }))
}
