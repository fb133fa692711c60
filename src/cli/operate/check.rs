//! `synod check`: tests a cluster through its HTTP API. All nodes must respond and agree on one leader, followers must
//! reject an increment, and an increment at the leader must become visible on every node.
//!
//! It contacts only the given addresses and increments the counter once, or not at all with `--read-only`. A check that
//! depends on a failed one is reported as skipped, never as passed.

use crate::api;
use crate::args::{json_flag, secret, switch, value};
use crate::operate::conditions::{self, Page};
use crate::operate::findings::{self, Finding};
use anyhow::ensure;
use clap::{Arg, ArgMatches, Command};
use serde::Deserialize;
use std::time::Instant;
use synod_api::client::{Client, Error, Method};
use synod_api::types::{Condition, Status};
use synod_command::progress::Progress;
use synod_node::observe::levels;

/// More nodes than a cluster has that trades.
const NODES_MAX: usize = 100;

const NODES: &str = "nodes";
const LEADER: &str = "leader";
const LEVEL: &str = "feature level";
const TRUST: &str = "trust";
const FOLLOWERS: &str = "followers";
const INCREMENT: &str = "increment";
const EVERYWHERE: &str = "everywhere";

const HELP: &str = "\
Checks that every node responds, that all agree on one leader, that followers reject an increment, and that an
increment at the leader reaches every node. This adds 1 to the counter. It also shows the conditions that the nodes
report, and with --deployment asks each copy of its applications.
Exits with code 1 if a check fails or a condition is critical.

Examples:
  synod check localhost:8081 localhost:8082 localhost:8083
  synod check --read-only https://node1.example https://node2.example
  synod check --http-token file:token.txt https://node1.example https://node2.example";

pub(crate) fn token_option() -> Arg {
    value("http-token", "SECRET|file:PATH")
        .env("SYNOD_HTTP_TOKEN")
        .hide_env_values(true)
        .help("API token, if the nodes require one. Prefer file:PATH, since other users can see a command line")
}

/// The API token that [`token_option`] gives, if any.
pub(crate) fn token(args: &ArgMatches) -> anyhow::Result<Option<String>> {
    let token = args.get_one::<String>("http-token");
    let token = token.filter(|text| !text.is_empty());
    token.map(|text| secret(text)).transpose()
}

pub(crate) fn command() -> Command {
    Command::new("check")
        .about("Test a running cluster through its HTTP API")
        .after_help(HELP)
        .arg(
            Arg::new("url")
                .value_name("URL")
                .required(true)
                .num_args(1..=NODES_MAX)
                .help("Each node, as HOST:PORT or a URL"),
        )
        .arg(switch(
            "read-only",
            "Skip the checks that increment the counter",
        ))
        .arg(token_option())
        .args([api::tls_pin_option(), api::tls_ca_option()])
        .arg(json_flag())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let token = token(args)?;
    let named = args.get_many::<String>("url").into_iter().flatten();
    // a single argument may be a comma-separated list
    let named: Vec<&str> = named.flat_map(|text| synod_input::list(text)).collect();
    ensure!(
        (1..=NODES_MAX).contains(&named.len()),
        "give between 1 and {NODES_MAX} node addresses, such as localhost:8081"
    );
    let nodes = named.iter().map(|url| match &token {
        Some(token) => Ok(api::client(args, url)?.with_token(token)?),
        None => api::client(args, url),
    });
    let nodes: Vec<Client> = nodes.collect::<anyhow::Result<_>>()?;
    let writes = !args.get_flag("read-only");
    #[cfg_attr(not(feature = "operator"), allow(unused_mut))]
    let mut found =
        synod_command::runtime::block_on(look(&nodes, writes, crate::args::progress(args)))?;
    #[cfg(feature = "operator")]
    found.extend(super::applications::findings(args)?);
    findings::tell(&found, args.get_flag("json"))
}

struct Seen<'a> {
    api: &'a Client,
    status: Status,
}

impl Seen<'_> {
    fn token(&self) -> u64 {
        self.status.token_id
    }
}

