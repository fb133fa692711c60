//! Audits the options of guard or the sidecar, and says whom they trust.

use super::client::{Client, Kind};
use super::layout::{INLINE, SOCKET};
use super::review::{Review, Severity};
use sha2::{Digest, Sha256};
use synod_attest::policy::follow::read_policy;
use synod_compose::options::{OPTIONS, Rule, trusted_files};

const DEVELOPMENT_CHAIN: u64 = 31_337;

pub(super) fn check(name: &str, client: &Client, review: &mut Review) {
    for row in OPTIONS {
        let (flag, is_given) = (row.name, client.has(row.name));
        for rule in row.rules {
            let (severity, text) = match (rule, is_given) {
                (Rule::Refused(why), true) => (Severity::Error, format!("--{flag} {why}")),
                (Rule::FirstStart(why), true) => (Severity::FirstStart, format!("--{flag} {why}")),
                (Rule::Risky(why), true) => (Severity::Warning, format!("--{flag} {why}")),
                (Rule::Needed(advice), false) => {
                    (Severity::Error, format!("--{flag} is missing. {advice}"))
                }
                _ => continue,
            };
            review.add(severity, name, text);
        }
    }
    for flag in trusted_files() {
        if client.value(flag).is_some_and(|it| !it.starts_with(INLINE)) {
            let why =
                "names a file that is not in the measured command line. Write its content after";
            review.error(name, format!("--{flag} {why} --{flag}={INLINE}"));
        }
    }
    if client.value("dstack-socket").is_some_and(|it| it != SOCKET) {
        review.error(
            name,
            "--dstack-socket would take the keys from another program. Remove it",
        );
    }
    if client.number("min-signers").is_some_and(|it| it < 2) {
        review.warn(
            name,
            "--min-signers trusts a single node. Remove it, unless the cluster has only one",
        );
    }
    let hosts = synod_input::list(client.value("rpc-hosts").unwrap_or_default());
    if client
        .number("rpc-agree")
        .is_some_and(|it| it <= hosts.len() as u64 / 2)
    {
        review.error(
            name,
            "--rpc-agree trusts a minority of the RPC hosts. Remove it",
        );
    }
    values(name, client, review);
    let shown = |flag| client.value(flag).unwrap_or("none");
    match client.kind {
        Kind::Guard => directory(name, client, review),
        Kind::Sidecar => review.say(
            "protected",
            format!("the counters that applications keep through {name}"),
        ),
    }
    review.say(
        "cluster",
        format!(
            "contract {} on chain {}",
            shown("contract"),
            shown("chain-id")
        ),
    );
    policy(name, client, review);
    roots(name, client, review);
    let limits = ["max-cold-starts", "accept-recovery", "min-key-epoch"]
        .map(|it| format!("{it} {}", shown(it)));
    review.say("limits", limits.join(", "));
}

fn values(name: &str, client: &Client, review: &mut Review) {
    match client.value("max-cold-starts").map(synod_input::word) {
        Some(any) if any == "any" => review.warn(
            name,
            "with --max-cold-starts any, hosts that roll back all disks of the cluster roll back this application too",
        ),
        Some(number) if synod_input::integer(&number).is_err() => {
            review.error(name, "--max-cold-starts takes a whole number, or `any`");
        }
        Some(_) | None => {}
    }
    for flag in ["chain-id", "accept-recovery", "min-signers", "rpc-agree"] {
        if let Some(Err(why)) = client.value(flag).map(synod_input::integer) {
            review.error(name, format!("--{flag}: {why}"));
        }
    }
    for (flag, value) in ["contract", "owner"].map(|it| (it, client.value(it))) {
        if let Some(Err(why)) = value.map(synod_command::parse::fixed::<20>) {
            review.error(name, format!("--{flag}: {why}"));
        }
        for why in synod_input::wrong_checksums(value.unwrap_or_default()) {
            review.error(name, format!("--{flag}: {why}"));
        }
    }
    let epoch = client.value("min-key-epoch").map(synod_input::word);
    if let Some(Err(why)) = epoch.map(|it| it.parse::<synod_agent::KeyEpoch>()) {
        review.error(name, format!("--min-key-epoch: {why}"));
    }
}

