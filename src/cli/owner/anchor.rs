//! `synod contract deploy-anchor` adds an anchor contract to a cluster, and `synod contract anchor` shows its state.

use super::options::address;
use super::{send, signer};
use crate::args::switch;
use anyhow::Context;
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use synod_chain::Chain;
use synod_chain::anchor::{AnchorContract, unsigned_deployment};
use synod_chain::transaction::Prepared;
use synod_command::owner::report;
use synod_command::say;
use synod_wire::Address;

pub(super) fn deploy_command() -> Command {
    Command::new("deploy-anchor")
        .about("Deploy an anchor contract for an existing membership contract")
        .after_help(signer::help(
            "synod contract deploy-anchor --contract ADDRESS --keystore owner.json\n\
             synod contract deploy-anchor --contract ADDRESS --unsigned",
        ))
}

pub(super) fn show_command() -> Command {
    let contract = Arg::new("anchor-contract")
        .value_name("ANCHOR_CONTRACT")
        .required(true)
        .value_parser(address)
        .help("Address of the anchor contract");
    Command::new("anchor")
        .about("Show the latest checkpoint in an anchor contract")
        .args([contract, switch("json", "Print a JSON object")])
        .after_help("Examples:\n  synod contract anchor --deployment deploy\n  synod contract anchor ADDRESS --contract ADDRESS")
}

pub(super) async fn deploy(chain: &Chain, args: &ArgMatches) -> anyhow::Result<()> {
    let (contract, chain_id) = (chain.domain().contract, chain.domain().chain_id);
    let what = "deploy an anchor contract for this membership contract";
    say!("contract   {contract} on chain id {chain_id}");
    if args.get_flag("unsigned") {
        let data = unsigned_deployment(chain);
        say!("action     {what}");
        say!(
            "Send this transaction from any wallet, with no recipient. The receipt has the contract's address:"
        );
        say!(
            "{}",
            json!({ "chainId": chain_id, "to": null, "value": "0", "data": data })
        );
        return Ok(());
    }
    let wallet = signer::open(args, chain_id)?;
    let balance = chain.balance_wei(wallet.address()).await?;
    let prepared = Prepared::anchor_deployment(chain, wallet.address(), send::nonce(args)).await?;
    let mined = send::submit(args, &wallet, balance, prepared, what).await?;
    let anchor = mined.contract.with_context(|| {
        format!(
            "the receipt has no contract address. Do not deploy again; look up transaction {}",
            mined.sent.tx
        )
    })?;
    report(&format!(
        "anchor     {anchor}\nnext       start every node with --anchor-contract {anchor}"
    ));
    Ok(())
}

pub(super) async fn show(chain: &Chain, args: &ArgMatches) -> anyhow::Result<()> {
    let address = args.get_one::<Address>("anchor-contract");
    let address = *address.context("ANCHOR_CONTRACT")?;
    let contract = AnchorContract::connect(chain, address).await?;
    let head = chain.head().await?;
    let anchored = contract.at(head).await?;
    if args.get_flag("json") {
        let anchor = anchored.map(|it| {
            json!({
                "log_id": it.log_id.to_string(),
                "size": it.size,
                "root": it.root.to_string(),
                "recovery_term": it.recovery_term.0,
                "block_time": it.block_time,
            })
        });
        say!("{}", json!({ "block": head.number, "anchor": anchor }));
        return Ok(());
    }
    let Some(anchored) = anchored else {
        say!(
            "No signed checkpoint is anchored as of block {}.",
            head.number
        );
        return Ok(());
    };
    let age_s = head.time.saturating_sub(anchored.block_time);
    say!("log id         {}", anchored.log_id);
    say!("size           {}", anchored.size);
    say!("root           {}", anchored.root);
    say!("recovery term  {}", anchored.recovery_term);
    say!("anchored       {age_s} s before block {}", head.number);
    Ok(())
}