async fn look(nodes: &[Client], writes: bool, progress: Progress) -> Vec<Finding> {
    let asked = nodes.len() as u64;
    let all = if writes { asked + 2 } else { asked };
    let (mut seen, mut silent, mut listed, mut first) = (Vec::new(), Vec::new(), Vec::new(), None);
    let (mut level, mut tolerated) = (None, Vec::new());
    for (done, api) in (0..).zip(nodes) {
        progress.step(done, all, &format!("asking {}", api.address()));
        match Page::fetch(api).await {
            Ok(page) => {
                let status = page.full.status.clone();
                // A node that is catching up may still show an earlier level.
                level = level.max(page.full.feature_level);
                tolerated.extend(page.signing.map(|it| it.compromised_nodes_tolerated));
                seen.push(Seen { api, status });
                listed.extend(page.conditions.clone());
                first.get_or_insert((api, page.full));
            }
            Err(why) => silent.push(why.to_string()),
        }
    }
    let (leader, led) = one_leader(&seen);
    let mut found = vec![all_answer(&seen, &silent), led];
    found.extend(distinct(listed).iter().map(conditions::finding));
    if let Some((api, status)) = &first {
        conditions::add_passed(&mut found, api, status).await;
    }
    found.extend(level.map(feature_level));
    found.extend(tolerated.into_iter().min().map(trust));
    let leader = match leader {
        Ok(leader) if writes => leader,
        hidden => {
            let why = hidden.err().unwrap_or("skipped because of --read-only");
            found.extend([FOLLOWERS, INCREMENT, EVERYWHERE].map(|name| Finding::unseen(name, why)));
            return found;
        }
    };
    progress.step(asked, all, "checking that followers reject writes");
    found.push(followers_refuse(&seen, leader.token()).await);
    progress.step(
        asked + 1,
        all,
        "incrementing the counter and reading it back",
    );
    found.extend(counted_everywhere(&seen, leader).await);
    found
}

fn trust(compromised_nodes_tolerated: u64) -> Finding {
    let detail = match compromised_nodes_tolerated {
        0 => {
            "every node is trusted. Four or six voters with strict signing survive a compromised one"
        }
        _ => "signed answers survive one compromised node, if the client's policy asks for that",
    };
    Finding::good(TRUST, detail)
}

/// A lower level is only a warning, because an upgrade stays there until the owner trusts the new release.
fn feature_level(level: u8) -> Finding {
    let Some(lacking) = levels::shortcomings(level) else {
        return Finding::good(LEVEL, level);
    };
    let remedy =
        "Upgrade all nodes, and then raise the level. `synod upgrade` shows the next step.";
    Finding::warning(
        LEVEL,
        format!("{level} of {}: {lacking}", levels::latest()),
        remedy,
    )
}

fn tokens(seen: &[&Seen<'_>]) -> String {
    let tokens = seen.iter().map(|node| node.token().to_string());
    tokens.collect::<Vec<_>>().join(", ")
}

fn all_answer(seen: &[Seen<'_>], silent: &[String]) -> Finding {
    if !silent.is_empty() {
        let remedy = "Start the node, or correct its address. `synod doctor` on its machine shows what it is missing.";
        return Finding::bad(NODES, silent.join("; "), remedy);
    }
    for (place, node) in seen.iter().enumerate() {
        let chain = |of: &Seen<'_>| {
            let chain = &of.status.chain;
            format!("{} on chain id {}", chain.contract, chain.chain_id)
        };
        let before = seen.iter().take(place);
        if let Some(twin) = before.clone().find(|other| other.token() == node.token()) {
            let (one, two, token) = (twin.api.address(), node.api.address(), node.token());
            let detail = format!("{one} and {two} are both node {token}");
            return Finding::bad(NODES, detail, "List each node once.");
        }
        if let Some(other) = before.clone().find(|other| chain(other) != chain(node)) {
            let detail = format!(
                "the nodes use different contracts: {} at {}, and {} at {}",
                chain(other),
                other.api.address(),
                chain(node),
                node.api.address()
            );
            return Finding::bad(NODES, detail, "List the nodes of one cluster only.");
        }
    }
    let all: Vec<&Seen<'_>> = seen.iter().collect();
    Finding::good(NODES, format!("{} reachable: {}", all.len(), tokens(&all)))
}

/// Several nodes report the same condition, and may describe the member that it concerns differently. The most severe
/// come first.
fn distinct(mut listed: Vec<Condition>) -> Vec<Condition> {
    let key = |it: &Condition| {
        let cause = it.node.is_none().then(|| it.cause.clone());
        (it.severity, it.code.clone(), it.node, cause)
    };
    listed.sort_by_key(key);
    listed.dedup_by_key(|it| key(it));
    listed
}

/// Whom everybody names, if it is one of those that were asked; else what to say of all that it would have shown.
fn one_leader<'s, 'a>(seen: &'s [Seen<'a>]) -> (Result<&'s Seen<'a>, &'static str>, Finding) {
    const REMEDY: &str = "See the conditions below. If there are none, repeat the check in a few seconds, because the \
                          leader may be changing.";
    if seen.is_empty() {
        let why = "skipped: no node is reachable";
        return (Err(why), Finding::unseen(LEADER, why));
    }
    let named: Vec<String> = seen
        .iter()
        .map(|node| {
            let leader = node.status.leader_token;
            let leader = leader.map_or("no leader".to_owned(), |leader| format!("leader {leader}"));
            format!(
                "node {} reports {leader} in term {}",
                node.token(),
                node.status.term
            )
        })
        .collect();
    let reported = |node: &Seen<'_>| (node.status.leader_token, node.status.term);
    let agreed = seen
        .windows(2)
        .all(|two| reported(&two[0]) == reported(&two[1]));
    let takes_writes = |node: &&Seen<'a>| node.status.takes_writes;
    let is_leading: Vec<&Seen<'a>> = seen.iter().filter(takes_writes).collect();
    let first = seen.first().map(reported);
    let (Some((Some(token), term)), true) = (first, agreed && is_leading.len() <= 1) else {
        let detail = format!(
            "the nodes do not agree on one leader: {}. Nodes that accept writes: {}",
            named.join("; "),
            is_leading.len()
        );
        return (
            Err("skipped: there is no agreed leader"),
            Finding::bad(LEADER, detail, REMEDY),
        );
    };
    let agreement = format!("all agree on node {token} in term {term}");
    if let Some(leader) = is_leading.into_iter().find(|node| node.token() == token) {
        return (Ok(leader), Finding::good(LEADER, agreement));
    }
    if seen.iter().any(|node| node.token() == token) {
        let detail =
            format!("node {token} is the leader of term {term} but does not accept writes");
        let why = "skipped: the leader does not accept writes";
        return (Err(why), Finding::bad(LEADER, detail, REMEDY));
    }
    let detail = format!("{agreement}, whose address was not given");
    let why = "skipped: the leader's address was not given";
    (Err(why), Finding::good(LEADER, detail))
}

