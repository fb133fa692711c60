//! `synod health`: a container's HEALTHCHECK. A node is healthy if it responds and its log has not stopped. Waiting for
//! gas, a quorum or disk space counts as healthy, because a restart would not help.
//!
//! `synod health --without N` checks that the other voters hold the log before node N's disk is discarded.

use crate::api::{self, Api, STATUS_MAX};
use crate::output;
use crate::progress::Progress;
use crate::status::{line, recoveries};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};
use std::time::Duration;
use synod_node::{Config, Said};

/// The API's port without `--http-port`: this and the token id.
const PORT_BASE: u64 = 8_080;
/// Heartbeats of the slower profile have come by then.
const HEARD_WITHIN: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

const HELP: &str = "\
Exits with code 0 if the node responds, even while it waits for gas, a quorum or disk space.
Exits with code 1 if the node does not respond or its log has stopped.

Examples:
  synod health                               In the node's container, as its HEALTHCHECK
  synod health localhost:8082
  synod health localhost:8081 --without 3    Before you discard the disk of node 3";

pub(crate) fn command() -> Command {
    Command::new("health")
        .about("Check that a node is alive, for a container health check")
        .after_help(HELP)
        .arg(Arg::new("url").value_name("URL").help(
            "The node, as HOST:PORT or a URL [default: localhost, port SYNOD_HTTP_PORT or 8080 + SYNOD_TOKEN]",
        ))
        .arg(
            Arg::new("without")
                .long("without")
                .value_name("TOKEN_ID")
                .value_parser(synod_input::integer)
                .help("Check instead that a majority of voters holds the committed log without this node"),
        )
        .arg(api::tls_pin_option())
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
        let node = Api::named(args, &url)?.within(STATUS_MAX);
        match args.get_one::<u64>("without") {
            Some(token) => held_without(&node, *token, Progress::start(args)).await,
            None => healthy(&node).await,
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
async fn healthy(node: &Api) -> anyhow::Result<String> {
    let status: Value = node.get("/status").await?;
    let token = status["token_id"]
        .as_u64()
        .with_context(|| node.not_a_node())?;
    if let Some(why) = status["log"]["fault"].as_str() {
        let why = output::plain(why);
        anyhow::bail!("the log of node {token} has stopped: {why}");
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
async fn held_without(node: &Api, token: u64, progress: Progress) -> anyhow::Result<String> {
    let status: Value = node.get("/status").await?;
    let committed = status["log"]["committed"].as_u64().filter(|at| *at > 0);
    let url = node.place();
    let mut newest = committed.with_context(|| {
        format!("{url} has no committed log. Keep the disk of node {token}, and ask another node")
    })?;
    let takes_part = status["log"]["fault"].is_null() && status["log"]["full"].is_null();
    let deadline = tokio::time::Instant::now() + HEARD_WITHIN;
    progress.say("waiting for heartbeats");
    for first in std::iter::once(true).chain(std::iter::repeat(false)) {
        let listed: Value = node.get("/members").await?;
        let all = listed["members"].as_array().map_or(&[][..], Vec::as_slice);
        let is_known = all.iter().any(|m| m["token_id"] == token);
        ensure!(
            is_known,
            "node {token} is not a member. `synod members` lists the members"
        );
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
                "node {token} may lose its disk: nodes {names} ({} of {seats} voters) have applied the log up to index \
                 {newest}",
                holders.len()
            ));
        }
        let (there, most) = (holders.len() as u64, (seats / 2 + 1) as u64);
        ensure!(
            tokio::time::Instant::now() < deadline,
            "node {token} must keep its disk: without it, {there} of {seats} voters have applied the log up to index \
             {newest}, and {most} are needed. `synod members` shows which nodes are down or behind"
        );
        progress.step(there, most, "voters are up to date; waiting for the others");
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
        synod_input::integer(value).ok()
    };
    let by_token = || Some(number("token")?.saturating_add(PORT_BASE));
    let port = number("http-port").or_else(by_token).context(
        "no node address. Pass one, as in `synod health localhost:8081`, or set SYNOD_HTTP_PORT or SYNOD_TOKEN",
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
