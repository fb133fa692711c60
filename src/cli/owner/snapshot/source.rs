//! Opens a backup by its path or its URL, and runs `synod snapshot list` and `fetch`.

use crate::args::{flag, json_flag};
use crate::owner::options::{self, text};
use crate::owner::waiting;
use anyhow::{Context, Result, anyhow};
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use std::fs::File;
use std::path::Path;
use synod_chain::Roots;
use synod_command::draft::Draft;
use synod_command::files::read_pem;
use synod_command::{output, say};
use synod_deploy::Published;
use synod_deploy::backups::{Access, CREDENTIALS_VARIABLE, is_url};
use synod_node::backup::Inspected;

const DOWNLOADING: &str = "downloading the backup";

fn bucket_options() -> [Arg; 2] {
    let help = "The bucket's access key, which needs only to read [default: that of --deployment]";
    let key = flag("backup-credentials", "KEY_ID:SECRET|file:PATH", help)
        .env(CREDENTIALS_VARIABLE)
        .hide_env_values(true);
    let ca = flag(
        "backup-ca",
        "FILE",
        "Root certificates (PEM), if the bucket has a private CA",
    );
    [key, ca].map(|it| it.help_heading("Bucket"))
}

/// The arguments that [`open`] reads.
pub(super) fn arguments() -> impl Iterator<Item = Arg> {
    let help = "A backup from the schedule, synod snapshot save or etcdctl snapshot save, as a path or a URL";
    let file = Arg::new("file")
        .value_name("FILE")
        .required(true)
        .help(help);
    [file].into_iter().chain(bucket_options())
}

pub(super) fn commands() -> [Command; 2] {
    let place = Arg::new("place").value_name("URL");
    let list = Command::new("list")
        .about("List the scheduled backups in a bucket, newest first, without a cluster")
        .arg(
            place
                .clone()
                .help("The bucket or folder [default: that of --deployment]"),
        )
        .arg(json_flag())
        .after_help("Examples:\n  synod snapshot list --deployment deploy");
    let fetch = Command::new("fetch")
        .about("Download a scheduled backup, without a cluster")
        .arg(place.required(true).help("The backup, as synod snapshot list names it"))
        .arg(Arg::new("file").value_name("FILE").required(true).help("The file to write. It must not exist yet"))
        .after_help("Examples:\n  synod snapshot fetch URL synod.backup --backup-credentials file:bucket.key");
    [list, fetch].map(|it| it.args(bucket_options()))
}

fn access(args: &ArgMatches) -> Result<Access> {
    let given = |name| Some(text(args, name)).filter(|it| !it.is_empty());
    let roots = |path| Roots::from_pem(&read_pem(path)?).map_err(|why| anyhow!(why));
    Ok(Access {
        credentials: given("backup-credentials").map(str::to_owned),
        roots: given("backup-ca")
            .map(roots)
            .transpose()
            .context("--backup-ca")?,
        deployment: options::path(args, "deployment")?
            .map(|it| Published::open(&it))
            .transpose()?,
    })
}

pub(super) async fn open(args: &ArgMatches) -> Result<(File, Inspected)> {
    let name = text(args, "file");
    let unusable = || format!("cannot use {name}");
    let mut file = match is_url(name) {
        true => waiting(args, DOWNLOADING, access(args)?.fetch_temporary(name)).await?,
        false => File::open(options::path(args, "file")?.context("no file given")?)
            .with_context(unusable)?,
    };
    let backup = Inspected::read(&mut file).with_context(unusable)?;
    Ok((file, backup))
}

pub(super) async fn list(args: &ArgMatches) -> Result<()> {
    let place = args.get_one::<String>("place").map(String::as_str);
    let all = waiting(args, "listing the backups", access(args)?.list(place)).await?;
    if args.get_flag("json") {
        let rows = all.iter().map(|(url, it)| json!({ "url": url, "time": it.time_s, "index": it.index, "size_bytes": it.size_bytes }));
        return Ok(output::write(&output::json(&Vec::from_iter(rows))?)?);
    }
    if all.is_empty() {
        output::warn("warning: there is no backup. Check the address and its prefix.");
    }
    let rows = all.into_iter().map(|(url, it)| {
        [
            synod_attest::date::utc(it.time_s),
            it.index.to_string(),
            it.size_bytes.to_string(),
            url,
        ]
    });
    Ok(output::write(&output::table(
        ["TIME", "INDEX", "BYTES", "BACKUP"],
        &Vec::from_iter(rows),
    ))?)
}

pub(super) async fn fetch(args: &ArgMatches, path: &Path) -> Result<Inspected> {
    let fetching = async {
        anyhow::ensure!(
            !path.exists(),
            "that file exists, and may be a newer backup. Name another"
        );
        let mut draft = Draft::create(path)?;
        access(args)?
            .fetch(text(args, "place"), &mut draft.file)
            .await?;
        anyhow::Ok((Inspected::read(&mut draft.file)?, draft.commit(path)?))
    };
    let fetched = waiting(args, DOWNLOADING, fetching).await;
    let (backup, len) =
        fetched.with_context(|| format!("no backup was saved to {}", path.display()))?;
    say!("saved      {} ({len} bytes)", path.display());
    Ok(backup)
}
