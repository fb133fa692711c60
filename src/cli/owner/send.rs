//! Sends an owner's transaction: shows its effect and cost, asks for confirmation, and waits until it is mined.

use super::{signer, waiting};
use anyhow::ensure;
use clap::ArgMatches;
use serde_json::json;
use synod_chain::governance::Action;
use synod_chain::transaction::{Mined, Prepared};
use synod_chain::{Chain, Wallet, in_ether};
use synod_command::owner::{confirmed, report};
use synod_command::progress::above;
use synod_command::say;
use synod_wire::Address;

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
        action: impl Into<Action>,
        what: &str,
    ) -> anyhow::Result<Option<Mined>> {
        let (decision, domain) = (action.into(), self.chain.domain());
        say!(
            "contract   {} on chain id {}",
            domain.contract,
            domain.chain_id
        );
        let Some(wallet) = &self.wallet else {
            let (to, data) = decision.unsigned(self.chain);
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
        let prepared = Prepared::decision(self.chain, from, decision, nonce(self.args)).await?;
        let mined = submit(self.args, wallet, balance, prepared, what).await?;
        Ok(Some(mined))
    }
}

/// `--nonce`.
pub(super) fn nonce(args: &ArgMatches) -> Option<u64> {
    args.get_one::<u64>("nonce").copied()
}

/// Shows the cost, asks for confirmation, and sends. The hash is printed before the broadcast, so it survives Ctrl-C.
pub(super) async fn submit(
    args: &ArgMatches,
    wallet: &Wallet,
    balance_wei: u128,
    prepared: Prepared<'_>,
    what: &str,
) -> anyhow::Result<Mined> {
    show(what, wallet.address(), balance_wei, &prepared)?;
    confirmed("Send the transaction?", args.get_flag("yes"))?;
    let nonce = prepared.nonce();
    let on_signed = |tx| {
        above(|| {
            report(&format!(
                "signed     transaction {tx}\n\
                 nonce      {nonce} (if this command is interrupted, repeat it only with --nonce {nonce})"
            ));
        });
    };
    let sending = prepared.send(wallet, &on_signed);
    let mined = waiting(args, "waiting for the transaction to be mined", sending).await?;
    let (tx, block) = (mined.sent.tx, mined.sent.block);
    report(&format!("done       transaction {tx} in block {block}"));
    Ok(mined)
}

fn show(
    what: &str,
    from: Address,
    balance_wei: u128,
    prepared: &Prepared<'_>,
) -> anyhow::Result<()> {
    say!(
        "from       {from} (balance {} ether)",
        in_ether(balance_wei)
    );
    say!("action     {what}");
    let along = match prepared.value_wei() {
        0 => String::new(),
        wei => format!(", plus {} ether transferred", in_ether(wei)),
    };
    say!(
        "cost       at most {} ether for {} gas{along}",
        in_ether(prepared.most_wei()),
        prepared.gas()
    );
    if prepared.rollup_reserve_wei() > 0 {
        say!(
            "L1 fee     the cost includes {} ether, twice the current fee; the chain sets it at inclusion",
            in_ether(prepared.rollup_reserve_wei())
        );
    }
    if prepared.replaces() {
        say!(
            "warning    This replaces the account's pending transaction with nonce {}.",
            prepared.nonce()
        );
    }
    let needed = prepared.most_wei().saturating_add(prepared.value_wei());
    ensure!(
        balance_wei >= needed,
        "account {from} holds {} ether and needs {} ether. Fund it first",
        in_ether(balance_wei),
        in_ether(needed)
    );
    Ok(())
}
