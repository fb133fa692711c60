//! Sends an owner's transaction: shows its effect and cost, asks for confirmation, and waits until it is mined.

use super::{signer, waiting};
use anyhow::{anyhow, bail, ensure};
use clap::ArgMatches;
use serde_json::json;
use std::io::{IsTerminal, Write, stdin, stdout};
use synod_chain::governance::{Decision, decide, price, unsigned};
use synod_chain::{Chain, ChainError, Cost, Sent, Wallet, in_ether};
use synod_wire::Address;

/// Waits until a transaction is mined. If the outcome is unknown, the error warns against sending it twice.
pub(super) async fn mined<T>(
    args: &ArgMatches,
    sending: impl Future<Output = Result<T, ChainError>>,
) -> anyhow::Result<T> {
    let result = waiting(args, "waiting for the transaction to be mined", sending).await;
    result.map_err(|why| match why {
        ChainError::Unavailable { .. }
        | ChainError::Refused { .. }
        | ChainError::BadAnswer { .. }
        | ChainError::TooExpensive { .. } => anyhow!(
            "{why}.\nThe transaction may have been sent and may still be mined. Check the account's transactions \
             before you run this command again."
        ),
        other => other.into(),
    })
}

/// An owner at work.
pub(super) struct Owner<'a> {
    pub chain: &'a Chain,
    /// None: it is cold, and sends by itself what is printed here.
    wallet: Option<Wallet>,
    args: &'a ArgMatches,
}

impl<'a> Owner<'a> {
    pub(super) fn open(chain: &'a Chain, args: &'a ArgMatches) -> anyhow::Result<Self> {
        let wallet = match args.get_flag("unsigned") {
            true => None,
            false => Some(signer::open(args, chain.domain().chain_id)?),
        };
        Ok(Self {
            chain,
            wallet,
            args,
        })
    }

    pub(super) fn address(&self) -> Option<Address> {
        self.wallet.as_ref().map(Wallet::address)
    }

    /// Show, ask, send; or show what a cold wallet sends, and return nothing. What the contract would refuse ends here.
    pub(super) async fn take(
        &self,
        decision: &Decision,
        what: &str,
    ) -> anyhow::Result<Option<Sent>> {
        let domain = self.chain.domain();
        say!(
            "contract   {} on chain id {}",
            domain.contract,
            domain.chain_id
        );
        let Some(wallet) = &self.wallet else {
            let (to, data) = unsigned(self.chain, decision);
            say!("action     {what}");
            say!("Send this transaction from a wallet that is authorised for it:");
            let value = decision.value_wei().to_string();
            say!(
                "{}",
                json!({ "chainId": domain.chain_id, "to": to.to_string(), "value": value, "data": data })
            );
            return Ok(None);
        };
        let from = wallet.address();
        let balance = self.chain.balance_wei(from).await?;
        ensure!(
            balance >= decision.value_wei(),
            "account {from} holds {} ether and needs {} ether plus gas. Fund it first",
            in_ether(balance),
            in_ether(decision.value_wei())
        );
        let cost = price(self.chain, from, decision).await?;
        let yes = self.args.get_flag("yes");
        agree(what, from, balance, cost, decision.value_wei(), yes)?;
        let deciding = decide(self.chain, wallet, decision);
        let sent = mined(self.args, deciding).await?;
        say!("done       transaction {} in block {}", sent.tx, sent.block);
        Ok(Some(sent))
    }
}

pub(super) fn agree(
    what: &str,
    from: Address,
    balance_wei: u128,
    cost: Cost,
    value_wei: u128,
    yes: bool,
) -> anyhow::Result<()> {
    say!(
        "from       {from} (balance {} ether)",
        in_ether(balance_wei)
    );
    say!("action     {what}");
    let along = match value_wei {
        0 => String::new(),
        wei => format!(", plus {} ether transferred", in_ether(wei)),
    };
    say!(
        "cost       at most {} ether for {} gas{along}",
        in_ether(cost.most_wei()),
        cost.gas
    );
    let needed = cost.most_wei().saturating_add(value_wei);
    ensure!(
        balance_wei >= needed,
        "account {from} holds {} ether and needs {} ether. Fund it first",
        in_ether(balance_wei),
        in_ether(needed)
    );
    confirmed("Send the transaction?", yes)
}

/// Somebody at a terminal agrees, or has done so with `--yes`.
pub(super) fn confirmed(question: &str, yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    ensure!(
        stdin().is_terminal(),
        "nothing was sent, because there is no terminal to confirm on. Pass --yes to confirm"
    );
    write!(stdout(), "{question} [y/N] ")?;
    stdout().flush()?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    if !["y", "yes"].contains(&synod_input::word(&answer).as_str()) {
        bail!("cancelled; nothing was sent");
    }
    Ok(())
}
