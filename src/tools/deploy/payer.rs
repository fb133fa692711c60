//! Sends the plan's transactions, or writes them out for a cold wallet or a Safe.
//!
//! The plan comes from one block, and its transactions take consecutive nonces from the owner's nonce at that block. If
//! any other transaction of the owner is mined meanwhile, such as one of an interrupted run, the rest of the plan is void.

mod unsigned;

pub(super) use unsigned::{Account, Unsigned};

use super::file::Spec;
use super::journal::{Folder, Journal};
use super::wait::until;
use anyhow::{Result, anyhow, ensure};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use synod_chain::governance::Action;
use synod_chain::operator::{DeployParams, Ground};
use synod_chain::pinned::{Pinned, created_address};
use synod_chain::transaction::{Prepared, SendError};
use synod_chain::{Chain, ChainError, ChainSettings, Pace, Roots, Wallet, in_ether};
use synod_command::owner::{confirmed, report};
use synod_wire::Address;
use unsigned::Call;

/// How long the endpoints may take to show a mined transaction.
const LAG_MAX: Duration = Duration::from_secs(60);
/// Five blocks of Ethereum.
const PENDING_MAX: Duration = Duration::from_secs(60);
const VOID: &str = "another transaction of the owner was mined after the plan was made";

pub(super) enum Transaction<'a> {
    Contract(&'a DeployParams),
    Anchor(&'a Chain),
    Call(&'a Chain, Action),
}

/// The key that this run signs with. It is the owner's, unless it deploys the contracts for a Safe.
pub(super) struct Signer {
    pub wallet: Arc<Wallet>,
    /// After the transactions that this run has sent.
    pub nonce: u64,
}

pub(super) struct Payer<'a> {
    pub ground: &'a Ground,
    /// As of the plan's block.
    pub owner: Account,
    pub signer: Option<Signer>,
    /// What is left of the cost that the owner approved.
    pub budget_wei: u128,
    pub never_asks: bool,
    pub unsigned: Unsigned<'a>,
}

impl<'a> Payer<'a> {
    /// `None` for a cold wallet or a Safe.
    pub(super) fn owner_wallet(&self) -> Option<&Wallet> {
        self.signer
            .as_ref()
            .filter(|_| !self.owner.is_safe)
            .map(|it| &*it.wallet)
    }

    /// A block that has every transaction of this run, and no later one of the owner.
    pub(super) async fn pinned(&self) -> Result<Pinned<'a>> {
        let mut nonces = BTreeMap::from([(self.owner.address, self.owner.nonce)]);
        nonces.extend(self.signer.iter().map(|it| (it.wallet.address(), it.nonce)));
        let (at, is_void) = until(LAG_MAX, async || {
            let (at, mut is_void) = (Pinned::newest(self.ground).await?, false);
            for (&address, &expected) in &nonces {
                let found = Account::read(&at, address).await?.nonce;
                ensure!(
                    found >= expected,
                    "the endpoints do not show the last transaction"
                );
                is_void |= found > expected;
            }
            Ok((at, is_void))
        })
        .await?;
        ensure!(!is_void, VOID);
        Ok(at)
    }

    /// Returns the address that a deployment gets.
    pub(super) async fn pay(
        &mut self,
        folder: &Folder,
        journal: &mut Journal,
        transaction: Transaction<'_>,
    ) -> Result<Address> {
        if self.owner.is_safe && matches!(transaction, Transaction::Call(..)) {
            journal.save(folder)?;
            return self.write_out(self.owner, &transaction);
        }
        let nonce = self.signer.as_ref().map_or(self.owner.nonce, |it| it.nonce);
        journal.first_nonce = Some(journal.first_nonce.map_or(nonce, |first| first.min(nonce)));
        let Some(Signer {
            wallet,
            nonce: next,
        }) = &mut self.signer
        else {
            journal.save(folder)?;
            return self.write_out(self.owner, &transaction);
        };
        let from = wallet.address();
        if self.owner.is_safe {
            journal.deployer = Some(from.to_string());
        }
        // Only a pending transaction of this command may be replaced.
        let replace = journal.signed_nonce.filter(|signed| *signed == nonce);
        let prepared = match transaction {
            Transaction::Contract(params) => {
                Prepared::deployment(self.ground, from, params, replace).await
            }
            Transaction::Anchor(chain) => Prepared::anchor_deployment(chain, from, replace).await,
            Transaction::Call(chain, action) => {
                Prepared::decision(chain, from, action, replace).await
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
        journal.save(folder)?;
        let on_signed = |tx| report(&format!("        transaction {tx}"));
        prepared.send(wallet, &on_signed).await.map_err(explain)?;
        *next += 1;
        self.pinned().await?;
        Ok(created_address(from, nonce))
    }

    /// `from` must be read at the block that showed the need for the transaction.
    pub(super) fn write_out(
        &mut self,
        from: Account,
        transaction: &Transaction<'_>,
    ) -> Result<Address> {
        let (to, value_wei, data) = match transaction {
            Transaction::Contract(params) => (None, 0, params.unsigned()),
            Transaction::Anchor(chain) => {
                (None, 0, synod_chain::anchor::unsigned_deployment(chain))
            }
            Transaction::Call(chain, action) => {
                let (to, data) = action.unsigned(chain);
                (Some(to), action.value_wei(), data)
            }
        };
        let nonce = self.unsigned.add(
            from,
            Call {
                to,
                value_wei,
                data,
            },
        )?;
        report(&format!(
            "        for {} to sign, with nonce {nonce}",
            from.address
        ));
        Ok(created_address(from.address, nonce))
    }
}

pub(super) async fn connect(
    spec: &Spec,
    roots: &Roots,
    contract: Address,
) -> Result<Chain, ChainError> {
    Chain::connect(&ChainSettings {
        rpc: super::release::rpc(spec),
        agree: None,
        roots: roots.clone(),
        contract,
        chain_id: spec.chain_id,
        timeout: Duration::from_secs(10),
        pace: Pace::default(),
    })
    .await
}

/// Gives the last transaction of an interrupted run time to be mined. If it is stuck, the plan replaces it.
pub(super) async fn await_interrupted(
    ground: &Ground,
    journal: &Journal,
    owner: Address,
) -> Result<()> {
    let Some(signed) = journal.signed_nonce else {
        return Ok(());
    };
    let account = journal.deployer_or(owner)?;
    let is_mined = async || {
        let pending = ground.pending_nonce(account).await?;
        ensure!(
            pending != Some(signed),
            "the last run's transaction with nonce {signed} is not mined yet"
        );
        Ok(())
    };
    if let Err(why) = is_mined().await {
        synod_command::output::warn(&format!("waiting: {why:#}"));
        until(PENDING_MAX, is_mined).await.ok();
    }
    Ok(())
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