/// The fields of an increment's response that the check needs. It does not fail a node for lacking the others.
#[derive(Deserialize)]
struct Added {
    new_value: u64,
    index: u64,
}

async fn increment(node: &Seen<'_>) -> Result<Added, Error> {
    node.api.call(Method::POST, "/increment", "").await
}

/// Why an increment failed, without the node's address if the node itself said so.
fn reason(why: &Error) -> String {
    why.problem().map_or(why.to_string(), ToString::to_string)
}

async fn followers_refuse(seen: &[Seen<'_>], leader: u64) -> Finding {
    let followers: Vec<&Seen<'_>> = seen.iter().filter(|node| node.token() != leader).collect();
    if followers.is_empty() {
        return Finding::unseen(FOLLOWERS, "skipped: only the leader's address was given");
    }
    let mut wrong = Vec::new();
    for node in &followers {
        let found = match increment(node).await {
            Err(why) if why.problem().is_some_and(|problem| problem.status == 403) => continue,
            Err(why) => reason(&why),
            Ok(_) => "200 OK".to_owned(),
        };
        wrong.push(format!("node {}: {found}", node.token()));
    }
    if wrong.is_empty() {
        let detail = format!("increment rejected with 403 by {}", tokens(&followers));
        return Finding::good(FOLLOWERS, detail);
    }
    let detail = format!(
        "a follower did not reject the increment with 403: {}",
        wrong.join("; ")
    );
    Finding::bad(FOLLOWERS, detail, remedy_of_writes(&wrong))
}

fn remedy_of_writes(wrong: &[String]) -> &'static str {
    match wrong.iter().any(|found| found.contains("401 Unauthorized")) {
        true => "These nodes require an API token. Pass --http-token file:PATH.",
        false => {
            "The leader may have changed during the check. Repeat it; each run may add 1 to the counter."
        }
    }
}

