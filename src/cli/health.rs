//! `synod health [URL]`: for a container's HEALTHCHECK. Healthy is a node that answers for itself, also while it waits for
//! gas, for others or for room on its disk: a restart would help nowhere. A node whose log has stopped is not. What it waits for is in the line that is printed.
//!
//! `synod health --without N`: may node N lose its disk? The members are the backup (docs/operate.md).

use crate::api::{Api, STATUS_MAX};
use crate::output;
use crate::progress::Progress;
use crate::status::{line, recoveries};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::{Value, json};
use std::time::Duration;
use synod_node::{Config, Said};

/// The API's port without `--http-port`: this and the token id.
const PORT_BASE: u64 = 8_080;
/// Heartbeats of the slower profile have come by then.
const HEARD_WITHIN: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

pub(crate) fn command() -> Command {
    Command::new("health")
        .about("Whether a node answers for itself: exit code 0, also while it waits for others, or 1 with the reason")
        .arg(Arg::new("url").value_name("URL").help(
            "http://HOST:PORT [default: this machine, at SYNOD_HTTP_PORT or 8080 + SYNOD_TOKEN]",
        ))
        .arg(
            Arg::new("without")
                .long("without")
                .value_name("TOKEN")
                .value_parser(value_parser!(u64))
                .help("Instead: whether this member may lose its disk, since most of all members hold everything without it"),
        )
        .arg(output::json_flag())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let url = match args.get_one::<String>("url") {
        Some(url) => url.clone(),
        None => own(&crate::variable)?,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let said = runtime.block_on(async {
        match args.get_one::<u64>("without") {
            Some(token) => held_without(&url, *token, Progress::start(args)).await,
            None => healthy(&url).await,
        }
    });
    if !args.get_flag("json") {
        output::write(&format!("{}\n", output::plain(&said?)))?;
        return Ok(());
    }
    // a program finds the reason where it finds the answer
    let summary = match &said {
        Ok(line) => line.clone(),
        Err(why) => format!("{why:#}"),
    };
    output::write(&output::json(
        &json!({ "ok": said.is_ok(), "summary": summary }),
    )?)?;
    said.map(drop)
}

/// One sentence, and all of what the node waits for.
async fn healthy(url: &str) -> anyhow::Result<String> {
    let node = Api::at(url)?.within(STATUS_MAX);
    let status: Value = node.get("/status").await?;
    let token = status["token_id"]
        .as_u64()
        .with_context(|| format!("expected the status of a node at {url}, found something else"))?;
    if let Some(why) = status["log"]["fault"].as_str() {
        let why = output::plain(why);
        anyhow::bail!("node {token} takes no part in the log: {why}");
    }
    let line = match status["summary"].as_str() {
        Some(summary) if !summary.is_empty() => format!("node {token}: {summary}"),
        _ => line(token, &status),
    };
    let lost = recoveries(status["recoveries"].as_u64().unwrap_or(0));
    let lost = lost.map_or(String::new(), |told| format!("; {told}"));
    Ok(format!("{line}{lost}"))
}

/// Who holds all that is committed now, if that is most of the members even without this one. Heartbeats say who has what, so it takes one of each.
async fn held_without(url: &str, token: u64, progress: Progress) -> anyhow::Result<String> {
    let node = Api::at(url)?.within(STATUS_MAX);
    let status: Value = node.get("/status").await?;
    let committed = status["log"]["committed"].as_u64().filter(|at| *at > 0);
    let mut newest = committed.with_context(|| format!("expected a log at {url}, found none: keep the disk of node {token}, and ask a node that has its log"))?;
    let takes_part = status["log"]["fault"].is_null() && status["log"]["full"].is_null();
    let deadline = tokio::time::Instant::now() + HEARD_WITHIN;
    progress.say("hearing from every member");
    for first in std::iter::once(true).chain(std::iter::repeat(false)) {
        let listed: Value = node.get("/members").await?;
        let all = listed["members"].as_array().map_or(&[][..], Vec::as_slice);
        let is_known = all.iter().any(|m| m["token_id"] == token);
        ensure!(is_known, "expected a member, found that {token} is none");
        // the node that is asked may lag behind the one that is to go
        let applied = all.iter().filter_map(|m| m["applied"].as_u64()).max();
        if first {
            newest = newest.max(applied.unwrap_or(0));
        }
        let seats = all.iter().filter(|m| m["seated"] == true).count();
        let holds = |m: &&Value| {
            // whose log has stopped is muted in its heartbeats
            let there = m["state"] == "ALIVE" || m["state"] == "SELF" && takes_part;
            let there = there && m["muted"] == false;
            let has = m["applied"].as_u64() >= Some(newest);
            m["seated"] == true && m["token_id"] != token && there && has
        };
        let holders: Vec<String> = all
            .iter()
            .filter(holds)
            .map(|m| m["token_id"].to_string())
            .collect();
        let names = holders.join(", ");
        if 2 * holders.len() > seats {
            return Ok(format!(
                "node {token} may lose its disk: members {names} ({} of {seats}) hold everything up to entry {newest}",
                holders.len()
            ));
        }
        ensure!(
            tokio::time::Instant::now() < deadline,
            "node {token} must keep its disk: expected more than half of {seats} members to hold entry {newest} without it, found [{names}]"
        );
        let (there, most) = (holders.len() as u64, (seats / 2 + 1) as u64);
        progress.step(there, most, "members hold everything; hearing the others");
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    unreachable!("the deadline ends it")
}

/// Where the node of this container answers, by the variables and the file that it was started with.
pub(crate) fn own(variable: &dyn Fn(&str) -> Option<String>) -> anyhow::Result<String> {
    // faults are the node's to tell: here one of two values is enough
    let (said, _) = Config::explain(&Said::default(), variable);
    let number = |wanted: &str| {
        let (_, value, _) = said.iter().find(|(name, ..)| name == wanted)?;
        value.parse::<u64>().ok()
    };
    let by_token = || Some(number("token")?.saturating_add(PORT_BASE));
    let port = number("http-port").or_else(by_token).context(
        "expected a URL, SYNOD_HTTP_PORT or SYNOD_TOKEN, found none; say synod health http://127.0.0.1:8081",
    )?;
    Ok(format!("http://127.0.0.1:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_finds_its_own_node_by_the_nodes_variables() {
        let with = |pairs: &'static [(&str, &str)]| {
            own(&move |name| {
                let found = pairs.iter().find(|(n, _)| *n == name);
                found.map(|(_, value)| (*value).to_owned())
            })
        };
        let port = |pairs| with(pairs).expect("an address");
        assert_eq!(port(&[("SYNOD_TOKEN", "2")]), "http://127.0.0.1:8082");
        let both = &[("SYNOD_TOKEN", "2"), ("SYNOD_HTTP_PORT", "80")];
        assert_eq!(port(both), "http://127.0.0.1:80");
        let empty = &[("SYNOD_TOKEN", "3"), ("SYNOD_HTTP_PORT", "")];
        assert_eq!(port(empty), "http://127.0.0.1:8083");
        let none = with(&[]).expect_err("nothing says where").to_string();
        assert!(none.contains("SYNOD_TOKEN"), "{none}");
    }
}
