//! The commands for owners: `synod contract`, `leave`, `recover`, `request`, `snapshot`, `statement` and `upgrade`.
//! No transaction is sent before its cost has been shown and confirmed.

mod adopt;
mod anchor;
mod app;
mod cold;
mod decisions;
mod delay;
mod deploy;
mod node;
mod options;
mod past_voters;
mod request;
pub(crate) mod rollout;
mod rotate;
mod send;
mod show;
mod signer;
mod snapshot;
mod statement;
mod typed;
mod upgrade;

use crate::args::{switch, value};
use anyhow::{Context, bail, ensure};
pub(crate) use app::CommandFailed;
use clap::{Arg, ArgMatches, Command};
use options::{address, text};
use send::Owner;
use std::io::Write as _;
use synod_chain::governance::Decision;
use synod_chain::{in_ether, operator, waiting_out_outages};
use synod_command::owner::{report, wei};
use synod_command::progress::above;
use synod_wire::{Address, Token};
#[cfg(feature = "tls")]
pub(crate) use {app::tunnel, options::key_options, signer::open as open_wallet};

pub(crate) fn commands() -> [Command; 9] {
    let [leave, recover] = [node::leave_command(), node::recover_command()];
    let request = request::command();
    [
        app::command(),
        contract(),
        leave,
        recover,
        request,
        rollout::command(),
        snapshot::command(),
        statement::command(),
        upgrade::command(),
    ]
}

fn contract() -> Command {
    let command = Command::new("contract")
        .about("Deploy and manage the membership contract and its tokens")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .after_help(signer::help(
            "synod contract members --contract ADDRESS\n\
             synod contract mint ADDRESS node4 --keystore owner.json\n\
             synod contract adopt 4 --node localhost:8084 --keystore owner.json\n\
             synod contract fund 4 --value 0.1 --unsigned",
        ));
    options::arguments(command)
        .subcommands([
            deploy::command(),
            anchor::deploy_command(),
            mint_command(),
            adopt::command(token()),
            fund_command(),
        ])
        .subcommands(decisions::commands())
        .subcommands([
            delay::command(),
            platform_command(),
            rotate::command(),
            show::members_command(),
            vote_command(),
        ])
        .subcommands([
            show::history_command(),
            show::gas_command(),
            anchor::show_command(),
        ])
}

/// Shows a progress line meanwhile.
async fn waiting<T>(args: &ArgMatches, what: &str, work: impl Future<Output = T>) -> T {
    let progress = crate::args::progress(args);
    progress.say(what);
    work.await
}

fn token() -> Arg {
    let token = Arg::new("token").value_name("TOKEN_ID").required(true);
    token.value_parser(synod_input::integer).help("Token id")
}

fn mint_command() -> Command {
    let to = Arg::new("to").value_name("ADDRESS").required(true);
    let name = Arg::new("name").value_name("NAME").required(true);
    Command::new("mint")
        .about("Mint a membership token (contract owner, or anyone while minting is open)")
        .arg(
            to.value_parser(address)
                .help("Owner of the new membership token, ideally a cold wallet"),
        )
        .arg(name.help("Name of the node, 1 to 64 characters"))
        .after_help(signer::help(
            "synod contract mint ADDRESS node4 --keystore owner.json",
        ))
}

fn fund_command() -> Command {
    let node = Arg::new("node")
        .value_name("TOKEN_ID|ADDRESS")
        .required(true);
    let value = value("value", "ETHER").default_value("0.01");
    Command::new("fund")
        .about("Send ether to a node's wallet for gas")
        .arg(node.help("Token id of a registered node, or a wallet address"))
        .arg(value.value_parser(wei).help("Amount to send"))
        .after_help(signer::help(
            "synod contract fund 2 --value 0.1 --keystore owner.json\n\
             synod contract fund ADDRESS --unsigned",
        ))
}

fn platform_command() -> Command {
    Command::new("platform")
        .about("Set which machines may get keys from the KMS (contract owner)")
        .arg(switch(
            "any-device",
            "Allow any device, even one whose attestation key was extracted [default: listed devices only]",
        ))
        .arg(switch(
            "any-tcb",
            "Allow an outdated TCB (firmware) [default: up to date only]",
        ))
        .after_help(signer::help(
            "synod contract platform --keystore owner.json",
        ))
}

fn vote_command() -> Command {
    let back = switch("for", "Withdraw your vote of no confidence");
    Command::new("vote")
        .about("Vote against the leader; a majority of voters' tokens removes it (token owner)")
        .arg(token().help("A membership token that you own"))
        .arg(switch(
            "against",
            "Cast a vote of no confidence in the leader",
        ))
        .arg(back.conflicts_with("against"))
        .after_help(signer::help(
            "synod contract vote 1 --against --keystore owner.json",
        ))
}

pub(crate) fn run(
    name: &str,
    args: &ArgMatches,
    parse_guard: rollout::ParseGuard,
) -> anyhow::Result<()> {
    synod_command::runtime::block_on(waiting_out_outages(warn, async {
        match name {
            "app" => app::run(args).await,
            "deploy" => rollout::run(args, parse_guard).await,
            "leave" => node::leave(args).await,
            "recover" => node::recover(args).await,
            "request" => request::run(args).await,
            "upgrade" => upgrade::run(args).await,
            "snapshot" => snapshot::run(args).await,
            "statement" => statement::run(args).await,
            _ => on_the_contract(args).await,
        }
    }))?
}

