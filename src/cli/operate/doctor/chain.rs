//! Checks the RPC endpoint, the clock, the contract, the app and the wallet's balance. It sends no transaction.

use super::Running;
use super::limits::{self, LIMITS};
use crate::operate::findings::Finding;
use synod_chain::{Chain, ChainError, in_ether};
use synod_node::Config;
use synod_node::clock::unix_seconds;
use synod_node::contract::gas::first_wei;
use synod_node::identity::boot::{chain_settings, clock_off, place};
use synod_wire::{Address, BlockRef, ChainView};

const ENDPOINT: &str = "RPC endpoint";
const CLOCK: &str = "clock";
const CONTRACT: &str = "contract";
const APP: &str = "app";
const GAS: &str = "gas";

const UNREAD: &str = "skipped: the contract could not be read";
const RETRY: &str = "Run `synod doctor` again, or set --rpc to another endpoint.";
const SET_THE_CLOCK: &str = "Correct this machine's clock (in a CVM, set secure_time in app-compose.json). If the \
                             endpoint has stalled, set --rpc to another one.";

pub(super) async fn look(
    config: &Config,
    running: Option<&Running>,
    app: Option<Address>,
) -> (Vec<Finding>, Option<ChainView>) {
    let skipped = || vec![Finding::unseen(LIMITS, UNREAD)];
    let chain = match Chain::connect(&chain_settings(config)).await {
        Ok(chain) => chain,
        Err(why) => return ([unread(&why), skipped()].concat(), None),
    };
    let view = match chain.view().await {
        Ok(view) => view,
        // The clock is at fault, or every endpoint has stalled.
        Err(why @ (ChainError::Stale { .. } | ChainError::Ahead { .. })) => {
            return ([unread(&why), skipped()].concat(), None);
        }
        Err(why) => return ([unread(&why), limits::look(config).await].concat(), None),
    };
    let mut found = vec![
        Finding::good(ENDPOINT, config.rpc_shown()),
        clock(config, &view.block),
        token(config, &chain).await,
        allowed(config, &chain, app).await,
        gas(config, &chain, &view, running).await,
    ];
    found.extend(limits::look(config).await);
    (found, Some(view))
}

/// Which of the five it is, and that the others could not be seen.
fn unread(why: &ChainError) -> Vec<Finding> {
    let (name, remedy) = match why {
        ChainError::NoCode { .. } | ChainError::NotOurContract { .. } => {
            let remedy = "Correct --contract or SYNOD_CONTRACT, or run `synod contract deploy`.";
            (CONTRACT, remedy)
        }
        ChainError::Stale { .. } | ChainError::Ahead { .. } => (CLOCK, SET_THE_CLOCK),
        ChainError::WrongChain { .. } => (
            ENDPOINT,
            "Set --rpc to an endpoint of the right chain, or correct --chain-id.",
        ),
        _ => (ENDPOINT, "Start the endpoint, or set --rpc to another one."),
    };
    let one = |other: &'static str| match (other == name, other == ENDPOINT) {
        (true, _) => Finding::bad(name, why, remedy),
        (false, true) => Finding::good(ENDPOINT, "reachable"),
        (false, false) => Finding::unseen(other, UNREAD),
    };
    [ENDPOINT, CLOCK, CONTRACT, APP, GAS].map(one).into()
}

fn clock(config: &Config, block: &BlockRef) -> Finding {
    match clock_off(block.time, unix_seconds(), config.chain_id) {
        None => Finding::good(
            CLOCK,
            format!("consistent with the timestamp of block {}", block.number),
        ),
        Some(found) => {
            let detail = format!("compared with the latest block, this machine's clock is {found}");
            Finding::bad(CLOCK, detail, SET_THE_CLOCK)
        }
    }
}

async fn token(config: &Config, chain: &Chain) -> Finding {
    let (token, contract) = (config.token, config.contract);
    // who adopted what is asked for by the node itself, which knows both
    let state = chain.token(token, Address::ZERO, Address::ZERO).await;
    match state.map(|state| state.owner) {
        Ok(Some(owner)) => Finding::good(
            CONTRACT,
            format!("{contract}: token {token} belongs to {owner}"),
        ),
        Ok(None) => {
            let detail = format!("token {token} does not exist in contract {contract}");
            let mint = format!("synod contract mint ADDRESS NAME {}", place(config));
            let remedy = format!("Correct the token id, or mint the token: {mint}");
            Finding::bad(CONTRACT, detail, remedy)
        }
        Err(why) => Finding::bad(CONTRACT, why, RETRY),
    }
}

async fn allowed(config: &Config, chain: &Chain, app: Option<Address>) -> Finding {
    let Some(app) = app else {
        return Finding::unseen(APP, "skipped: the guest agent did not report an app id");
    };
    match chain.allowed(app).await {
        Ok(true) => Finding::good(APP, format!("{app} may register")),
        Ok(false) => {
            let detail = format!("contract {} does not allow app {app}", config.contract);
            let allow = format!("synod contract allow-app {app} {}", place(config));
            let remedy = format!("Ask the contract owner to run: {allow}");
            Finding::bad(APP, detail, remedy)
        }
        Err(why) => Finding::bad(APP, why, RETRY),
    }
}

/// The wallet that the node names, or the one that it registered with; before the first start there is none.
async fn gas(
    config: &Config,
    chain: &Chain,
    view: &ChainView,
    running: Option<&Running>,
) -> Finding {
    let member = view.member(config.token);
    let named =
        running.and_then(|running| running.full.status.wallet_address.parse::<Address>().ok());
    let Some(wallet) = named.or(member.map(|member| member.wallet)) else {
        let why = "skipped: the node creates its wallet when it first starts";
        return Finding::unseen(GAS, why);
    };
    let priced = async {
        let held = chain.balance_wei(wallet).await?;
        let first = first_wei(chain).await?;
        let need = match member {
            Some(_) => first.saturating_sub(chain.prices(1).await?.registration_wei),
            None => first,
        };
        Ok::<_, ChainError>((held, need))
    };
    match priced.await {
        Ok((held, need)) if held < need => {
            let (held, need) = (in_ether(held), in_ether(need));
            let detail = format!("wallet {wallet} holds {held} ether, and {need} is recommended");
            let fund = format!(
                "synod contract fund {wallet} --value {need} {}",
                place(config)
            );
            Finding::bad(GAS, detail, format!("Fund the wallet: {fund}"))
        }
        Ok((held, _)) => Finding::good(GAS, format!("{} ether in {wallet}", in_ether(held))),
        Err(why) => Finding::bad(GAS, why, RETRY),
    }
}
