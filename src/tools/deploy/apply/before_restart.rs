//! What the chain must show before a node restarts.

use super::Run;
use crate::wait::{Paused, until};
use crate::{clients, following, kms};
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use synod_chain::pinned::{Entry, Pinned};
use synod_chain::{in_ether, operator};
use synod_command::owner::confirmed;

/// A node sees a new KMS root within 30 s, and then sends one transaction. The cluster is down meanwhile.
const REFUND_TIMEOUT: Duration = Duration::from_secs(120);
/// A refund leaves a margin for its own fee, which is worth less than this much gas.
const DUST_GAS: u128 = 100_000;

impl Run<'_> {
    pub(super) async fn await_delay(&self) -> Result<()> {
        clients::write_policy(&self.cluster, &self.outdated)?;
        let (at, contract) = (self.payer.pinned().await?, self.cluster.release()?.contract);
        let mut end = 0;
        for entry in self.cluster.entries() {
            end = end.max(
                at.allowed_from(contract, entry)
                    .await?
                    .context("the contract's lists have changed")?,
            );
        }
        if let Some(delay_s) = self.raised_delay_s {
            for &entry in &self.outdated {
                let from = at.allowed_from(contract, entry).await?;
                end = end.max(from.map_or(0, |from| from + u64::from(delay_s)));
            }
        }
        // A client's delay may be longer than the contract's.
        let is_new_code =
            |it: &Entry| !matches!(it, Entry::Device(_)) && !self.cluster.journal.has_used(*it);
        let code = self.cluster.entries().into_iter().filter(is_new_code);
        end = end.max(following::accepted_from(&self.cluster, code).await?);
        let dir = self.cluster.folder.path.display();
        let advice = format!(
            "Publish {dir}/app-compose.json, give {dir}/policy.toml to the clients that use it, and repeat this \
             command then."
        );
        self.await_time(end, "the upgrade delay ends", &advice)
            .await
    }

    pub(super) async fn await_clients(&self) -> Result<()> {
        let entries = self.cluster.entries().into_iter();
        let devices = entries.filter(|it| matches!(it, Entry::Device(_)));
        let end = following::accepted_from(&self.cluster, devices).await?;
        let advice = "Keep the present hosts running, and repeat this command then.";
        self.await_time(end, "following clients accept the new processors", advice)
            .await
    }

    /// Waits for a block time, or pauses if that is further off than the timeout.
    async fn await_time(&self, end: u64, event: &str, advice: &str) -> Result<()> {
        let now = async || anyhow::Ok(Pinned::newest(self.payer.ground).await?.block().time);
        let left = Duration::from_secs(end.saturating_sub(now().await?));
        let time = synod_attest::date::utc(end);
        ensure!(
            left <= self.timeout,
            Paused(format!("At {time}, {event}. {advice}"))
        );
        until(left + self.timeout, async || {
            ensure!(now().await? >= end, "{event} at {time}");
            Ok(())
        })
        .await
    }

    pub(super) async fn await_kms_for_all(&mut self) -> Result<()> {
        for &node in self.cluster.spec.nodes.keys() {
            self.await_kms(node).await?;
        }
        Ok(())
    }

    pub(super) async fn await_kms(&mut self, node: u64) -> Result<()> {
        let (spec, release, ground) = (
            self.cluster.spec,
            self.cluster.release()?,
            self.payer.ground,
        );
        if spec.kms_contract.is_none() {
            return Ok(());
        }
        let device = spec.nodes[&node].device;
        let boot = kms::boot(
            release.contract,
            release.hash,
            spec.os_image_hash,
            device,
            self.tcb,
        );
        let (kms, admitted_at) = (&self.cluster.kms, &mut self.admitted_at);
        let name = format!("node {node}");
        let mut admits =
            async || kms::admits_finally(spec, kms, ground, &boot, admitted_at, &name).await;
        if let Err(why) = admits().await {
            synod_command::output::warn(&format!("waiting: {why:#}"));
            until(self.timeout, admits).await?;
        }
        Ok(())
    }

    /// A reboot destroys the old wallet's key. Only its balance proves a refund.
    pub(super) async fn await_refunds(&self) -> Result<()> {
        let (cluster, release) = (&self.cluster, self.cluster.release()?);
        let has_rebooted = |node| {
            let wanted = Some(release.fingerprint(cluster.spec, node, &cluster.api_token));
            cluster
                .journal
                .cvms
                .iter()
                .any(|it| it.is_adopted && it.runs == wanted)
        };
        let mut ended = operator::tokens(&cluster.chain()?).await?;
        ended.retain(|it| !it.active && it.incarnation.0 > 0);
        ended
            .retain(|it| cluster.spec.nodes.contains_key(&it.token.0) && !has_rebooted(it.token.0));
        let refunds = until(REFUND_TIMEOUT, async || {
            let at = Pinned::newest(self.payer.ground).await?;
            let dust_wei = at.fee_wei().await?.saturating_mul(DUST_GAS);
            let mut left = Vec::new();
            for it in &ended {
                let wei = at.balance_wei(it.wallet).await?;
                if wei > dust_wei.max(cluster.spec.fund_wei / 100) {
                    left.push(format!(
                        "node {} still holds {} ether",
                        it.token.0,
                        in_ether(wei)
                    ));
                }
            }
            ensure!(left.is_empty(), "{}", left.join(", "));
            Ok(())
        });
        if let Err(why) = refunds.await {
            synod_command::output::warn(&format!("warning: the restart loses gas: {why:#}"));
            confirmed(
                "The cluster is down. Restart the nodes anyway?",
                self.payer.never_asks,
            )?;
        }
        Ok(())
    }
}
