//! Sends the plan's transactions, or writes them out for a cold wallet.
//!
//! The plan comes from one block, and its transactions take consecutive nonces from the owner's nonce at that block. If
//! any other transaction of the owner is mined meanwhile, such as one of an interrupted run, the rest of the plan is void.

use super::journal::{Folder, Journal};
use super::wait::{Paused, until};
use crate::owner::send::{confirmed, report};
use anyhow::{Result, anyhow, ensure};
use serde_json::json;
use std::time::Duration;
use synod_chain::governance::Action;
use synod_chain::operator::{DeployParams, Ground};
use synod_chain::pinned::{Pinned, created_address};
use synod_chain::transaction::{Prepared, SendError};
use synod_chain::{Chain, Wallet, in_ether};
use synod_wire::Address;

pub(super) const UNSIGNED: &str = "transactions.jsonl";
/// How long the endpoints may take to show a mined transaction.
const LAG_MAX: Duration = Duration::from_secs(60);
const VOID: &str = "another transaction of the owner was mined after the plan was made";

pub(super) enum Transaction<'a> {
    Contract(&'a DeployParams),
    Anchor(&'a Chain),
    Call(&'a Chain, Action),
}

pub(super) struct Payer<'a> {
    pub ground: &'a Ground,
    pub folder: &'a Folder,
    pub owner: Address,
    /// `None` for a cold wallet.
    pub wallet: Option<Wallet>,
    /// The owner's nonce after the transactions that this run has sent.
    pub nonce: u64,
    /// What is left of the cost that the owner approved.
    pub budget_wei: u128,
    pub never_asks: bool,
    /// The sender and the JSON of each transaction that was written out.
    pub unsigned: Vec<(Address, String)>,
}

impl<'a> Payer<'a> {
    /// A block that has every transaction of this run, and no later one of the owner.
    pub(super) async fn pinned(&self) -> Result<Pinned<'a>> {
        let (at, nonce) = until(LAG_MAX, async || {
            let at = Pinned::newest(self.ground).await?;
            let nonce = at.nonce(self.owner).await?;
            ensure!(
                nonce >= self.nonce,
                "the endpoints do not show the last transaction"
            );
            Ok((at, nonce))
        })
        .await?;
        ensure!(nonce == self.nonce, VOID);
        Ok(at)
    }

    /// Returns the address that a deployment gets.
    pub(super) async fn pay(
        &mut self,
        journal: &mut Journal,
        transaction: Transaction<'_>,
    ) -> Result<Address> {
        let (owner, nonce) = (self.owner, self.nonce);
        journal.first_nonce = Some(journal.first_nonce.map_or(nonce, |first| first.min(nonce)));
        let Some(wallet) = &self.wallet else {
            journal.save(self.folder)?;
            return self.write_out(owner, nonce, &transaction);
        };
        // Only a pending transaction of this command may be replaced.
        let replace = journal.signed_nonce.filter(|signed| *signed == nonce);
        let prepared = match transaction {
            Transaction::Contract(params) => {
                Prepared::deployment(self.ground, owner, params, replace).await
            }
            Transaction::Anchor(chain) => Prepared::anchor_deployment(chain, owner, replace).await,
            Transaction::Call(chain, action) => {
                Prepared::decision(chain, owner, action, replace).await
            }
        };
        let prepared = prepared.map_err(explain)?;
        ensure!(prepared.nonce() == nonce, VOID);
        let cost_wei = prepared.most_wei().saturating_add(prepared.value_wei());
        if cost_wei > self.budget_wei {
            report(&format!(
                "This transaction costs up to {} ether, which exceeds the plan.",
                in_ether(cost_wei)
            ));
            ensure!(
                !self.never_asks,
                "--yes covers only the plan's cost. Repeat the command for a new plan, or confirm without --yes"
            );
            confirmed("Send it?", false)?;
        }
        self.budget_wei = self.budget_wei.saturating_sub(cost_wei);
        journal.signed_nonce = Some(nonce);
        journal.save(self.folder)?;
        let on_signed = |tx| report(&format!("        transaction {tx}"));
        prepared.send(wallet, &on_signed).await.map_err(explain)?;
        self.nonce += 1;
        self.pinned().await?;
        Ok(created_address(owner, nonce))
    }

    /// `mined` is the sender's nonce at the block that showed the need for the transaction.
    pub(super) fn write_out(
        &mut self,
        from: Address,
        mined: u64,
        transaction: &Transaction<'_>,
    ) -> Result<Address> {
        let nonce = mined
            + self
                .unsigned
                .iter()
                .filter(|(sender, _)| *sender == from)
                .count() as u64;
        let (to, value_wei, data) = match transaction {
            Transaction::Contract(params) => (None, 0, params.unsigned()),
            Transaction::Anchor(chain) => {
                (None, 0, synod_chain::anchor::unsigned_deployment(chain))
            }
            Transaction::Call(chain, action) => {
                let (to, data) = action.unsigned(chain);
                (Some(to.to_string()), action.value_wei(), data)
            }
        };
        let line = json!({
            "chainId": self.ground.chain_id, "from": from.to_string(), "nonce": nonce,
            "to": to, "value": value_wei.to_string(), "data": data,
        });
        self.unsigned.push((from, format!("{line}\n")));
        self.folder.write(
            UNSIGNED,
            &String::from_iter(self.unsigned.iter().map(|(_, line)| line.as_str())),
        )?;
        report(&format!("        for {from} to sign, with nonce {nonce}"));
        Ok(created_address(from, nonce))
    }

    pub(super) fn pause_for_signatures(&self) -> Result<(), Paused> {
        match self.unsigned.is_empty() {
            true => Ok(()),
            false => Err(Paused(format!(
                "Send the transactions in {} in order, each with its nonce. Then repeat this command.",
                self.folder.path.join(UNSIGNED).display()
            ))),
        }
    }
}

/// The other commands' advice, to pass `--nonce`, does not apply here.
fn explain(why: SendError) -> anyhow::Error {
    match why {
        SendError::Pending { account, nonce, .. } => {
            anyhow!(
                "account {account} has a pending transaction with nonce {nonce}. Wait until it is mined"
            )
        }
        SendError::NonceUsed { .. } | SendError::AccountChanged { .. } => anyhow!(VOID),
        SendError::Unconfirmed { tx, cause, .. } => {
            anyhow!("transaction {tx} is not confirmed: {cause}")
        }
        other => other.into(),
    }
}
