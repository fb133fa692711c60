//! Checks what a registration needs from the operator: adoption by the token's owner, and gas. If either is missing,
//! the status gives the command that provides it.

use super::{Context, Identity, RETRY_MIN, error::BootError};
use crate::config::{Config, DEVELOPMENT_CHAIN, advertised};
use crate::contract::gas::{ELECTIONS_LOW, first_wei, spent_budget};
use crate::identity::adoption::{Adoption, Asked};
use crate::observe::status::{Missing, Phase};
use std::time::Duration;
use synod_chain::{Chain, ChainError, in_ether};
use synod_replica::Backoff;
use synod_wire::Address;

/// The longest pause between two looks for new funds. Each takes three requests.
const FUNDS_PAUSE_MAX: Duration = Duration::from_secs(15);

pub(super) enum Ready {
    Yes {
        /// Empty if the owner adopted by a transaction.
        owner_signature: Vec<u8>,
    },
    No(Phase, Missing),
}

pub(super) async fn check(
    Context { config, status }: Context<'_>,
    identity: &Identity,
    chain: &Chain,
    adoption: &Adoption,
) -> Result<Ready, BootError> {
    let wallet = identity.wallet.address();
    let instance = identity.instance_id;
    let state = chain.token(config.token, wallet, instance).await?;
    let Some(owner) = state.owner else {
        return Err(BootError::NoToken {
            token: config.token.0,
            contract: config.contract,
        });
    };
    let asked = Asked {
        token: config.token,
        owner,
        wallet,
        instance_id: instance,
        number: state.adoption_number,
    };
    status.update(|status| status.asked = Some(asked));
    if adoption.absence.lasts(chain, &asked).await? {
        return Ok(Ready::No(Phase::Fenced, departed(config, &asked)));
    }
    let mut owner_signature = Vec::new();
    if !state.adopted && owner != wallet {
        let Some(signature) = adoption.signature(chain, &asked).await? else {
            let missing = unadopted(config, &asked);
            return Ok(Ready::No(Phase::WaitingForAdoption, missing));
        };
        owner_signature = signature;
    }
    identity.wallet.follow_adoption(&state);
    // Only the transaction's own quote shows whether a small balance is too small.
    if state.balance_wei == 0 {
        let advised_wei = first_wei(chain).await?;
        if advised_wei > 0 {
            return Ok(Ready::No(
                Phase::WaitingForGas,
                unfunded(config, wallet, 0, advised_wei),
            ));
        }
    }
    status.update(|status| status.asked = None);
    Ok(Ready::Yes { owner_signature })
}

fn unfunded(config: &Config, wallet: Address, balance_wei: u128, advised_wei: u128) -> Missing {
    Missing {
        what: Missing::GAS,
        expected: format!("enough ether in wallet {wallet} for one registration"),
        found: format!("{} ether", in_ether(balance_wei)),
        remedy: format!(
            "Fund the wallet. This also covers {ELECTIONS_LOW} elections: synod contract fund {wallet} --value {} {}",
            in_ether(advised_wei),
            place(config)
        ),
    }
}

/// What the owner must provide, if the registration failed for lack of gas.
pub(super) async fn shortage(
    config: &Config,
    identity: &Identity,
    chain: &Chain,
    why: &ChainError,
) -> Option<Missing> {
    match *why {
        ChainError::NoGas { wallet, .. } => {
            let balance_wei = chain.balance_wei(wallet).await.ok()?;
            Some(unfunded(
                config,
                wallet,
                balance_wei,
                first_wei(chain).await.ok()?,
            ))
        }
        ChainError::OverBudget {
            wallet,
            needed,
            left,
            ..
        } => {
            let mut missing =
                spent_budget(config.token, (wallet, identity.instance_id), needed, left);
            missing.remedy = format!("{} {}", missing.remedy, place(config));
            Some(missing)
        }
        _ => None,
    }
}

