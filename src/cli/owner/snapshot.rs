//! `synod snapshot save` and `synod snapshot restore`.

use super::options::{self, text, yes_flag};
use super::{node, signer, waiting};
use crate::args::{secret, value};
use anyhow::{Context, bail};
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use std::fs::File;
use std::io::{BufReader, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;
use synod_agent::KeyEpoch;
use synod_api::client::{Client, Method};
use synod_command::draft::Draft;
use synod_command::output::plain;
use synod_command::say;
use synod_node::backup::{Header, check_framing, len_before_trailer};

/// An upload has this long, and a second for every `UPLOAD_RATE_MIN` bytes.
const UPLOAD_BASE_S: u64 = 180;
const UPLOAD_RATE_MIN: u64 = 100_000;

pub(super) fn command() -> Command {
    let file = || Arg::new("file").value_name("FILE").required(true);
    let token = value("http-token", "SECRET|file:PATH")
        .env("SYNOD_HTTP_TOKEN")
        .hide_env_values(true)
        .help("API token, instead of a signature. Prefer file:PATH, since other users can see a command line");
    let save = node::place(Command::new("save"))
        .about("Save an encrypted backup of the cluster's state from any node")
        .arg(file().help("The file to write. It is replaced only by a complete backup"))
        .arg(token)
        .after_help(signer::help(
            "synod snapshot save synod.backup --node localhost:8081\n\
             synod snapshot save synod.backup --node https://node1.example --http-token file:token.txt",
        ));
    let restore = node::signed_place(Command::new("restore"))
        .about("Upload a backup to one node after all disks are lost")
        .arg(file().help("A file that synod snapshot save or etcdctl snapshot save wrote"))
        .arg(yes_flag())
        .after_help(signer::help(
            "synod snapshot restore synod.backup --data-dir DIR\n\
             synod snapshot restore synod.backup --node https://node1.example --token 1 --contract ADDRESS --keystore owner.json",
        ));
    Command::new("snapshot")
        .about("Save or restore an encrypted backup")
        .after_help("Examples:\n  synod snapshot save synod.backup --node localhost:8081")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([save, restore])
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let (name, args) = args.subcommand().context("no subcommand given")?;
    let path = options::path(args, "file")?.context("no file given")?;
    match name {
        "save" => save(args, &path).await,
        _ => restore(args, &path).await,
    }
}

async fn save(args: &ArgMatches, path: &Path) -> anyhow::Result<()> {
    let unchanged = || format!("no backup was saved to {}", path.display());
    let mut draft = Draft::create(path).with_context(unchanged)?;
    let mut client = node::unsigned(args)?;
    if options::path(args, "data-dir")?.is_none() {
        let token = text(args, "http-token");
        if !token.is_empty() {
            client = client.with_token(&secret(token)?)?;
        } else if args.get_one::<u64>("token").is_some() {
            client = node::signed(args, &mut None, client, &Method::POST, "/backup", "").await?;
        }
    }
    let saving = async {
        let header = download(&client, &mut draft.file).await?;
        draft.commit(path).map(|len| (header, len))
    };
    let saved = waiting(args, "downloading the backup", saving).await;
    let (header, len) = saved.with_context(unchanged)?;
    say!("saved      {} ({len} bytes)", path.display());
    describe(&header)
}

async fn download(client: &Client, file: &mut File) -> anyhow::Result<Header> {
    let mut download = match client.backup().await {
        Err(why) if why.problem().is_some_and(|problem| problem.status == 401) => bail!(
            "{}. Pass the node's API token with --http-token file:PATH, or sign with --token TOKEN_ID",
            why.to_string().trim_end_matches('.')
        ),
        download => download?,
    };
    while let Some(chunk) = download.next().await? {
        file.write_all(&chunk)?;
    }
    check(file).context("the node sent no complete backup. See its log, or use another node")
}

/// Checks that the file is complete, and rewinds it.
fn check(file: &mut File) -> anyhow::Result<Header> {
    file.rewind()?;
    let header = check_framing(&mut BufReader::new(&*file))?;
    file.rewind()?;
    Ok(header)
}

/// Hashes the file, and rewinds it.
fn sha256(file: &mut File) -> std::io::Result<String> {
    let (mut hasher, mut chunk) = (Sha256::new(), vec![0_u8; 1 << 16]);
    while let len @ 1.. = file.read(&mut chunk)? {
        hasher.update(&chunk[..len]);
    }
    file.rewind()?;
    Ok(hex::encode(hasher.finalize()))
}

fn describe(header: &Header) -> anyhow::Result<()> {
    let time = synod_attest::date::utc(header.time_ms / 1_000);
    say!("cluster    {}", header.cluster);
    say!("log        {}", header.log_id);
    say!("index      {}", header.index);
    say!("level      {}", header.level);
    say!("time       {time}");
    match header.key_epoch() {
        KeyEpoch::V0 => say!(
            "key epoch  v0 (lost in a key rotation; surviving one needs feature level 3 and dstack 0.6.5)"
        ),
        epoch => say!("key epoch  {epoch}"),
    }
    Ok(())
}

/// Opens a backup. A file from `etcdctl` is copied without its trailer.
fn open(path: &Path) -> anyhow::Result<File> {
    let mut file = File::open(path)?;
    let Some(len) = len_before_trailer(&mut file)? else {
        return Ok(file);
    };
    file.rewind()?;
    let advice = "cannot make a temporary copy. Set TMPDIR to a directory with room for it";
    let mut copy = tempfile::tempfile().context(advice)?;
    std::io::copy(&mut file.take(len), &mut copy).context(advice)?;
    Ok(copy)
}

async fn restore(args: &ArgMatches, path: &Path) -> anyhow::Result<()> {
    let unusable = || format!("cannot restore {}", path.display());
    let mut file = open(path).with_context(unusable)?;
    let header = check(&mut file).with_context(unusable)?;
    describe(&header)?;
    let what =
        "The cluster goes back to this backup, and all later writes are discarded permanently";
    node::agreed(args, what, "Are all newer disks lost for good?")?;
    let mut body = json!({ "header": hex::encode(header.to_bytes()) });
    // Release 0.2.0 rejects this field, and a key of guest API v0 is never an earlier one.
    if header.key_epoch() != KeyEpoch::V0 {
        body["sha256"] = sha256(&mut file).with_context(unusable)?.into();
    }
    if node::post(args, "/restore", &body.to_string())
        .await?
        .is_none()
    {
        return Ok(());
    }
    let limit = Duration::from_secs(UPLOAD_BASE_S + file.metadata()?.len() / UPLOAD_RATE_MIN);
    let client = node::unsigned(args)?.with_timeout(limit);
    let answer = waiting(args, "uploading the backup", client.upload_backup(file)).await?;
    say!("{}", plain(&answer.message));
    Ok(())
}