fn directory(name: &str, client: &Client, review: &mut Review) {
    for flag in ["dir", "counter", "owner"]
        .into_iter()
        .filter(|it| !client.has(it))
    {
        review.error(name, format!("--{flag} is missing. Add it"));
    }
    // The audit cannot tell which release the image has.
    if !client.has("replicate") && !client.has("local") {
        review.error(name, "--replicate is missing. Guard of release 0.5.0 then lets the host roll the data back while the program runs. Add it");
    }
    match client.value("commit-on") {
        None | Some("write") => {}
        Some("fsync") if client.has("compose") => {}
        Some("reply") => review.warn(
            name,
            "with --commit-on reply, the host can watch the program's use of processor and disk, and then undo even its \
             synced writes. It could so undo the count of a wrong guess",
        ),
        Some(_) => review.warn(
            name,
            "with --commit-on fsync, the host can undo every write that the program has not synced",
        ),
    }
    let bucket = client.value("bucket");
    if bucket.is_some_and(|it| !it.starts_with("https://")) {
        let why =
            "--bucket is not an https:// URL, so the host could lose data that guard has stored";
        review.add(unless_development(client), name, why);
    }
    let shown = |flag| client.value(flag).unwrap_or("none");
    let counter = shown("counter");
    if client.has("compose") {
        review.say(
            "protected",
            format!("the whole application, under the counter {counter}"),
        );
    } else {
        review.say(
            "protected",
            format!("{} of {name}, under the counter {counter}", shown("dir")),
        );
        review.say("program", client.own_program().join(" "));
    }
    review.say(
        "stored in",
        bucket.map_or("the cluster".to_owned(), |it| {
            format!("the cluster and {it}")
        }),
    );
    review.say(
        "approver",
        format!("{}, who can approve a rollback", shown("owner")),
    );
}

fn policy(name: &str, client: &Client, review: &mut Review) {
    let Some(text) = client
        .value("policy")
        .and_then(|it| it.strip_prefix(INLINE))
    else {
        return;
    };
    let (rules, contract, from_block) = match read_policy(text) {
        Ok(parsed) => parsed,
        Err(why) => return review.error(name, format!("--policy: {why}")),
    };
    let policy = &rules.policy;
    if policy.insecure_simulator_root.is_some() {
        let why = "the policy has insecure_simulator_root, so anybody can pose as the cluster. Use it only for development";
        review.add(unless_development(client), name, why);
    }
    if !policy.require_mr_config_id {
        review.warn(
            name,
            "the policy turns off require_mr_config_id, which only Google Cloud needs",
        );
    }
    if policy
        .tcb_statuses
        .iter()
        .any(|it| !it.eq_ignore_ascii_case("UpToDate"))
    {
        review.warn(
            name,
            "the policy accepts nodes on processors that lack updates (tcb_statuses)",
        );
    }
    let hosts = client.value("rpc-hosts").unwrap_or_default();
    if contract.is_some() == synod_input::list(hosts).is_empty() {
        review.error(
            name,
            "--rpc-hosts and the policy's contract_delay_s need each other. Set both or neither",
        );
    }
    let accepts = match (contract, from_block) {
        (Some(rule), Some(_)) => format!(
            "trusts the contract owner after {} s, as {hosts} report",
            rule.delay_s
        ),
        (Some(rule), None) => format!(
            "trusts the contract owner with code after {} s, as {hosts} report",
            rule.delay_s
        ),
        (None, _) => format!(
            "pins {} compose hashes and {} processors",
            policy.compose_hashes.len(),
            policy.ppid_hashes.len()
        ),
    };
    review.say("policy", accepts);
    if rules.survive_compromised_node {
        review.say("", "survives one compromised node");
    }
    review.say("", format!("SHA-256 {}", hex::encode(Sha256::digest(text))));
    if policy.insecure_simulator_root.is_some() {
        review.say("", "SIMULATED: it protects nothing");
    }
}

fn roots(name: &str, client: &Client, review: &mut Review) {
    if client.has("rpc-ca") {
        review.warn(
            name,
            "anyone with the key of --rpc-ca can forge the chain. Remove it, or check whose it is",
        );
    }
    for flag in ["rpc-ca", "bucket-ca"] {
        if let Some(text) = client.value(flag).and_then(|it| it.strip_prefix(INLINE)) {
            review.say(
                flag,
                format!("SHA-256 {}", hex::encode(Sha256::digest(text))),
            );
        }
    }
}

/// As in a node, what only tests need passes on the development chain.
fn unless_development(client: &Client) -> Severity {
    match client.number("chain-id") {
        Some(DEVELOPMENT_CHAIN) => Severity::Warning,
        _ => Severity::Error,
    }
}
