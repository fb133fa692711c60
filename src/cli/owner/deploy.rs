//! `synod contract deploy`: what is said here is fixed for ever, so all of it is shown before.

use super::options::{address, roots, rpc, seconds, value};
use super::{send, signer, waiting};
use anyhow::{Context, ensure};
use clap::{ArgAction, ArgMatches, Command, value_parser};
use serde_json::json;
use synod_chain::Wallet;
use synod_chain::operator::{DeployParams, Ground};
use synod_wire::Address;

pub(super) fn command() -> Command {
    Command::new("deploy")
        .about("Put a new membership contract on the chain")
        .arg(value("kms-root", "KEY").required(true).value_parser(crate::kms::root_address).help("The KMS root that must sign every app key: its public key (k256Pubkey of kmsInfo()) or its address"))
        .arg(value("allow-app", "APP").action(ArgAction::Append).value_parser(address).help("App whose code may register; may be given several times. The app that this contract itself guards always may"))
        .arg(value("founders", "N").default_value("3").value_parser(value_parser!(u64).range(1..)).help("Nodes that have to be there before the first election"))
        .arg(value("max-nodes", "N").default_value("100").value_parser(value_parser!(u64).range(1..)).help("Most tokens at one time, at most 2000"))
        .arg(value("lifetime", "SECONDS").default_value("86400").value_parser(seconds()).help("Longest registration; nodes renew at a third of it"))
        .arg(value("owner", "ADDRESS").value_parser(address).help("Who mints and allows; default: whoever deploys"))
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let rpc = rpc(args)?;
    let ground = Ground::find(rpc, &roots(args)?).await?;
    let meant = *args.get_one::<u64>("chain-id").context("--chain-id")?;
    ensure!(
        ground.chain_id == meant,
        "--chain-id: expected chain id {meant}, found {} at {rpc}",
        ground.chain_id
    );
    let wallet = match args.get_flag("unsigned") {
        true => None,
        false => Some(signer::open(args, ground.chain_id)?),
    };
    let owner = args.get_one::<Address>("owner").copied();
    let owner = owner.or(wallet.as_ref().map(Wallet::address));
    let number = |name| args.get_one::<u64>(name).copied().unwrap_or_default();
    let apps = args.get_many::<Address>("allow-app");
    let params = DeployParams {
        owner: owner.context("give --owner ADDRESS: who deploys is not known here")?,
        kms_root: *args.get_one::<Address>("kms-root").context("--kms-root")?,
        allowed_apps: apps.into_iter().flatten().copied().collect(),
        founders: number("founders"),
        max_nodes: number("max-nodes"),
        max_lifetime_s: number("lifetime"),
    };
    say!("chain      {}", ground.chain_id);
    say!("owner      {}", params.owner);
    say!("KMS root   {}", params.kms_root);
    for app in &params.allowed_apps {
        say!("app        {app}");
    }
    let what = format!(
        "deploy a contract for {} founders and at most {} tokens, with registrations of at most {} s",
        params.founders, params.max_nodes, params.max_lifetime_s
    );
    let Some(wallet) = wallet else {
        say!("does       {what}");
        say!("send this with any wallet, to nobody; the receipt names the contract's address:");
        say!(
            "{}",
            json!({ "chainId": ground.chain_id, "to": null, "value": "0", "data": params.unsigned() })
        );
        return Ok(());
    };
    let from = wallet.address();
    let (cost, balance) = (
        ground.price(from, &params).await?,
        ground.balance_wei(from).await?,
    );
    send::agree(&what, from, balance, cost, 0, args.get_flag("yes"))?;
    let deploying = ground.deploy(&wallet, &params);
    let contract = waiting(args, send::TO_A_BLOCK, deploying).await?;
    say!("contract   {contract}");
    Ok(())
}
