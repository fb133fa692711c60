//! `synod contract adopt`: a token's owner authorises one wallet and instance to run the token's node. The owner sends
//! a transaction that also funds the node, or signs a message (`--print`) that the node submits itself.
//!
//! What the node reports about itself is shown but not verified here. `synod verify` does that.

use super::options::{address, text};
use super::send::Owner;
use super::{cold, node, signer, typed, waiting};
use crate::api::{tls_ca_option, tls_pin_option};
use crate::args::value;
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use synod_chain::governance::Decision;
use synod_chain::{Chain, in_ether};
use synod_command::output::plain;
use synod_command::owner::{report, wei};
use synod_command::say;
use synod_node::contract::gas;
use synod_node::identity::adoption::Asked;
use synod_wire::{Address, Token};

pub(super) fn command(token: Arg) -> Command {
    let node = value("node", "URL")
        .help("The waiting node, as HOST:PORT or a URL. It supplies its wallet and instance id");
    let wallet = value("wallet", "ADDRESS")
        .value_parser(address)
        .help("The node's wallet. With --node, the node must report the same one");
    let instance = value("instance", "HEX").value_parser(address).help(
        "The node's instance id, 40 hex digits. With --node, the node must report the same one",
    );
    let fund = value("fund", "ETHER")
        .default_value("0.01")
        .value_parser(wei)
        .conflicts_with("print")
        .help("Ether to send to the node's wallet for gas");
    Command::new("adopt")
        .about("Authorise a node to run under a token, and fund it (token owner)")
        .args([token, node, wallet, instance, fund])
        .args(cold::arguments())
        .args([tls_pin_option(), tls_ca_option()].map(|arg| arg.requires("node")))
        .after_help(signer::help(
            "synod contract adopt 1 --node localhost:8081 --keystore owner.json\n\
             synod contract adopt 1 --wallet ADDRESS --instance HEX --fund 0.05 --keystore owner.json\n\
             synod contract adopt 1 --node https://node1.example --print",
        ))
}

pub(super) async fn run(chain: &Chain, args: &ArgMatches) -> anyhow::Result<()> {
    let token = Token(*args.get_one::<u64>("token").context("TOKEN")?);
    let (wallet, instance_id) = whom(chain, args, token).await?;
    let state = chain.token(token, wallet, instance_id).await?;
    let owner = state.owner.with_context(|| {
        format!("token {token} does not exist. `synod contract members` lists the tokens")
    })?;
    let asked = Asked {
        token,
        owner,
        wallet,
        instance_id,
        number: state.adoption_number,
    };
    say!("token      {token}, owned by {owner}");
    say!("node       wallet {wallet}, instance {instance_id}");
    say!(
        "warning    This node will vote and trade for your token. Check its evidence with `synod verify` first."
    );
    if args.get_flag("print") {
        return by_signature(chain, args, &asked).await;
    }
    let gas_wei = *args.get_one::<u128>("fund").context("--fund")?;
    let sender = Owner::open(chain, args)?;
    if let Some(found) = sender.address() {
        ensure!(
            found == owner,
            "this key belongs to {found}, but token {token} is owned by {owner}. Use the owner's key, or --print for a \
             cold wallet"
        );
    }
    let adopt = Decision::Adopt {
        token,
        wallet,
        instance_id,
        gas_wei,
    };
    let what = format!(
        "adopt this node for token {token} and send it {} ether for gas",
        in_ether(gas_wei)
    );
    // Read before sending: afterwards, a lagging endpoint could show the old balance and prompt a second payment.
    let held_wei = chain.balance_wei(wallet).await?;
    let needed = gas::first_wei(chain).await?;
    if sender.take(&adopt, &what).await?.is_none() {
        return Ok(());
    }
    let found = held_wei.saturating_add(gas_wei);
    if found < needed {
        report(&format!(
            "Gas is low: the wallet holds {} ether, and {} is recommended for registration and elections. \
             Run: synod contract fund {wallet} --value {}",
            in_ether(found),
            in_ether(needed),
            in_ether(needed - found)
        ));
    } else {
        report("The node will register as soon as it sees the adoption.");
    }
    Ok(())
}

/// Named by hand, or by the node; if by both they have to say the same.
async fn whom(
    chain: &Chain,
    args: &ArgMatches,
    token: Token,
) -> anyhow::Result<(Address, Address)> {
    let reported = |name| args.get_one::<Address>(name).copied();
    let (wallet, instance) = (reported("wallet"), reported("instance"));
    let url = text(args, "node");
    if url.is_empty() {
        let both = wallet.zip(instance);
        return both.context(
            "no node given. Pass --node URL, or --wallet and --instance from its log or /status",
        );
    }
    let status = node::status(args, url).await?;
    let domain = chain.domain();
    ensure!(
        status.token_id == token.0
            && status.chain.contract == domain.contract.to_string()
            && status.chain.chain_id == domain.chain_id,
        "--node {url} is a different node: expected token {token} of contract {} on chain id {}, found token {} of {} \
         on chain id {}",
        domain.contract,
        domain.chain_id,
        status.token_id,
        plain(&status.chain.contract),
        status.chain.chain_id
    );
    let found = |name: &str, text: &str, reported: Option<Address>| {
        let found: Address = text.parse().with_context(|| {
            format!("the node at {url} has not reported its {name} yet; wait until it has finished starting")
        })?;
        let fits = reported.is_none_or(|reported| reported == found);
        ensure!(
            fits,
            "--{name} does not match the node at {url}, which reports {found}"
        );
        Ok(found)
    };
    Ok((
        found("wallet", &status.wallet_address, wallet)?,
        found("instance", &status.instance_id, instance)?,
    ))
}

async fn by_signature(chain: &Chain, args: &ArgMatches, asked: &Asked) -> anyhow::Result<()> {
    let (message, owner) = (typed::adoption(&chain.domain(), asked), asked.owner);
    let signature = cold::signature(args, &owner.to_string(), &message, "--node URL")?;
    let Some(signature) = signature else {
        return Ok(());
    };
    let signed = synod_node::identity::adoption::signed(chain, asked, &signature).await?;
    ensure!(
        signed,
        "this is not the signature of {} for the message above ({} bytes given). Sign exactly that message",
        asked.owner,
        signature.len()
    );
    let url = text(args, "node");
    ensure!(
        !url.is_empty(),
        "the signature is valid but was not delivered. Add --node URL to send it to the node"
    );
    let told = waiting(args, node::ANSWER, node::adopt(args, url, &signature)).await?;
    say!("response   {told}");
    let gas_wei = gas::first_wei(chain).await?;
    say!(
        "next       synod contract fund {} --value {}",
        asked.wallet,
        in_ether(gas_wei)
    );
    Ok(())
}
