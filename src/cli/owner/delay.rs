//! `synod contract delay`: shows or sets how long the contract makes the KMS wait for a newly allowed hash.

use super::send::Owner;
use super::{options, signer};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use synod_chain::Chain;
use synod_chain::governance::Action;
use synod_command::say;

/// The contract's limit.
const DELAY_MAX_S: u32 = 30 * 86_400;

pub(super) fn command() -> Command {
    let delay = Arg::new("delay")
        .value_name("DURATION")
        .value_parser(|text: &str| options::seconds("delay", text));
    Command::new("delay")
        .about("Show or set how long the KMS waits for a newly allowed hash (set: contract owner)")
        .arg(
            delay.help(
                "New delay, such as 24h; at most 30d. A shorter one waits out the current one",
            ),
        )
        .after_help(signer::help(
            "synod contract delay\n\
             synod contract delay 24h --keystore owner.json",
        ))
}

pub(super) async fn run(chain: &Chain, args: &ArgMatches) -> anyhow::Result<()> {
    let current = chain.upgrade_delay(chain.head().await?).await?.context(
        "this contract is too old to delay the KMS. Set contract_delay_s in the nodes' \
         policy to delay membership, or deploy a new contract",
    )?;
    let Some(&wanted) = args.get_one::<u64>("delay") else {
        say!("delay      {} s", current.delay_s);
        if let Some(end) = current.not_before {
            say!("shortened  no new hash counts before block time {end}");
        }
        return Ok(());
    };
    let delay_s = u32::try_from(wanted).unwrap_or(u32::MAX);
    ensure!(
        delay_s <= DELAY_MAX_S,
        "a delay of {wanted} s is too long. Choose at most 30d"
    );
    let what = format!(
        "change the delay of newly allowed hashes from {} s to {delay_s} s",
        current.delay_s
    );
    let owner = Owner::open(chain, args)?;
    owner.take(Action::SetDelay(delay_s), &what).await.map(drop)
}
