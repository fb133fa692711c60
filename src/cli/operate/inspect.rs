//! `synod status` and `synod members`: print a node's `/status` and `/members`.

use crate::api;
use crate::args::json_flag;
use crate::operate::conditions::Page;
use crate::operate::health;
use anyhow::Context;
use clap::{Arg, ArgMatches, Command};
use serde::Deserialize;
use serde_json::Value;
use std::fmt::Write;
use synod_api::Client;
use synod_api::types::{Condition, Member, Members, Status};
use synod_command::output::{self, plain};
use synod_node::observe::conditions::restart;

/// Where node 1 of `synod up` answers.
const FIRST_OF_UP: &str = "http://127.0.0.1:8081";

const STATUS_EXAMPLES: &str = "\
Examples:
  synod status
  synod status localhost:8082
  synod status --json | jq .leader_token
  synod status https://node1.example:8081 --tls-pin HASH";

const MEMBERS_HELP: &str = "\
Columns:
  STATE     What this node's failure detector reports: self, alive, suspected, failed or unknown
  ROLE      leader, follower (a voter) or learner (no vote yet); a recovering node cannot vote until it catches up
  APPLIED   The last log index that the member reported as applied
  EVIDENCE  Whether this node accepted the member's attestation evidence

Examples:
  synod members
  synod members localhost:8082 --json";

pub(crate) fn commands() -> [Command; 2] {
    let url = Arg::new("url").value_name("URL").help(
        "The node, as HOST:PORT or a URL, or a list to try in turn [default: localhost, port SYNOD_HTTP_PORT, 8080 + SYNOD_TOKEN or 8081]",
    );
    let status = Command::new("status")
        .about("Show a node's state: leader, term, log, chain and gas")
        .after_help(STATUS_EXAMPLES);
    let members = Command::new("members")
        .about("List the cluster's members as one node sees them")
        .after_help(MEMBERS_HELP);
    let arguments = [
        url,
        crate::args::value("node", "URLS")
            .conflicts_with("url")
            .help("The same as URL"),
        api::tls_pin_option(),
        api::tls_ca_option(),
        json_flag(),
    ];
    [status, members].map(|command| command.args(&arguments))
}

/// The node that the environment configures, or else node 1 of `synod up`.
pub(crate) fn default_node() -> String {
    health::own(&synod_command::variable).unwrap_or_else(|_| FIRST_OF_UP.to_owned())
}

pub(crate) fn run(name: &str, args: &ArgMatches) -> anyhow::Result<()> {
    let named = args.get_one::<String>("url").or(args.get_one("node"));
    let place = named.cloned().unwrap_or_else(default_node);
    let node = api::client(args, &place)?;
    synod_command::runtime::block_on(show(name, &node, args))?
}

async fn show(name: &str, node: &Client, args: &ArgMatches) -> anyhow::Result<()> {
    let page: Value = node.get(&format!("/{name}")).await?;
    // parsed for --json too, so that another server's response is not passed on as a node's
    let told = match name {
        "members" => Members::deserialize(&page).map(|page| members(&page)),
        _ => Status::deserialize(&page).map(|page| status(&page)),
    };
    let address = node.address();
    let told = told.with_context(|| {
        format!("{address} did not respond like a Synod node, so check the address and port")
    })?;
    output::write(&match args.get_flag("json") {
        true => output::json(&page)?,
        false => told + &advice(name, node, &page).await?,
    })?;
    Ok(())
}

/// The node's conditions, and for `synod status` whether it can restart. `page` is what the command has fetched.
async fn advice(name: &str, node: &Client, page: &Value) -> anyhow::Result<String> {
    if name == "members" {
        let listed = Page::fetch(node).await?.conditions;
        let listed: Vec<_> = listed.into_iter().filter(|it| it.node.is_some()).collect();
        let gap = if listed.is_empty() { "" } else { "\n" };
        return Ok(format!("{gap}{}", conditions(&listed)));
    }
    let (page, mut text) = (Page::deserialize(page)?, String::new());
    // A node that is starting has no answer, and release 0.1.0 has no such route.
    let upgrade = node.upgrade_status().await.unwrap_or_default();
    let mut members = upgrade.members.iter();
    if let Some(own) = members.find(|it| it.token_id == page.full.status.token_id) {
        let answer = restart::answer(&upgrade, own);
        let verdict = if answer.safe { "safe" } else { "not safe" };
        let reasons = answer.conditions.iter().map(ToString::to_string);
        let reasons = reasons.collect::<Vec<_>>().join(" ");
        let separator = if reasons.is_empty() { "" } else { ". " };
        line(
            &mut text,
            "restart",
            &format!("{verdict}{separator}{reasons}"),
        );
    }
    Ok(text + &conditions(&page.conditions))
}

fn conditions(listed: &[Condition]) -> String {
    let mut text = String::new();
    for condition in listed {
        let name = if condition.is_critical() {
            "problem"
        } else {
            "warning"
        };
        line(
            &mut text,
            name,
            &format!("{} ({})", condition.cause, condition.code),
        );
        line(&mut text, "  fix:", &condition.action);
    }
    text
}

/// One fact on one line.
fn line(text: &mut String, name: &str, value: &str) {
    // writing to a String cannot fail
    let _ = writeln!(text, "{name:<12} {}", plain(value));
}

