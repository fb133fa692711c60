//! `synod snapshot save`, `status`, `verify` and `restore`.

mod source;
mod undo;

use super::options::{self, text, yes_flag};
use super::{node, signer, waiting};
use crate::args::{secret, switch, value};
use crate::connection;
use anyhow::{Context, anyhow};
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use synod_agent::KeyEpoch;
use synod_api::client::{Client, Method};
use synod_api::types::{Acknowledgement, BackupCheck, FullStatus};
use synod_chain::Wallet;
use synod_command::draft::Draft;
use synod_command::output::plain;
use synod_command::say;
use synod_deploy::{Mark, check_anchor};
use synod_node::backup::{BUSY, Inspected};

/// A scheduled backup can keep the node busy for this long.
const TURN_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);
const TURN_PAUSE: Duration = Duration::from_secs(1);
/// A node stops a second after it has taken a backup to restore.
const STOP_WAIT: Duration = Duration::from_secs(3);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_POLL: Duration = Duration::from_millis(100);

pub(super) fn command() -> Command {
    let file = || Arg::new("file").value_name("FILE").required(true);
    let token = value("http-token", "SECRET|file:PATH")
        .env("SYNOD_HTTP_TOKEN")
        .hide_env_values(true)
        .help("API token, instead of a signature. Prefer file:PATH, since other users can see a command line");
    let save = node::place(Command::new("save"))
        .about("Save an encrypted backup of the cluster's state from any node")
        .arg(file().help("The file to write. It is replaced only by a complete backup that continues it"))
        .arg(switch(
            "allow-stale",
            "Without a quorum, save what this node has. The backup is marked as possibly stale",
        ))
        .arg(token.clone())
        .args(connection::user_options())
        .after_help(signer::help(
            "synod snapshot save synod.backup --node localhost:8081\n\
             synod snapshot save synod.backup --node https://node1.example --http-token file:token.txt",
        ));
    let status = Command::new("status")
        .about("Check offline that a backup is complete, and show its header")
        .args(source::arguments())
        .arg(switch("json", "Print a JSON object"))
        .after_help("Examples:\n  synod snapshot status synod.backup");
    let verify = node::place(Command::new("verify"))
        .about("Let a node prove that a backup restores, without changing the cluster")
        .args(source::arguments())
        .arg(token)
        .args(connection::user_options())
        .after_help(signer::help(
            "synod snapshot verify synod.backup --node localhost:8081",
        ));
    let restore = node::signed_place(Command::new("restore"))
        .about("Upload a backup to one node after all disks are lost")
        .args(source::arguments())
        .args([yes_flag(), options::discard_flag()])
        .after_help(signer::help(
            "synod snapshot restore synod.backup --data-dir DIR\n\
             synod snapshot restore synod.backup --node https://node1.example --token 1 --contract ADDRESS --keystore owner.json",
        ));
    Command::new("snapshot")
        .about("Save, list, check or restore encrypted backups, or undo a mistake with one")
        .after_help("Examples:\n  synod snapshot save synod.backup --node localhost:8081")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([save, status, verify, restore, undo::command()])
        .subcommands(source::commands())
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let (name, args) = args.subcommand().context("no subcommand given")?;
    let path = || options::path(args, "file")?.context("no file given");
    match name {
        "save" => save(args, &path()?).await,
        "list" => source::list(args).await,
        "fetch" => describe(&source::fetch(args, &path()?).await?),
        "status" => status(args).await,
        "verify" => verify(args).await,
        "undo" => undo::run(args).await,
        _ => restore(args).await,
    }
}

/// The credentials, which are asked for once. A signature works once, so each request gets its own.
struct Caller {
    client: Client,
    signs: bool,
    key: Option<Wallet>,
}

