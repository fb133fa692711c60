//! `synod snapshot undo`: writes a prefix back from a backup while the cluster serves.

use super::{describe, in_turn, source};
use crate::api;
use crate::args::{flag, switch};
use crate::operate::check;
use crate::owner::app::signing;
use crate::owner::options::{text, yes_flag};
use crate::owner::{node, signer, waiting};
use anyhow::{Context, Result, ensure};
use clap::{ArgMatches, Command};
use serde_json::json;
use std::ffi::OsString;
use std::io::{IsTerminal, stdin};
use std::time::{Duration, Instant};
use synod_api::client::{self, Client, Method};
use synod_api::errors::NOT_THE_OWNER;
use synod_api::types::{NextUndo, UndoKeys, UndoPlan, UndoProgress, UndoTicket};
use synod_command::owner::confirmed;
use synod_command::{output, say};

/// The writes wait this long for a leader.
const RETRY_FOR: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn command() -> Command {
    let prefix = flag(
        "prefix",
        "PREFIX",
        "The keys to bring back. '' selects the whole shared keyspace",
    );
    let node = crate::args::value("node", "URLS")
        .help("Any nodes of the cluster")
        .default_value("127.0.0.1:8081");
    Command::new("undo")
        .about("Write keys back from a backup while the cluster serves (API token and contract owner)")
        .args(source::arguments())
        .args([
            prefix.required(true).value_parser(clap::value_parser!(OsString)),
            switch("overwrite", "Also replace newer values [default: only bring back deleted keys]"),
            switch("dry-run", "Only show what differs. This uses up a signature too").conflicts_with("yes"),
            yes_flag(),
            node,
            api::tls_pin_option(),
            api::tls_ca_option(),
            check::token_option(),
        ])
        .args(signing::options())
        .after_help(signer::help("synod snapshot undo synod.backup --prefix /orders/ --deployment deploy --keystore owner.json"))
}

pub(super) async fn run(args: &ArgMatches) -> Result<()> {
    ensure!(
        stdin().is_terminal()
            || ["yes", "dry-run", "print"]
                .iter()
                .any(|it| args.get_flag(it)),
        "nothing was sent, because there is no terminal to confirm on. Pass --dry-run or --yes"
    );
    let prefix = args
        .get_one::<OsString>("prefix")
        .context("--prefix")?
        .as_encoded_bytes();
    let ((file, backup), overwrite) = (source::open(args).await?, args.get_flag("overwrite"));
    let mut node = node::client(args, text(args, "node"))?;
    if let Some(token) = check::token(args)? {
        node = node.with_token(&token)?;
    }
    // Only the node that has read the backup knows the ticket.
    let node = node.without_fallbacks().await?;
    let next: NextUndo = node.get("/undo").await.map_err(explain)?;
    let Some(signature) = signing::sign(args, |it| {
        next.message(it, backup.sha256, prefix, overwrite)
    })?
    else {
        return Ok(());
    };
    describe(&backup)?;
    let body = json!({
        "header": hex::encode(backup.header.to_bytes()),
        "sha256": hex::encode(backup.sha256),
        "prefix": hex::encode(prefix),
        "overwrite": overwrite,
        "signature": hex::encode(signature),
    });
    let comparing = in_turn(async || {
        let UndoTicket { ticket } = node
            .call(Method::POST, "/undo", &body.to_string())
            .await
            .map_err(explain)?;
        let path = format!("/undo/{ticket}/file");
        let upload = node.upload::<UndoPlan>(&path, file.try_clone()?, backup.len);
        Ok((ticket, waiting(args, "uploading the backup", upload).await?))
    });
    let (ticket, plan) = comparing.await.context("no key was written")?;
    ensure!(
        plan.saved > 0,
        "the backup has no key with this prefix. Check the prefix, or use another backup"
    );
    show_plan(&plan, overwrite)?;
    if plan.writes == 0 || args.get_flag("dry-run") {
        return Ok(());
    }
    confirmed("Write these keys?", args.get_flag("yes"))?;
    let done = write(args, &node, &ticket, plan.writes).await?;
    show(
        "skipped",
        "a client has changed them meanwhile",
        &done.skipped,
    )?;
    say!("written    {}", done.written);
    Ok(())
}

fn explain(why: client::Error) -> anyhow::Error {
    let advice = match why.problem() {
        Some(it) if it.code == NOT_THE_OWNER.code => {
            "the signature is used up, or is not the contract owner's for these options"
        }
        Some(it) if it.status == 401 => {
            "an undo needs the API token, which is missing or wrong. Pass --deployment DIR or --http-token file:PATH"
        }
        Some(it) if it.status == 404 => {
            "this node's release has no undo. Upgrade the cluster first"
        }
        _ => return why.into(),
    };
    anyhow::Error::from(why).context(advice)
}

fn show_plan(plan: &UndoPlan, overwrite: bool) -> Result<()> {
    let changed = match overwrite {
        true => "their newer values will be OVERWRITTEN",
        false => "they stay, unless you pass --overwrite",
    };
    for (name, effect) in [
        ("added", "they stay"),
        ("leased", "keys with a lease are never written"),
        ("deleted", "they will be written back"),
        ("changed", changed),
    ] {
        plan.differences
            .get(name)
            .map_or(Ok(()), |keys| show(name, effect, keys))?;
    }
    say!(
        "to write   {} of the backup's {} keys with this prefix",
        plan.writes,
        plan.saved
    );
    Ok(())
}

fn show(name: &str, effect: &str, keys: &UndoKeys) -> Result<()> {
    if keys.count > 0 {
        say!("{name:<11}{}: {effect}", keys.count);
    }
    for it in &keys.first {
        let key = output::escaped(&hex::decode(&it.key)?);
        match it.revision {
            0 => say!("           {key}"),
            revision => say!("           {key} (revision {revision})"),
        }
    }
    if let more @ 1.. = keys.count.saturating_sub(keys.first.len() as u64) {
        say!("           and {more} more");
    }
    Ok(())
}

/// Repeats the request until no key is left. The cluster applies each write once, so a retry is safe.
async fn write(args: &ArgMatches, node: &Client, ticket: &str, total: u64) -> Result<UndoProgress> {
    let (path, progress) = (format!("/undo/{ticket}/write"), crate::args::progress(args));
    let mut answered_at = Instant::now();
    loop {
        match node.call::<UndoProgress>(Method::POST, &path, "").await {
            Ok(done) if done.remaining == 0 => return Ok(done),
            Ok(done) => {
                progress.step(total.saturating_sub(done.remaining), total, "keys written");
                answered_at = Instant::now();
            }
            Err(why)
                if answered_at.elapsed() < RETRY_FOR
                    && why
                        .problem()
                        .is_none_or(|it| it.status >= 500 || it.status == 429) =>
            {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(why) => {
                return Err(why)
                    .context("some keys may have been written. For the rest, repeat the command with a new signature");
            }
        }
    }
}