fn status(status: &Status) -> String {
    let Status { chain, log, .. } = status;
    let mut text = format!("node {}: {}\n", status.token_id, plain(&status.summary));
    let leader = match status.leader_token {
        Some(leader) if leader == status.token_id => format!("node {leader} (this node)"),
        Some(leader) => format!("node {leader}"),
        None => "none".to_owned(),
    };
    line(&mut text, "phase", &status.phase.replace('_', " "));
    line(&mut text, "leader", &leader);
    line(&mut text, "term", &status.term.to_string());
    let members = format!(
        "{} active, quorum {}",
        status.total_active_nodes, status.required_votes
    );
    line(&mut text, "members", &members);
    line(&mut text, "counter", &status.counter_value.to_string());
    let entries = format!("applied {}, committed {}", log.applied, log.committed);
    line(&mut text, "log", &entries);
    line(&mut text, "evidence", &status.attestation);
    let block = chain
        .block
        .map_or("no block yet".to_owned(), |at| format!("block {at}"));
    let place = format!("id {}, {block}, RPC {}", chain.chain_id, chain.rpc);
    line(&mut text, "chain", &place);
    line(&mut text, "contract", &chain.contract);
    if let Some(gas) = &chain.gas {
        let low = if gas.low { " (low)" } else { "" };
        let left = gas.elections_left;
        let gas = format!("{} ether, enough for {left} elections{low}", gas.balance);
        line(&mut text, "gas", &gas);
    }
    if let Some(told) = synod_command::status::recoveries(status.recoveries) {
        line(&mut text, "recoveries", &told);
    }
    text
}

fn members(Members { members, .. }: &Members) -> String {
    if members.is_empty() {
        return "This node knows no registered members.\n".to_owned();
    }
    let header = ["NODE", "NAME", "STATE", "ROLE", "APPLIED", "EVIDENCE"];
    let rows: Vec<_> = members.iter().map(row).collect();
    let mut text = output::table(header, &rows);
    let mut heading = "\nEvidence:\n";
    for member in members {
        let verdict = plain(&member.evidence.verdict);
        if !verdict.is_empty() {
            // writing to a String cannot fail
            let _ = writeln!(text, "{heading}  node {}: {verdict}", member.token_id);
            heading = "";
        }
    }
    text
}

fn row(member: &Member) -> [String; 6] {
    let role = match (member.is_leader, member.seated) {
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "learner",
    };
    let recovering = if member.muted { " (recovering)" } else { "" };
    [
        member.token_id.to_string(),
        member.name.clone(),
        member.state.to_lowercase(),
        format!("{role}{recovering}"),
        member.applied.to_string(),
        member.evidence.standing.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_api::types::{Chain, Gas, Log, MemberEvidence};

    #[test]
    fn status_prints_a_summary_and_then_the_details() {
        let known = Status {
            token_id: 2,
            summary: "follows node 3, leader of term 4".to_owned(),
            phase: "serving".to_owned(),
            term: 4,
            leader_token: Some(3),
            total_active_nodes: 3,
            required_votes: 2,
            counter_value: 41,
            attestation: "SIMULATED\u{1b}[2J".to_owned(),
            chain: Chain {
                chain_id: 31_337,
                contract: "0x5f".to_owned(),
                rpc: "http://127.0.0.1:8545".to_owned(),
                block: Some(12),
                gas: Some(Gas {
                    balance: "0.5".to_owned(),
                    elections_left: 9,
                    low: true,
                    ..Gas::default()
                }),
                ..Chain::default()
            },
            log: Log {
                applied: 7,
                committed: 8,
                ..Log::default()
            },
            ..Status::default()
        };
        let told = "\
node 2: follows node 3, leader of term 4
phase        serving
leader       node 3
term         4
members      3 active, quorum 2
counter      41
log          applied 7, committed 8
evidence     SIMULATED\\u{1b}[2J
chain        id 31337, block 12, RPC http://127.0.0.1:8545
contract     0x5f
gas          0.5 ether, enough for 9 elections (low)
";
        assert_eq!(status(&known), told);
    }

    #[test]
    fn members_are_listed_with_their_verdicts() {
        let member = |token_id, state: &str, standing: &str| Member {
            token_id,
            name: format!("node{token_id}"),
            state: state.to_owned(),
            seated: token_id != 3,
            is_leader: token_id == 2,
            applied: 7,
            evidence: MemberEvidence {
                standing: standing.to_owned(),
                verdict: format!("verdict {token_id}"),
                ..MemberEvidence::default()
            },
            ..Member::default()
        };
        let listed = Members {
            members: vec![
                member(1, "SELF", "self"),
                member(2, "ALIVE", "admitted"),
                member(3, "FAILED", "refused"),
            ],
            ..Members::default()
        };
        let told = "\
NODE  NAME   STATE   ROLE      APPLIED  EVIDENCE
1     node1  self    follower  7        self
2     node2  alive   leader    7        admitted
3     node3  failed  learner   7        refused

Evidence:
  node 1: verdict 1
  node 2: verdict 2
  node 3: verdict 3
";
        assert_eq!(members(&listed), told);
        assert!(members(&Members::default()).contains("no registered members"));
    }
}
