//! The read-only commands of `synod contract`: members, gas and history.

use super::options::path;
use super::past_voters;
use crate::args::{switch, value};
use anyhow::{Context, ensure};
use clap::{ArgMatches, Command};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use synod_chain::operator::{self, Access};
use synod_chain::{Bookmark, Chain, ChainError, ContractChanges, Event, in_ether};
use synod_command::output::{self, plain};
use synod_command::owner::read;
use synod_command::progress::above;
use synod_command::say;
use synod_node::clock::unix_seconds;

/// Between two looks of `history --follow`.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// The pause of `history --follow` after the endpoints failed.
const FOLLOW_RETRY: Duration = Duration::from_secs(10);
const BOOKMARK_LEN_MAX: u64 = 64 * 1024;

pub(super) fn members_command() -> Command {
    Command::new("members")
        .about("List all membership tokens with their owners and registrations")
        .arg(switch("json", "Print a JSON array"))
        .args(past_voters::options())
        .after_help("Examples:\n  synod contract members --contract ADDRESS")
}

pub(super) fn gas_command() -> Command {
    Command::new("gas")
        .about("Show each node's balance and how many elections it pays for")
        .after_help("Examples:\n  synod contract gas --contract ADDRESS")
}

pub(super) fn history_command() -> Command {
    Command::new("history")
        .about("List the contract's events, oldest first")
        .arg(switch("json", "Print one JSON object per line"))
        .arg(switch(
            "follow",
            "Keep printing new events, and report reorganisations",
        ))
        .arg(
            value("from", "BLOCK")
                .value_parser(synod_input::integer)
                .help("First block to read [default: the deployment block]"),
        )
        .arg(
            value("bookmark", "FILE")
                .conflicts_with("from")
                .help("Resume from the position saved in this file, and update it"),
        )
        .arg(
            value("depth", "BLOCKS")
                .default_value("0")
                .value_parser(synod_input::integer)
                .help("Leave out this many of the newest blocks"),
        )
        .after_help(
            "Examples:\n  synod contract history --contract ADDRESS\n  \
             synod contract history --follow --depth 12 --bookmark history.json --json",
        )
}

fn state(access: &Access) -> &'static str {
    match access {
        _ if !access.active => "not registered",
        _ if access.expires_at < unix_seconds() => "expired",
        _ if access.seated => "seated",
        _ => "joining",
    }
}

pub(super) async fn members(chain: &Chain, args: &ArgMatches) -> anyhow::Result<()> {
    if let Some(time_s) = args.get_one("at") {
        say!("{}", past_voters::at(chain, *time_s).await?);
        return Ok(());
    }
    let (tokens, view) = tokio::try_join!(operator::tokens(chain), chain.view())?;
    if args.get_flag("json") {
        let row = |a: &Access| {
            json!({
                "token_id": a.token.0, "name": a.name, "owner": a.owner.to_string(), "state": state(a), "incarnation": a.incarnation.0,
                "wallet": a.wallet.to_string(), "expires_at": a.expires_at, "endpoint": a.endpoint, "leader": view.leader == Some(a.token),
                "seated": a.seated, "session_key": view.member(a.token).map(|member| member.session.to_string()),
            })
        };
        let mut rows: Vec<Value> = tokens.iter().map(row).collect();
        past_voters::add_history(chain, &view, args, &mut rows).await?;
        say!("{}", json!(rows));
        return Ok(());
    }
    say!("term {}, block {}", view.term, view.block.number);
    let row = |access: &Access| {
        let state = match state(access) {
            "seated" if view.leader == Some(access.token) => "leader".to_owned(),
            "seated" => "voter".to_owned(),
            other if view.leader == Some(access.token) => format!("leader ({other})"),
            other => other.to_owned(),
        };
        let expires_in = match access.active {
            true => format!("{} s", access.expires_at.saturating_sub(unix_seconds())),
            false => "-".to_owned(),
        };
        [
            access.token.to_string(),
            access.name.clone(),
            state,
            expires_in,
            access.incarnation.to_string(),
            access.owner.to_string(),
        ]
    };
    let header = [
        "TOKEN",
        "NAME",
        "STATE",
        "EXPIRES IN",
        "INCARNATION",
        "OWNER",
    ];
    let rows: Vec<_> = tokens.iter().map(row).collect();
    Ok(output::write(&output::table(header, &rows))?)
}

pub(super) async fn gas(chain: &Chain) -> anyhow::Result<()> {
    let view = chain.view().await?;
    let price = chain.prices(view.seated_count.max(1)).await?.election_wei;
    say!(
        "An election costs at most {} ether at the current gas price.",
        in_ether(price)
    );
    let mut rows = Vec::new();
    for member in &view.members {
        let balance = chain.balance_wei(member.wallet).await?;
        let elections = balance
            .checked_div(price)
            .map_or("any number of".to_owned(), |n| n.to_string());
        rows.push([
            member.token.to_string(),
            member.name.clone(),
            member.wallet.to_string(),
            format!("{} ether", in_ether(balance)),
            format!("{elections} elections"),
        ]);
    }
    let header = ["TOKEN", "NAME", "WALLET", "BALANCE", "PAYS FOR"];
    output::write(&output::table(header, &rows))?;
    say!("To add gas: synod contract fund TOKEN_ID --value ETHER");
    Ok(())
}

