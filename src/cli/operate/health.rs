//! `synod health`: a container's HEALTHCHECK. A node is healthy if it responds and its log has not stopped. Waiting for
//! gas, a quorum or disk space counts as healthy, because a restart would not help.
//!
//! `synod health --without N` checks that the other voters hold the log before node N's disk is discarded.

use crate::api;
use crate::args::{json_flag, value};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use std::time::Duration;
use synod_api::Client;
use synod_api::types::Member;
use synod_command::output;
use synod_command::progress::Progress;
use synod_command::status::{STATUS_TIMEOUT, line, recoveries};
use synod_node::{Config, RawOptions};

/// The API's port without `--http-port`: this and the token id.
const PORT_BASE: u64 = 8_080;
/// Long enough for a heartbeat of the slower profile.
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
            value("without", "TOKEN_ID")
                .value_parser(synod_input::integer)
                .help("Check instead that a majority of voters holds the committed log without this node"),
        )
        .args([api::tls_pin_option(), api::tls_ca_option()])
        .arg(json_flag())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let url = match args.get_one::<String>("url") {
        Some(url) => url.clone(),
        None => own(&synod_command::variable)?,
    };
    let raw = synod_command::runtime::block_on(async {
        let node = api::client(args, &url)?.with_timeout(STATUS_TIMEOUT);
        match args.get_one::<u64>("without") {
            Some(token) => held_without(&node, *token, crate::args::progress(args)).await,
            None => healthy(&node).await,
        }
    })?;
    if !args.get_flag("json") {
        output::write(&format!("{}\n", output::plain(&raw?)))?;
        return Ok(());
    }
    // a program finds the reason where it finds the answer
    let summary = match &raw {
        Ok(line) => line.clone(),
        Err(why) => format!("{why:#}"),
    };
    let report = json!({ "ok": raw.is_ok(), "summary": summary });
    output::write(&output::json(&report)?)?;
    raw.map(drop)
}

/// One sentence, and all of what the node waits for.
async fn healthy(node: &Client) -> anyhow::Result<String> {
    let status = node.status().await?;
    let token = status.token_id;
    if let Some(why) = &status.log.fault {
        let why = output::plain(why);
        anyhow::bail!("the log of node {token} has stopped: {why}");
    }
    let line = match status.summary.as_str() {
        "" => line(&status),
        summary => format!("node {token}: {summary}"),
    };
    let lost = recoveries(status.recoveries);
    let lost = lost.map_or(String::new(), |told| format!("; {told}"));
    Ok(format!("{line}{lost}"))
}

/// Who holds all that is committed now, if that is most of the members even without this one. Heartbeats say who has what, so it takes one of each.
async fn held_without(node: &Client, token: u64, progress: Progress) -> anyhow::Result<String> {
    let log = node.status().await?.log;
    ensure!(
        log.committed > 0,
        "{} has no committed log. Keep the disk of node {token}, and ask another node",
        node.address()
    );
    let takes_part = log.fault.is_none() && log.full.is_none();
    let deadline = tokio::time::Instant::now() + HEARD_WITHIN;
    progress.say("waiting for heartbeats");
    let mut target = None;
    loop {
        let all = node.members().await?.members;
        ensure!(
            all.iter().any(|m| m.token_id == token),
            "node {token} is not a member. `synod members` lists the members"
        );
        // The node that is asked may lag behind the one that will lose its disk.
        let newest =
            *target.get_or_insert(all.iter().map(|m| m.applied).fold(log.committed, u64::max));
        let seats = all.iter().filter(|m| m.seated).count();
        let holds = |m: &&Member| {
            // A node whose log has stopped reports `muted` in its heartbeats.
            let up = m.state == "ALIVE" || m.state == "SELF" && takes_part;
            m.seated && m.token_id != token && up && !m.muted && m.applied >= newest
        };
        let holders = all.iter().filter(holds).map(|m| m.token_id.to_string());
        let holders: Vec<String> = holders.collect();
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
}

/// Where the node of this container answers, by the variables and the file that it was started with.
pub(crate) fn own(variable: &dyn Fn(&str) -> Option<String>) -> anyhow::Result<String> {
    // faults are the node's to tell: here one of two values is enough
    let (raw, _) = Config::explain(&RawOptions::default(), variable);
    let number = |wanted: &str| {
        let (_, value, _) = raw.iter().find(|(name, ..)| name == wanted)?;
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
