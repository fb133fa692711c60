//! Checks what a registration needs from the operator: adoption by the token's owner, and gas. If either is missing,
//! the status gives the command that provides it.

use super::{Context, Identity, error::BootError};
use crate::config::{Config, DEVELOPMENT_CHAIN, advertised};
use crate::contract::gas::{ELECTIONS_LOW, first_wei};
use crate::identity::adoption::{Adoption, Asked};
use crate::observe::status::{Missing, Phase};
use synod_chain::{Chain, in_ether};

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
    let mut owner_signature = Vec::new();
    if !state.adopted && owner != wallet {
        let Some(signature) = adoption.signature(chain, &asked).await? else {
            let missing = unadopted(config, &asked);
            return Ok(Ready::No(Phase::WaitingForAdoption, missing));
        };
        owner_signature = signature;
    }
    let need = first_wei(chain).await?;
    if state.balance_wei < need {
        let need = in_ether(need);
        let missing = Missing {
            what: "gas",
            expected: format!(
                "{need} ether in wallet {wallet}, for one registration and {ELECTIONS_LOW} elections"
            ),
            found: format!("{} ether", in_ether(state.balance_wei)),
            remedy: format!(
                "Fund the wallet, for example: synod contract fund {wallet} --value {need} {}",
                place(config)
            ),
        };
        return Ok(Ready::No(Phase::WaitingForGas, missing));
    }
    status.update(|status| status.asked = None);
    Ok(Ready::Yes { owner_signature })
}

fn unadopted(config: &Config, asked: &Asked) -> Missing {
    let (token, owner) = (asked.token, asked.owner);
    let (wallet, instance_id) = (asked.wallet, asked.instance_id);
    let node = advertised::own(config, Some(instance_id));
    Missing {
        what: "adoption by the token's owner",
        expected: format!("an adoption of wallet {wallet} of instance {instance_id}"),
        found: "none for this wallet and instance".to_owned(),
        remedy: format!(
            "As the owner {owner}, run: synod contract adopt {token} --wallet {wallet} --instance {instance_id} \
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
    use crate::config::Said;
    use synod_wire::Address;

    #[test]
    fn the_adoption_command_names_the_address_at_the_gateway() {
        let said = [
            ("token", "1"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
            ("chain-id", "8453"),
            ("http-host", "0.0.0.0"),
            ("gateway", "gw.example"),
        ];
        let said = said.map(|(name, text)| (name, text.to_owned()));
        let config = Config::resolve(&Said(said.into()), &|_| None).unwrap();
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
    fn on_a_real_chain_the_command_names_it_and_no_secret_of_our_endpoint() {
        let said = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
            ("chain-id", "8453"),
            ("rpc", "http://127.0.0.1:8545/secret"),
        ];
        let said = said.map(|(name, text)| (name, text.to_owned()));
        let config = Config::resolve(&Said(said.into()), &|_| None).unwrap();
        let place = place(&config);
        assert!(place.contains("--chain-id 8453 --rpc "), "{place}");
        assert!(!place.contains("secret"), "{place}");
    }
}