/// What `--bookmark` keeps: where we are, and in whose history.
#[derive(Serialize, Deserialize)]
struct Kept {
    contract: String,
    mark: Bookmark,
}

impl Kept {
    fn read(file: &Path, contract: &str) -> anyhow::Result<Self> {
        let name = file.display().to_string();
        let load = || {
            let text = synod_input::text(&read(file, BOOKMARK_LEN_MAX)?)?;
            serde_json::from_str::<Self>(&text)
                .context("not a bookmark of `synod contract history`")
        };
        let kept = load().with_context(|| format!("--bookmark {name}"))?;
        ensure!(
            kept.contract == contract,
            "--bookmark {name} belongs to another contract: expected {contract}, found {}. Use another file",
            plain(&kept.contract)
        );
        Ok(kept)
    }

    /// Whole or not at all: a torn one would begin anew.
    fn write(&self, file: &Path) -> anyhow::Result<()> {
        let mut beside = file.as_os_str().to_owned();
        beside.push(".new");
        let written = std::fs::write(&beside, serde_json::to_vec(self)?)
            .and_then(|()| std::fs::rename(&beside, file));
        written.with_context(|| format!("cannot write --bookmark {}", file.display()))
    }
}

pub(super) async fn history(chain: &Chain, args: &ArgMatches) -> anyhow::Result<()> {
    let file = path(args, "bookmark")?;
    let file = file.as_deref();
    ensure!(
        file.is_some() || !args.contains_id("bookmark"),
        "--bookmark is empty. Name a file"
    );
    let depth = args.get_one::<u64>("depth").copied().unwrap_or_default();
    let domain = chain.domain();
    let contract = format!("{} on chain id {}", domain.contract, domain.chain_id);
    let mut kept = match file.filter(|file| file.exists()) {
        Some(file) => Kept::read(file, &contract)?,
        None => {
            let from = match args.get_one::<u64>("from") {
                Some(from) => *from,
                None => {
                    let recorded = operator::rules(chain).await?.deploy_block;
                    chain.deployment_block(recorded).await?
                }
            };
            let mark = Bookmark::before(from);
            Kept { contract, mark }
        }
    };
    // before anything is told that could not be remembered
    if let Some(file) = file {
        kept.write(file)?;
    }
    let (as_json, follows) = (args.get_flag("json"), args.get_flag("follow"));
    // Ctrl-C ends `--follow`, and would leave the progress line on the screen.
    let progress = (!follows).then(|| crate::args::progress(args));
    let mut told = 0;
    loop {
        if let Some(progress) = &progress {
            progress.count(told, "events read");
        }
        let news = match chain.news(&mut kept.mark, depth).await {
            Err(why @ ChainError::Unavailable { .. }) if follows => {
                super::warn(&format!("{why}. Retrying."));
                tokio::time::sleep(FOLLOW_RETRY).await;
                continue;
            }
            news => news?,
        };
        let text = match news {
            ContractChanges::Nothing if follows => {
                tokio::time::sleep(FOLLOW_EVERY).await;
                continue;
            }
            ContractChanges::Nothing => return Ok(()),
            ContractChanges::TakenBack(block) if as_json => {
                format!("{}\n", json!({ "taken_back_above": block }))
            }
            ContractChanges::TakenBack(block) => {
                format!("reorganisation: discard the events after block {block}\n")
            }
            ContractChanges::Events(events) => {
                told += events.len() as u64;
                let lines = events.iter().map(|event| line(event, as_json));
                lines.collect::<Result<String, _>>()?
            }
        };
        above(|| output::write(&text))?;
        if let Some(file) = file {
            kept.write(file)?;
        }
    }
}

fn line(event: &Event, as_json: bool) -> serde_json::Result<String> {
    Ok(match as_json {
        true => serde_json::to_string(event)? + "\n",
        false => format!(
            "block {:<8} {}\n               transaction {}\n",
            event.block,
            in_words(&event.event),
            event.tx
        ),
    })
}

/// `Name  field value, …`
fn in_words(event: &Value) -> String {
    let Some((name, fields)) = event.as_object().and_then(|event| event.iter().next()) else {
        return event.to_string();
    };
    let shown = |(name, value): (&String, &Value)| match value {
        Value::String(text) => format!("{name} {}", plain(text)),
        other => format!("{name} {other}"),
    };
    let fields = fields.as_object().into_iter().flatten().map(shown);
    format!("{name:<18} {}", fields.collect::<Vec<_>>().join(", "))
}