/// Returns when the balance or the budget that caused `why` has risen. After any other error it never returns.
pub(crate) async fn until_funded(
    config: &Config,
    identity: &Identity,
    chain: &Chain,
    why: &BootError,
) {
    let needed_wei = match why {
        BootError::Chain(ChainError::NoGas { .. }) => None,
        BootError::Chain(ChainError::OverBudget { needed, .. }) => Some(*needed),
        _ => return std::future::pending().await,
    };
    let (wallet, backoff) = (&identity.wallet, Backoff::new(RETRY_MIN, FUNDS_PAUSE_MAX));
    let mut first_balance_wei = None;
    loop {
        if let Ok(state) = chain
            .token(config.token, wallet.address(), identity.instance_id)
            .await
        {
            wallet.follow_adoption(&state);
            let is_funded = match needed_wei {
                Some(_) => wallet.left_today() >= needed_wei,
                None => state.balance_wei > *first_balance_wei.get_or_insert(state.balance_wei),
            };
            if is_funded {
                return;
            }
        }
        backoff.pause().await;
    }
}

/// `synod deploy` recognises such a node by `what` and `found`.
fn departed(config: &Config, asked: &Asked) -> Missing {
    let (token, wallet, instance_id) = (asked.token, asked.wallet, asked.instance_id);
    Missing {
        what: "a new adoption",
        expected: "an adoption made after this node left or was replaced".to_owned(),
        found: format!("adoption number {}", asked.number),
        remedy: format!(
            "To bring the node back, its owner runs synod deploy --readopt {token}, or: synod contract adopt {token} \
             --wallet {wallet} --instance {instance_id} {}",
            place(config)
        ),
    }
}

fn unadopted(config: &Config, asked: &Asked) -> Missing {
    let (token, owner) = (asked.token, asked.owner);
    let (wallet, instance_id) = (asked.wallet, asked.instance_id);
    let node = advertised::own(config, Some(instance_id));
    // A node that has lost its disk has a new wallet.
    let restore = match asked.number {
        0 => "",
        _ => {
            "If every node has lost its disk, use synod deploy --restore (docs/cluster/recover.md). "
        }
    };
    Missing {
        what: "adoption by the token's owner",
        expected: format!("an adoption of wallet {wallet} of instance {instance_id}"),
        found: "none for this wallet and instance".to_owned(),
        remedy: format!(
            "{restore}As the owner {owner}, run: synod contract adopt {token} --wallet {wallet} --instance {instance_id} \
             {}; for a cold wallet add --print --node {}",
            place(config),
            node.as_deref().unwrap_or("URL")
        ),
    }
}

/// The flags that point an owner's command at the contract. The URL of a production endpoint may hold an API key, so
/// it is left out.
pub fn place(config: &Config) -> String {
    let contract = config.contract;
    match config.chain_id {
        DEVELOPMENT_CHAIN => format!("--contract {contract} --rpc {}", config.rpc_shown()),
        other => format!("--contract {contract} --chain-id {other} --rpc URL"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RawOptions;

    #[test]
    fn the_adoption_command_names_the_address_at_the_gateway() {
        let raw = [
            ("token", "1"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
            ("chain-id", "8453"),
            ("http-host", "0.0.0.0"),
            ("gateway", "gw.example"),
        ];
        let raw = raw.map(|(name, text)| (name, text.to_owned()));
        let config = Config::resolve(&RawOptions(raw.into()), &|_| None).unwrap();
        let asked = Asked {
            token: config.token,
            owner: Address([1; 20]),
            wallet: Address([2; 20]),
            instance_id: Address([0xab; 20]),
            number: 0,
        };
        let command = unadopted(&config, &asked).remedy;
        let node = format!("--node https://{}-8081.gw.example", "ab".repeat(20));
        assert!(command.ends_with(&node), "{command}");
    }

    #[test]
    fn adoption_command_names_the_chain_and_hides_the_endpoints_secret() {
        let raw = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
            ("chain-id", "8453"),
            ("rpc", "http://127.0.0.1:8545/secret"),
        ];
        let raw = raw.map(|(name, text)| (name, text.to_owned()));
        let config = Config::resolve(&RawOptions(raw.into()), &|_| None).unwrap();
        let place = place(&config);
        assert!(place.contains("--chain-id 8453 --rpc "), "{place}");
        assert!(!place.contains("secret"), "{place}");
    }
}
