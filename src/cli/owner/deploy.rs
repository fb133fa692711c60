//! `synod contract deploy`: prints the constructor arguments, then deploys the membership contract.

use super::options::{address, roots, rpc, seconds};
use super::{send, signer};
use crate::args::value;
use anyhow::{Context, ensure};
use clap::{ArgAction, ArgMatches, Command};
use serde_json::json;
use synod_chain::Wallet;
use synod_chain::operator::{DeployParams, Ground};
use synod_chain::transaction::Prepared;
use synod_command::owner::{positive, report};
use synod_command::say;
use synod_wire::Address;

pub(super) fn command() -> Command {
    let kms_root = value("kms-root", "KEY|ADDRESS")
        .required(true)
        .value_parser(|text: &str| synod_command::kms::root_address(synod_input::value(text)))
        .help("KMS root that signs app keys: its public key (k256Pubkey from kmsInfo()) or its address");
    let allow_app = value("allow-app", "APP_ID")
        .action(ArgAction::Append)
        .value_parser(address)
        .help("Also let nodes of this dstack app register, besides the contract's own app. Can be repeated");
    let founders = value("founders", "NUMBER")
        .default_value("3")
        .value_parser(positive)
        .help("Nodes that must register before the first election");
    let max_nodes = value("max-nodes", "NUMBER")
        .default_value("100")
        .value_parser(positive)
        .help("Maximum number of membership tokens, up to 2000");
    let lifetime = value("lifetime", "DURATION")
        .default_value("86400")
        .value_parser(|text: &str| seconds("lifetime", text))
        .help("Maximum lifetime of a registration, in seconds or as 24h. Nodes renew after a third of it");
    let owner = value("owner", "ADDRESS")
        .value_parser(address)
        .help("Contract owner, who mints tokens and allows code [default: the deploying account]");
    Command::new("deploy")
        .about("Deploy a new membership contract")
        .args([kms_root, allow_app, founders, max_nodes, lifetime, owner])
        .after_help(signer::help(
            "synod contract deploy --rpc URL --chain-id NUMBER --kms-root KEY --keystore owner.json\n\
             synod contract deploy --kms-root KEY --owner ADDRESS --unsigned",
        ))
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let rpc = rpc(args)?;
    let ground = Ground::find(&rpc, &roots(args)?).await?;
    let meant = *args.get_one::<u64>("chain-id").context("--chain-id")?;
    ensure!(
        ground.chain_id == meant,
        "the RPC endpoint serves another chain: expected chain id {meant}, found {}. Correct --chain-id or --rpc",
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
        owner: owner.context(
            "--unsigned needs --owner ADDRESS, because the deploying account is unknown",
        )?,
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
        "deploy a contract with {} founding nodes, at most {} tokens and registrations that last up to {} s",
        params.founders, params.max_nodes, params.max_lifetime_s
    );
    let Some(wallet) = wallet else {
        say!("action     {what}");
        say!(
            "Send this transaction from any wallet, with no recipient. The receipt has the contract's address:"
        );
        say!(
            "{}",
            json!({ "chainId": ground.chain_id, "to": null, "value": "0", "data": params.unsigned() })
        );
        return Ok(());
    };
    let from = wallet.address();
    let balance = ground.balance_wei(from).await?;
    let prepared = Prepared::deployment(&ground, from, &params, send::nonce(args)).await?;
    let mined = send::submit(args, &wallet, balance, prepared, &what).await?;
    let contract = mined.contract.with_context(|| {
        format!(
            "the receipt has no contract address. Do not deploy again; look up transaction {}",
            mined.sent.tx
        )
    })?;
    report(&format!("contract   {contract}"));
    Ok(())
}
