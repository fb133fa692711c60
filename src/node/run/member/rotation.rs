//! The end of a node whose contract has moved to another KMS root.

use super::Member;
use crate::driver::Ended;
use std::time::Duration;
use synod_chain::transaction;
use tokio::time::timeout;

/// Together they fit into the 45 s that `app-compose.yaml` gives a node to stop.
const READ_WITHIN: Duration = Duration::from_secs(10);
const REFUND_WITHIN: Duration = Duration::from_secs(30);

impl Member<'_> {
    /// If a rotation has ended the registration, refunds the wallet, whose key is lost at the guest's next boot.
    pub(super) async fn finish_rotation(&self, ended: Ended) -> Ended {
        if !matches!(ended, Ended::Fenced(_)) {
            return ended;
        }
        let old = self.identity.kms_root();
        let new = match timeout(READ_WITHIN, self.chain.kms_root()).await {
            Ok(Ok(new)) if new != old => new,
            _ => return ended,
        };
        // As in `synod leave --refund`, the gas belongs to the account that held the token at the registration.
        if let Some(member) = self.membership.view.member(self.node.config.token) {
            let (wallet, owner) = (&self.identity.wallet, member.owner);
            let on_signed =
                |tx| tracing::info!("returning the wallet's gas to {owner} in transaction {tx}");
            match timeout(
                REFUND_WITHIN,
                transaction::refund(&self.chain, wallet, owner, &on_signed),
            )
            .await
            {
                Ok(Ok(_)) => {}
                Ok(Err(why)) => {
                    tracing::warn!("cannot return the gas of wallet {}: {why}", member.wallet)
                }
                Err(_) => tracing::warn!("the refund of wallet {} is not mined yet", member.wallet),
            }
        }
        Ended::Fenced(format!(
            "a key rotation has changed the contract's KMS root from {old} to {new}. Reboot this CVM with its disk, \
             and adopt its new wallet (docs/cluster/rotation.md)"
        ))
    }
}