impl Caller {
    fn new(args: &ArgMatches) -> anyhow::Result<Self> {
        let (mut client, mut signs, key) = (node::unsigned(args)?, false, None);
        if let Some(user) = connection::as_user(args)? {
            client = user.with_timeout(node::ANSWER_MAX);
        } else if options::path(args, "data-dir")?.is_none() {
            match text(args, "http-token") {
                "" => signs = args.get_one::<u64>("token").is_some(),
                token => client = client.with_token(&secret(token)?)?,
            }
        }
        Ok(Self { client, signs, key })
    }

    /// A client for one `POST`.
    async fn authorised(
        &mut self,
        args: &ArgMatches,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Client> {
        let client = self.client.clone();
        match self.signs {
            true => node::signed(args, &mut self.key, client, &Method::POST, path, body).await,
            false => Ok(client),
        }
    }
}

/// Repeats a transfer while the node is busy with another one. Any other error ends it, such as a missing quorum.
async fn in_turn<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let is_busy = |why: &anyhow::Error| {
        let problem = why
            .downcast_ref()
            .and_then(synod_api::client::Error::problem);
        problem.is_some_and(|it| it.detail == BUSY)
    };
    let (began, mut has_waited) = (Instant::now(), false);
    loop {
        match attempt().await {
            Err(why) if is_busy(&why) && began.elapsed() < TURN_TIMEOUT => {}
            result => return result,
        }
        if !std::mem::replace(&mut has_waited, true) {
            synod_command::output::warn(&format!("waiting: {BUSY}"));
        }
        tokio::time::sleep(TURN_PAUSE).await;
    }
}

fn explain(why: synod_api::client::Error) -> anyhow::Error {
    match why.problem().is_some_and(|problem| problem.status == 401) {
        true => anyhow!(
            "{}. Pass --user NAME, or the node's API token with --http-token file:PATH, or sign with --token TOKEN_ID",
            why.to_string().trim_end_matches('.')
        ),
        false => why.into(),
    }
}

async fn save(args: &ArgMatches, path: &Path) -> anyhow::Result<()> {
    let unchanged = || format!("no backup was saved to {}", path.display());
    let mut draft = Draft::create(path).with_context(unchanged)?;
    let route = match args.get_flag("allow-stale") {
        true => "/backup?allow_stale=true",
        false => "/backup",
    };
    let mut caller = Caller::new(args)?;
    let saved = in_turn(async || {
        let client = caller.authorised(args, route, "").await?;
        let saving = download(&client, route, &mut draft.file);
        waiting(args, "downloading the backup", saving).await
    });
    let backup = saved.await.with_context(unchanged)?;
    keep_longer(path, &backup).with_context(unchanged)?;
    let len = draft.commit(path).with_context(unchanged)?;
    say!("saved      {} ({len} bytes)", path.display());
    describe(&backup)
}

/// After a rollback or a restore, the file may be the only copy of later writes.
fn keep_longer(path: &Path, new: &Inspected) -> anyhow::Result<()> {
    let old = File::open(path).ok();
    let Some(old) = old.and_then(|mut file| Inspected::read(&mut file).ok()) else {
        return Ok(());
    };
    let (old, new) = (old.header, &new.header);
    anyhow::ensure!(
        old.cluster == new.cluster && old.log_id == new.log_id && old.index <= new.index,
        "that file is a backup with entries that this node's log lacks. Move it away, or name another file"
    );
    Ok(())
}

async fn download(client: &Client, route: &str, file: &mut File) -> anyhow::Result<Inspected> {
    let mut download = client.download(route).await.map_err(explain)?;
    while let Some(chunk) = download.next().await? {
        file.write_all(&chunk)?;
    }
    Inspected::read(file)
        .context("the node sent no complete backup. See its log, or use another node")
}

fn describe(backup: &Inspected) -> anyhow::Result<()> {
    let header = &backup.header;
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
    say!("sha256     {}", hex::encode(backup.sha256));
    if header.may_be_stale() {
        say!("warning    {}", Inspected::STALE_WARNING);
    }
    Ok(())
}

