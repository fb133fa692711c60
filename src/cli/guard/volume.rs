//! The options of `synod guard` for buckets, volume snapshots and tasks.

use super::{path, text};
use crate::args::{flag, switch};
use anyhow::{Context, anyhow, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgGroup, ArgMatches};
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_guard::volume::{BucketOptions, Location, RetentionOptions, Source, Task, VolumeOptions};
use synod_input::{SizeUnit, duration, integer};

const KEY_ID: &str = "SYNOD_GUARD_BUCKET_KEY_ID";
const SECRET: &str = "SYNOD_GUARD_BUCKET_SECRET";
const TOKEN: &str = "SYNOD_GUARD_BUCKET_TOKEN";
/// Every checkpoint lists the packs of all snapshots.
const SNAPSHOTS_MAX: u64 = 400;
/// The options that replace the program.
pub(super) const TASKS: [&str; 3] = ["export", "snapshots", "delete"];

pub(super) fn args() -> impl Iterator<Item = Arg> {
    let time = |name, help| flag(name, "DURATION", help).value_parser(duration);
    let count = |name, help| flag(name, "NUMBER", help).value_parser(count);
    let others = ["program", "import", "export"];
    let args = [
        switch("resume-after-cold-start", "Let a running copy that finds its last write go on after a cold start, which is the default").hide(true),
        switch("migrate", "Convert a volume of release 0.3.0, which is the default").hide(true),
        flag("bucket", "URL", "Keep the data at https://HOST/BUCKET[/PREFIX], at https://BUCKET.HOST[/PREFIX]?style=host or in a folder. The key is in SYNOD_GUARD_BUCKET_KEY_ID and SYNOD_GUARD_BUCKET_SECRET, and any session token in SYNOD_GUARD_BUCKET_TOKEN"),
        flag("from-bucket", "URL", "The bucket that --restore copies from, without changing it. --export and --snapshots read it without the cluster").conflicts_with("delete"),
        path("bucket-ca", "FILE", "Root certificates (PEM) for the bucket, instead of the public ones").requires("buckets"),
        flag("cache-size", "SIZE", "How much of the bucket the disk beneath --dir keeps, in MiB or with a unit [default: half of its free space]").value_parser(size_bytes).requires("bucket"),
        time("snapshot-interval", "The time between volume snapshots [default: as last set, or 1h]"),
        count("keep-snapshots", "How many of the newest volume snapshots are kept [default: as last set, or 24 with a bucket, else 0]"),
        count("keep-daily", "For how many days the first volume snapshot is kept [default: as last set, or 7 with a bucket, else 0]"),
        time("keep-garbage", "How long a pack stays in the bucket after its last use [default: as last set, or 15m]").requires("bucket"),
        switch("snapshots", "Run no program, but list the volume snapshots").conflicts_with_all(others),
        flag("snapshot", "NUMBER", "Export this volume snapshot instead of the latest files").value_parser(integer).requires("export").conflicts_with("program"),
        switch("delete", "Run no program, but delete the volume, once the application owner has approved").conflicts_with_all(others).conflicts_with("snapshots"),
        switch("publish", "Show the state of each copy, the size and the last volume snapshot to the cluster's operators"),
    ];
    // A variable that is set but empty must not conflict with --local.
    let restore = flag(
        "restore",
        "SNAPSHOT",
        "Go back to this volume snapshot, or with `bucket` to a volume checkpoint in the bucket, once the application owner has approved",
    );
    let args = args.into_iter().map(|arg| arg.conflicts_with("local"));
    args.chain([restore.env("SYNOD_GUARD_RESTORE")])
}

/// The options that `--bucket-ca` applies to.
pub(super) fn buckets() -> ArgGroup {
    ArgGroup::new("buckets")
        .args(["bucket", "from-bucket"])
        .multiple(true)
}

fn count(text: &str) -> Result<usize, String> {
    let count = integer(text).map_err(|why| why.to_string())?;
    match count <= SNAPSHOTS_MAX {
        true => Ok(count as usize),
        false => Err(format!("keep at most {SNAPSHOTS_MAX} snapshots")),
    }
}

/// A bare number is in MiB.
fn size_bytes(text: &str) -> Result<u64, synod_input::Error> {
    synod_input::size(text, SizeUnit::MiB).map(|mib| mib.saturating_mul(1 << 20))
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

#[test]
fn the_cache_size_is_in_bytes() {
    let sizes = ["512", "1GiB"].map(|text| size_bytes(text).ok());
    assert_eq!(sizes, [Some(512 << 20), Some(1 << 30)]);
}

pub(super) fn commits_on(args: &ArgMatches, mode: &str) -> bool {
    args.get_one::<String>("commit-on")
        .is_some_and(|it| it == mode)
}