async fn counted_everywhere(seen: &[Seen<'_>], leader: &Seen<'_>) -> [Finding; 2] {
    let counted = increment(leader).await;
    let began = Instant::now();
    let (value, index) = match counted {
        Ok(done) => (done.new_value, done.index),
        Err(why) => {
            let found = reason(&why);
            let detail = format!("the increment at node {} failed: {found}", leader.token());
            let wrong = Finding::bad(INCREMENT, detail, remedy_of_writes(&[found]));
            return [
                wrong,
                Finding::unseen(EVERYWHERE, "skipped: the increment failed"),
            ];
        }
    };
    let counted = format!(
        "node {} incremented the counter to {value} at log index {index}",
        leader.token()
    );
    let counted = Finding::good(INCREMENT, counted);
    let mut wrong = Vec::new();
    for node in seen {
        let found = match node.api.clone().with_min_index(index).counter().await {
            Ok(counter) if counter.value >= value => continue,
            Ok(counter) => format!("the counter is {}", counter.value),
            Err(why) => why.to_string(),
        };
        wrong.push(format!("node {}: {found}", node.token()));
    }
    let all: Vec<&Seen<'_>> = seen.iter().collect();
    if wrong.is_empty() {
        let took = began.elapsed().as_millis();
        let detail = format!("{value} read from {} within {took} ms", tokens(&all));
        return [counted, Finding::good(EVERYWHERE, detail)];
    }
    let wrong = wrong.join("; ");
    let detail = format!("the value {value} did not reach every node: {wrong}");
    let remedy =
        "Run `synod status URL` on that node. It may be recovering, cut off or out of disk space.";
    [counted, Finding::bad(EVERYWHERE, detail, remedy)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(api: &Client, token: u64, leader: Option<u64>, term: u64) -> Seen<'_> {
        let status = Status {
            token_id: token,
            leader_token: leader,
            term,
            takes_writes: leader == Some(token),
            ..Status::default()
        };
        Seen { api, status }
    }

    /// The line, and whether the rest can be looked at.
    fn led(seen: &[Seen<'_>]) -> (Option<bool>, String, Option<u64>) {
        let (leader, finding) = one_leader(seen);
        (finding.ok, finding.detail, leader.ok().map(Seen::token))
    }

    #[test]
    fn a_members_condition_is_listed_once_whoever_reports_it() {
        let down = |node, cause: &str| Condition::warning("member_down", cause, "").about(node);
        let gas = |cause: &str| Condition::warning("gas_low", cause, "");
        let members = [down(3, "FAILED"), down(2, "FAILED"), down(3, "SUSPECTED")];
        assert_eq!(distinct(members.into()).len(), 2);
        assert_eq!(distinct(vec![gas("1"), gas("2"), gas("1")]).len(), 2);
    }

    #[test]
    fn a_lower_feature_level_gets_a_warning_with_what_it_lacks() {
        let (lower, latest) = (feature_level(5), feature_level(levels::latest()));
        assert!(lower.ok == Some(true) && lower.remedy.is_some() && latest.remedy.is_none());
        assert!(lower.detail.contains("fencing tokens"), "{}", lower.detail);
    }

    #[test]
    fn a_token_file_needs_the_file_prefix() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        let why = secret(file).unwrap_err().to_string();
        assert!(why.contains("file:PATH"), "{why}");
        assert_eq!(secret("\"Token\"").unwrap(), "\"Token\"");
    }

    #[test]
    fn all_nodes_must_agree_on_leader_and_term() {
        let api = Client::new("http://127.0.0.1:1".parse().unwrap()).expect("an address");
        let at = |token, leader, term| node(&api, token, leader, term);
        let all = [at(1, Some(3), 4), at(2, Some(3), 4), at(3, Some(3), 4)];
        assert_eq!(led(&all).0, Some(true));
        assert_eq!(led(&all).2, Some(3));
        // it leads, and nobody asked it
        let (ok, detail, leader) = led(&all[..2]);
        assert_eq!((ok, leader), (Some(true), None), "{detail}");
        for split in [
            [at(1, Some(1), 4), at(2, Some(3), 5), at(3, Some(3), 5)],
            [at(1, Some(3), 4), at(2, Some(3), 5), at(3, Some(3), 5)],
            [at(1, None, 4), at(2, None, 4), at(3, None, 4)],
        ] {
            let (ok, detail, leader) = led(&split);
            assert_eq!((ok, leader), (Some(false), None), "{detail}");
        }
        // two that take writes are wrong, whomever they name
        let mut two = all;
        two[0].status.takes_writes = true;
        assert_eq!(led(&two).0, Some(false));
        assert_eq!(led(&[]).0, None, "there is nobody to ask");
    }

    #[test]
    fn duplicate_nodes_and_nodes_of_different_clusters_are_rejected() {
        let api = Client::new("http://127.0.0.1:1".parse().unwrap()).expect("an address");
        let [one, two] = [1, 2].map(|token| node(&api, token, Some(1), 4));
        let good = all_answer(&[one, two], &[]);
        assert_eq!(
            (good.ok, good.detail.as_str()),
            (Some(true), "2 reachable: 1, 2")
        );
        let twice = [1, 1].map(|token| node(&api, token, Some(1), 4));
        assert!(all_answer(&twice, &[]).detail.contains("both node 1"));
        let mut two = [1, 2].map(|token| node(&api, token, Some(1), 4));
        two[1].status.chain.chain_id = 1;
        assert!(all_answer(&two, &[]).detail.contains("different contracts"));
        assert_eq!(all_answer(&[], &["nobody".to_owned()]).ok, Some(false));
    }
}
