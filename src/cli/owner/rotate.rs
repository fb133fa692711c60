//! `synod contract rotate-root`: moves the contract to a new KMS root. It reads its next step from the chain, so it can
//! be repeated after an interruption.

use super::send::{self, Owner};
use super::signer;
use crate::args::{progress, switch};
use anyhow::Context;
use clap::{Arg, ArgMatches, Command};
use synod_chain::governance::{self, Decision};
use synod_chain::{ChainError, operator};
use synod_command::owner::report;
use synod_command::say;
use synod_wire::Address;

const NEXT: &str = "next       Wait until each running node has returned its gas and stopped. Then reboot every CVM with its \
                    disk, adopt its new wallet, and renew the clients' policy and CA (docs/cluster/rotation.md).";

pub(super) fn command() -> Command {
    let root = Arg::new("root")
        .value_name("KEY|ADDRESS")
        .required(true)
        .value_parser(|text: &str| synod_command::kms::root_address(synod_input::value(text)))
        .help("The new root: its public key (k256Pubkey from kmsInfo()) or its address");
    Command::new("rotate-root")
        .about(
            "Move to a new KMS root, which stops every node until it has rebooted (contract owner)",
        )
        .arg(root)
        .arg(earlier_root_flag())
        .after_help(signer::help(
            "synod contract rotate-root KEY --keystore owner.json",
        ))
}

pub(super) async fn run(owner: &Owner<'_>, args: &ArgMatches) -> anyhow::Result<()> {
    let (chain, new) = (
        owner.chain,
        *args.get_one::<Address>("root").context("KEY")?,
    );
    anyhow::ensure!(
        new != Address::default(),
        "the zero address is no KMS root. Copy k256Pubkey from kmsInfo()"
    );
    let old = chain.kms_root().await?;
    // The contract would accept its own root again, and end every registration.
    if old == new {
        say!("KMS root   {new} is already the contract's root. Nothing was sent.");
        return Ok(());
    }
    let (rules, voters) = (
        operator::rules(chain).await?,
        chain.view().await?.seated_count,
    );
    if !args.get_flag("allow-earlier-root") {
        synod_deploy::refuse_earlier_root(chain, new, old, progress(args)).await?;
    }
    say!("KMS root   from {old} to {new}");
    say!(
        "warning    Every node stops. Save a backup first, and check that the nodes' compose file allows the new KMS."
    );
    say!(
        "warning    The next election needs at least {} nodes under the new root. The cluster has {voters} voters.",
        rules.founders
    );
    let accept = Decision::AcceptRoot(new);
    // The contract has no getter for the proposal.
    match governance::price(chain, rules.owner, &accept).await {
        Ok(_) => {}
        Err(ChainError::Reverted { .. }) => {
            let what = format!("step 1 of 2: propose KMS root {new}, which changes nothing yet");
            let mined = owner.take(&Decision::ProposeRoot(new), &what).await?;
            if mined.is_none() || send::nonce(args).is_some() {
                report(
                    "next       Once that is mined, repeat this command for step 2, without --nonce.",
                );
                return Ok(());
            }
        }
        Err(why) => return Err(why.into()),
    }
    // A lagging endpoint may have hidden an earlier run's last step.
    if chain.kms_root().await? != new {
        let what = format!("step 2 of 2: accept KMS root {new}, and end every registration");
        owner.take(&accept, &what).await?;
    }
    report(NEXT);
    Ok(())
}

pub(super) fn earlier_root_flag() -> Arg {
    switch(
        "allow-earlier-root",
        "Do not check whether the contract has left this root before",
    )
}
