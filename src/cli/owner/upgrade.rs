//! `synod upgrade`: shows the progress of a rolling upgrade, and raises the cluster's feature level.

mod plan;

use super::{node, signer};
use crate::args::{json_flag, value};
use anyhow::{Context, ensure};
use clap::{ArgMatches, Command};
use plan::Plan;
use serde_json::json;
use synod_api::client::Method;
use synod_api::types::{AllowedHash, HashKind, HashState};
use synod_attest::date::utc;
use synod_command::output;

/// Digits of a hash in the table of members. The table of hashes has all of them.
const SHORT_HASH_LEN: usize = 8;

pub(super) fn command() -> Command {
    let raise = value("raise", "LEVEL")
        .value_parser(synod_input::integer)
        .help("Raise the cluster to this feature level for good (owner of a voter)");
    node::signed_place(Command::new("upgrade"))
        .about("Show the next step of a rolling upgrade, or raise the feature level")
        .arg(raise)
        .arg(json_flag().conflicts_with("raise"))
        .arg(super::options::yes_flag().requires("raise"))
        .mut_arg("print", |print| print.requires("raise"))
        .after_help(signer::help(
            "synod upgrade --node localhost:8081\n\
             synod upgrade --raise 2 --data-dir DIR\n\
             synod upgrade --raise 2 --node https://node1.example --token 1 --contract ADDRESS --keystore owner.json",
        ))
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    if let Some(level) = args.get_one::<u64>("raise") {
        let what = format!(
            "The cluster rises to feature level {level}. After that, no node can go back to an older release"
        );
        if !args.get_flag("yes") && !args.get_flag("print") {
            check_before_asking(args, *level).await?;
        }
        node::agreed(args, &what, "Continue?")?;
        return node::tell(args, "/upgrade", &json!({ "level": level }).to_string()).await;
    }
    let key = &mut None;
    let status = node::ask(args, key, Method::GET, "/upgrade", "").await;
    let status = status.context("cannot get the upgrade status")?;
    let admission = node::ask(args, key, Method::GET, "/admission", "").await?;
    let plan = Plan::new(&status, admission);
    let text = match args.get_flag("json") {
        true => output::json(&plan)?,
        false => describe(&plan),
    };
    Ok(output::write(&text)?)
}

/// Fails if the node would certainly refuse, so that nobody confirms in vain.
async fn check_before_asking(args: &ArgMatches, level: u64) -> anyhow::Result<()> {
    // The status may need a credential. The node checks the level again in any case.
    let status = node::checked(args).await?.upgrade_status().await;
    if let Some(supported) = status.ok().and_then(|status| status.supported_level) {
        ensure!(
            level <= u64::from(supported),
            "the voters support only feature level {supported}. `synod upgrade` shows which nodes to update"
        );
    }
    Ok(())
}

fn describe(plan: &Plan) -> String {
    let known = |text: Option<String>| text.unwrap_or_else(|| "?".to_owned());
    let short = |hash: &Option<String>| {
        let digits = |hash: &String| hash.chars().take(SHORT_HASH_LEN).collect();
        known(hash.as_ref().map(digits))
    };
    let rows = plan.members.iter().map(|member| {
        let status = &member.status;
        let role = match (status.leader, status.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "non-voter",
        };
        let state = match (status.reachable, status.caught_up) {
            (false, _) => "unreachable",
            (true, false) => "catching up",
            (true, true) => "ready",
        };
        let version = match (&status.version, status.max_feature_level) {
            (None, Some(_)) => Some("0.1.0".to_owned()),
            (version, _) => version.clone(),
        };
        let restart = if member.can_restart { "yes" } else { "no" };
        [
            status.token_id.to_string(),
            role.to_owned(),
            state.to_owned(),
            known(version),
            known(status.max_feature_level.map(|level| level.to_string())),
            short(&member.compose_hash),
            short(&member.image_hash),
            restart.to_owned(),
        ]
    });
    let header = [
        "NODE",
        "ROLE",
        "STATE",
        "VERSION",
        "MAX LEVEL",
        "COMPOSE",
        "IMAGE",
        "CAN RESTART",
    ];
    format!(
        "Feature level {}.\n\n{}\n{}\nNext: {}\n",
        plan.feature_level,
        output::table(header, &rows.collect::<Vec<_>>()),
        describe_admission(plan),
        output::plain(&plan.next.to_string())
    )
}

fn describe_admission(plan: &Plan) -> String {
    let Some(delay_s) = plan.delay_s else {
        return "This node admits only the hashes in its own policy, because `contract_delay_s` is not set.\n".to_owned();
    };
    let mut text = format!("A new hash is admitted {delay_s} s after the contract allows it.\n");
    if let Some(error) = &plan.chain_error {
        text += &format!("The contract cannot be read: {}\n", output::plain(error));
    }
    let row = |hash: &AllowedHash| {
        let kind = match hash.kind {
            HashKind::Compose => "compose",
            _ => "image",
        };
        let state = match (hash.state, hash.effective_at) {
            (HashState::Pending, Some(time)) => format!("from {}", utc(time)),
            (HashState::Pending, None) => "not yet".to_owned(),
            (HashState::Allowed, _) => "yes".to_owned(),
            (HashState::Removed, _) => "no, removed".to_owned(),
            _ => "no".to_owned(),
        };
        [kind.to_owned(), hash.hash.clone(), state]
    };
    let rows: Vec<_> = plan.hashes.iter().map(row).collect();
    if !rows.is_empty() {
        text += &format!("\n{}", output::table(["KIND", "HASH", "ALLOWED"], &rows));
    }
    for unused in plan.unused() {
        text += &format!(
            "\nNo member runs this hash: synod contract remove-compose {}\n",
            output::plain(&unused.hash)
        );
    }
    text
}