async fn status(args: &ArgMatches) -> anyhow::Result<()> {
    let (_, backup) = source::open(args).await?;
    let header = &backup.header;
    if args.get_flag("json") {
        let report = json!({
            "cluster": header.cluster.to_string(),
            "log_id": header.log_id.to_string(),
            "index": header.index,
            "level": header.level,
            "time": header.time_ms / 1_000,
            "key_epoch": header.key_epoch().to_string(),
            "sha256": hex::encode(backup.sha256),
            "may_be_stale": header.may_be_stale(),
            "has_checksum": backup.has_checksum,
        });
        say!("{report}");
        return Ok(());
    }
    describe(&backup)?;
    match backup.has_checksum {
        true => say!("checked    The file is complete, and its checksum shows no damage."),
        false => say!(
            "checked    The file is complete. It has no checksum, so changed bytes would not show."
        ),
    }
    say!(
        "unchecked  Only a node has the key. To prove that it is authentic and restores, run: synod snapshot verify"
    );
    Ok(())
}

async fn verify(args: &ArgMatches) -> anyhow::Result<()> {
    let (file, backup) = source::open(args).await?;
    describe(&backup)?;
    let body = json!({ "header": hex::encode(backup.header.to_bytes()) }).to_string();
    let mut caller = Caller::new(args)?;
    let checking = in_turn(async || {
        let client = caller.authorised(args, "/backup/check", &body).await?;
        let announced = client.call::<Acknowledgement>(Method::POST, "/backup/check", &body);
        announced.await.map_err(explain)?;
        let upload = client.upload("/backup/check/file", file.try_clone()?, backup.len);
        Ok(waiting(args, "uploading the backup", upload).await?)
    });
    let checked: BackupCheck = checking.await?;
    let voters = Vec::from_iter(checked.voters.iter().map(u64::to_string));
    say!(
        "voters     {} (a restore needs a majority of these nodes)",
        voters.join(", ")
    );
    say!(
        "verified   The backup is authentic, and the node has built a log from it. Nothing was changed."
    );
    Ok(())
}

/// Fails if the anchor, as the node has read it, shows that a newer backup should exist.
async fn compare_with_anchor(node: &Client, backup: &Inspected) -> anyhow::Result<()> {
    let full: FullStatus = node.get("/status").await?;
    let Some((index, time_s)) = full.anchor.and_then(|it| Some((it.size, it.block_time?))) else {
        return Ok(());
    };
    let (log, chain_id) = (None, full.status.chain.chain_id);
    let anchor = Mark { log, index, time_s };
    check_anchor(Mark::of(&backup.header), anchor, None, chain_id)
}

async fn restore(args: &ArgMatches) -> anyhow::Result<()> {
    let (file, backup) = source::open(args).await?;
    describe(&backup)?;
    if !args.get_flag(options::DISCARD_NEWER) {
        compare_with_anchor(&node::unsigned(args)?, &backup).await?;
    }
    let what =
        "The cluster goes back to this backup, and all later writes are discarded permanently";
    node::agreed(args, what, "Are all newer disks lost for good?")?;
    if node::post(args, "/restore", &backup.approval().to_string())
        .await?
        .is_none()
    {
        return Ok(());
    }
    let client = node::unsigned(args)?;
    let boot = async || client.status().await.ok().map(|it| it.incarnation);
    let before = boot().await;
    let upload = client.upload("/restore/file", file, backup.len);
    let answer: Acknowledgement = waiting(args, "uploading the backup", upload).await?;
    // Until it stops, the node reports that it has no log. A recovery in that time would begin an empty one.
    let started = Instant::now();
    while match before.zip(boot().await) {
        Some((before, now)) => before == now,
        // Behind a gateway, a stopped node and a busy one give the same errors.
        None => started.elapsed() < STOP_WAIT,
    } {
        anyhow::ensure!(
            started.elapsed() < STOP_TIMEOUT,
            "the node has the backup, but has not restarted. Restart it before you run `synod recover`"
        );
        tokio::time::sleep(STOP_POLL).await;
    }
    say!("{}", plain(&answer.message));
    Ok(())
}
