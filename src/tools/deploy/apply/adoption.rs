//! Verifies a node's wallet, and lets it register its token.

use super::Run;
use crate::nodes;
use crate::payer::{Account, Transaction};
use crate::wait::until;
use anyhow::{Result, ensure};
use synod_chain::governance::{Action, Decision};
use synod_wire::{Address, Token};

impl Run<'_> {
    pub(super) async fn adopt(&mut self, node: u64) -> Result<()> {
        let (status, wallet, instance_id) = until(self.timeout, async || {
            let url = self.verify(node, &[]).await?;
            let status = nodes::status(self.cluster.folder, Some(&url)).await?;
            let (wallet, instance): (Address, Address) =
                (status.wallet_address.parse()?, status.instance_id.parse()?);
            // Ether goes only to a wallet that a quote names.
            self.verify(
                node,
                &[
                    format!("--wallet={wallet}"),
                    format!("--instance={instance}"),
                ],
            )
            .await?;
            Ok((status, wallet, instance))
        })
        .await?;
        let (chain, at, token) = (
            self.cluster.chain()?,
            self.payer.pinned().await?,
            Token(node),
        );
        let identity = (wallet.to_string(), instance_id.to_string());
        self.cluster.cvm(node).identities.insert(identity);
        let member = self.token(node).await?;
        let is_registered = member.active && member.wallet == wallet;
        // The plan cannot know this of a node that was stopped.
        let has_left = self.cluster.has_left(&at, node, &status).await?;
        ensure!(
            !has_left || self.readopted.contains(&node),
            "node {node} has left. If you still trust its CVM, pass --readopt {node}"
        );
        let contract = chain.domain().contract;
        if has_left
            || !is_registered && !at.is_adopted(contract, token, wallet, instance_id).await?
        {
            let gas_wei = self
                .cluster
                .spec
                .fund_wei
                .saturating_sub(at.balance_wei(wallet).await?);
            let adopt = Action::Decision(Decision::Adopt {
                token,
                wallet,
                instance_id,
                gas_wei,
            });
            let adopt = Transaction::Call(&chain, adopt);
            if member.owner != self.cluster.owner || self.payer.owner_wallet().is_none() {
                let from = Account::read(&at, member.owner).await?;
                return self.payer.write_out(from, &adopt).map(drop);
            }
            self.pay(adopt).await?;
        }
        self.record_adoption(node);
        Ok(())
    }

    fn record_adoption(&mut self, node: u64) {
        let name = self.cluster.cvm(node).name.clone();
        for cvm in self
            .cluster
            .journal
            .cvms
            .iter_mut()
            .filter(|it| it.node == node)
        {
            cvm.is_adopted = cvm.name == name;
            // A node that has lost its token exits, so it would need a restart.
            cvm.runs.take_if(|_| !cvm.is_adopted);
        }
    }
}