/// Prints a line on stderr. A closed stderr does not fail the command.
fn warn(line: &str) {
    let _ = above(|| writeln!(std::io::stderr(), "{line}"));
}

async fn on_the_contract(args: &ArgMatches) -> anyhow::Result<()> {
    let (name, args) = args
        .subcommand()
        .context("no command given. See `synod contract --help`")?;
    if name == "deploy" {
        return deploy::run(args).await;
    }
    let chain = waiting(args, "connecting to the chain", options::chain(args)).await?;
    match name {
        "members" => return show::members(&chain, args).await,
        "history" => return show::history(&chain, args).await,
        "gas" => return show::gas(&chain).await,
        "anchor" => return anchor::show(&chain, args).await,
        "deploy-anchor" => return anchor::deploy(&chain, args).await,
        "delay" => return delay::run(&chain, args).await,
        "adopt" => return adopt::run(&chain, args).await,
        _ => {}
    }
    let owner = Owner::open(&chain, args)?;
    match name {
        "mint" => {
            let to = *args.get_one::<Address>("to").context("ADDRESS")?;
            mint(&owner, to, text(args, "name")).await
        }
        "fund" => {
            let to = wallet_of(&chain, text(args, "node")).await?;
            let wei = *args.get_one::<u128>("value").context("--value")?;
            let what = format!("send {} ether to {to}", in_ether(wei));
            owner
                .take(&Decision::Pay { to, wei }, &what)
                .await
                .map(drop)
        }
        "platform" => {
            let (any_device, any_tcb) = (args.get_flag("any-device"), args.get_flag("any-tcb"));
            let rule = Decision::Platform {
                any_device,
                tcb_up_to_date: !any_tcb,
            };
            let device = if any_device {
                "any device"
            } else {
                "listed devices"
            };
            let tcb = if any_tcb {
                "with any TCB status"
            } else {
                "with an up-to-date TCB"
            };
            owner
                .take(&rule, &format!("let the KMS give keys to {device} {tcb}"))
                .await
                .map(drop)
        }
        "rotate-root" => rotate::run(&owner, args).await,
        "vote" => vote(&owner, args).await,
        other => match decisions::take(other, &owner, args).await {
            Some(taken) => taken,
            None => bail!("unknown command {other}. See `synod contract --help`"),
        },
    }
}

async fn mint(owner: &Owner<'_>, to: Address, name: &str) -> anyhow::Result<()> {
    let rules = operator::rules(owner.chain).await?;
    // a cold wallet is that of the contract's owner, unless everybody may mint
    let from = owner.address();
    let governed =
        from.is_none_or(|from| from == rules.owner) && !(from.is_none() && rules.minting_open);
    ensure!(
        governed || rules.minting_open,
        "minting is closed, so only the contract's owner can mint. Sign with the key of {}",
        rules.owner
    );
    let price_wei = if governed { 0 } else { rules.price_wei };
    let mint = Decision::Mint {
        to,
        name: name.to_owned(),
        price_wei,
    };
    let what = format!("mint a token named {name:?} to {to}");
    let Some(mined) = owner.take(&mint, &what).await? else {
        return Ok(());
    };
    report(&match mined.token {
        Some(token) => format!(
            "minted     token {token}\nnext       start its node, then run: synod contract adopt {token} --node URL"
        ),
        None => "minted     a token; `synod contract members` shows its id".to_owned(),
    });
    Ok(())
}

async fn vote(owner: &Owner<'_>, args: &ArgMatches) -> anyhow::Result<()> {
    let (against, back) = (args.get_flag("against"), args.get_flag("for"));
    ensure!(
        against || back,
        "no vote given. Pass --against, or --for to withdraw a vote"
    );
    let token = Token(*args.get_one::<u64>("token").context("TOKEN")?);
    let view = owner.chain.view().await?;
    let target = view
        .leader
        .context("the cluster has no leader to vote on. Wait for the next election")?;
    let vote = Decision::Vote {
        token,
        target,
        no_confidence: against,
    };
    let how = if against { "against" } else { "for" };
    let what = format!(
        "vote {how} node {target}, leader of term {}, as the owner of token {token}",
        view.term
    );
    if owner.take(&vote, &what).await?.is_some() {
        // The vote is mined, so a failed read does not fail the command.
        report(&match operator::votes(owner.chain).await {
            Ok((against, seated)) => format!(
                "votes      {against} of {seated} owners have no confidence; more than half removes the leader"
            ),
            Err(why) => format!("votes      your vote counts, but the total is unavailable: {why}"),
        });
    }
    Ok(())
}

/// A wallet, or that of a registered node.
async fn wallet_of(chain: &synod_chain::Chain, text: &str) -> anyhow::Result<Address> {
    let Ok(token) = synod_input::value(text).parse::<u64>() else {
        return address(text).map_err(|why| {
            anyhow::anyhow!("{text:?} is neither a token id nor a valid address: {why}")
        });
    };
    let view = chain.view().await?;
    let member = view.member(Token(token));
    let wallet = member.map(|member| member.wallet);
    wallet.with_context(|| {
        format!("token {token} has no registered node. Pass the wallet address from the node's /status instead")
    })
}
