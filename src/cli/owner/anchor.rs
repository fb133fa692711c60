//! `synod contract deploy-anchor` adds an anchor contract to a cluster, and `synod contract anchor` shows its state.

use super::options::address;
use super::{send, signer};
use crate::args::{flag, switch};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use synod_chain::Chain;
use synod_chain::anchor::{AnchorContract, Anchored, unsigned_deployment};
use synod_chain::transaction::Prepared;
use synod_command::owner::report;
use synod_command::say;
use synod_node::clock::unix_seconds;
use synod_wire::{Address, BlockRef};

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
    let seconds = |text: &str| match synod_input::word(text).as_str() {
        "any" => Ok(u64::MAX),
        _ => synod_input::duration(text).map(|it| it.as_secs()),
    };
    let max_age = flag(
        "max-age",
        "DURATION|any",
        "Exit with code 1 if the anchor is older, or missing. The default suits hourly anchors, or those of --deployment",
    );
    let max_age = max_age.default_value("123m").value_parser(seconds);
    Command::new("anchor")
        .about("Show the latest checkpoint in an anchor contract, and check its age")
        .args([contract, max_age, switch("json", "Print a JSON object")])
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
    print(anchored, head, args.get_flag("json"))?;
    // An endpoint that has stopped would make an old anchor look new.
    let now_s = head.time.max(unix_seconds());
    let age_s = anchored.map(|it| now_s.saturating_sub(it.block_time));
    check_age(age_s, *args.get_one("max-age").context("--max-age")?)
}

fn check_age(age_s: Option<u64>, max_s: u64) -> anyhow::Result<()> {
    let found = age_s.map_or("nothing is anchored".to_owned(), |age_s| {
        format!("the anchor is {age_s} s old, and the limit is {max_s} s")
    });
    ensure!(
        age_s.unwrap_or(u64::MAX) <= max_s,
        "{found}, so a rollback of all disks could undo every later write. Check the leader's gas with `synod contract \
         gas`, and the nodes with `synod check`. An idle cluster sends no anchors: write to it, or raise --max-age"
    );
    Ok(())
}

fn print(anchored: Option<Anchored>, head: BlockRef, as_json: bool) -> anyhow::Result<()> {
    if as_json {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_missing_anchor_fails_unless_any_age_is_accepted() {
        let passes = |age_s, flags: &[&str]| {
            let words = [
                &["anchor", "0x1111111111111111111111111111111111111111"],
                flags,
            ]
            .concat();
            let max_s = *show_command()
                .get_matches_from(words)
                .get_one("max-age")
                .unwrap();
            check_age(age_s, max_s).is_ok()
        };
        assert!(passes(Some(7_380), &[]) && !passes(Some(7_381), &[]) && !passes(None, &[]));
        assert!(passes(Some(7_381), &["--max-age", "1d"]));
        assert!(passes(None, &["--max-age", "any"]));
    }
}
