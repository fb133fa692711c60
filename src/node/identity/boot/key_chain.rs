//! Checks that the wallet's key descends from the contract's KMS root, and waits while a rotation separates the two.

use super::chain::backoff;
use super::prerequisites::place;
use super::{Context, error::BootError, unfit};
use crate::observe::status::{Missing, Phase};
use synod_agent::{Agent, DerivedKey, KeyEpoch};
use synod_attest::keychain;
use synod_chain::{Chain, ChainError, Wallet, in_ether, transaction};
use synod_wire::{Address, SessionPublic};

/// The wallet key's signature chain, in the form that the contract takes.
pub(super) struct KeyLinks {
    pub derived_public: [u8; 64],
    pub app_public: [u8; 64],
    pub app_signature: [u8; 65],
    pub kms_signature: [u8; 65],
    pub root: Address,
}

impl Context<'_> {
    /// Returns once the contract has the root that signed `derived`.
    pub(super) async fn link_to_root(
        self,
        chain: &Chain,
        agent: &Agent,
        derived: &DerivedKey,
        purpose: &str,
        app_id: Address,
        instance_id: Address,
    ) -> Result<KeyLinks, BootError> {
        let expected = "a key chain that ends at the contract's KMS root";
        let links = recover(derived, purpose, app_id).map_err(|found| {
            let remedy = "use a guest agent that gets its keys from a KMS";
            unfit(
                agent,
                expected,
                &format!("a different chain ({found})"),
                remedy,
            )
        })?;
        let wallet = Wallet::from_secret(derived.secret.expose()).map_err(BootError::keys)?;
        let (backoff, mut left_wei) = (backoff(), None);
        loop {
            let root = self.read_chain(|| chain.kms_root()).await?;
            if root == links.root {
                return Ok(links);
            }
            // From app epoch 1 on the KMS signs another message, so the recovered root is meaningless.
            if let Ok(KeyEpoch::V1 { app: app @ 1.., .. }) = agent.key_epoch().await {
                let remedy = "the membership contract can verify only keys of app epoch 0. See docs/cluster/rotation.md";
                return Err(unfit(
                    agent,
                    expected,
                    &format!("keys of app epoch {app}"),
                    remedy,
                ));
            }
            if left_wei.is_none() {
                let refund = self.refund(chain, &wallet, instance_id).await;
                left_wei = refund
                    .inspect_err(|why| tracing::warn!("cannot return the wallet's gas yet: {why}"))
                    .ok();
            }
            let gas = match left_wei {
                Some(wei) => format!("holds {} ether", in_ether(wei)),
                None => "is NOT refunded yet".to_owned(),
            };
            // The command leaves out this guest's root, which may be the stolen one.
            let missing = Missing {
                what: "a key rotation",
                expected: format!("keys under the contract's KMS root {root}"),
                found: format!("keys under {}, whose wallet {gas}", links.root),
                remedy: format!(
                    "If the contract has the KMS's current root, reboot this CVM under that KMS. Otherwise the \
                     contract's owner runs: synod contract rotate-root NEW_ROOT {}",
                    place(self.config)
                ),
            };
            self.status.wait(Phase::WaitingForAgent, missing);
            backoff.pause().await;
        }
    }

    /// Makes up for a refund that the previous process has missed, and returns the remaining balance. An adoption on
    /// chain shows that the token still belongs to the account that paid.
    async fn refund(
        self,
        chain: &Chain,
        wallet: &Wallet,
        instance_id: Address,
    ) -> Result<u128, ChainError> {
        let state = chain
            .token(self.config.token, wallet.address(), instance_id)
            .await?;
        if let Some(owner) = state.owner.filter(|_| state.adopted) {
            transaction::refund(chain, wallet, owner, &|_| {}).await?;
        }
        chain.balance_wei(wallet.address()).await
    }
}

fn recover(derived: &DerivedKey, purpose: &str, app_id: Address) -> Result<KeyLinks, String> {
    let links = &derived.signature_chain;
    let signer = keychain::signer(&derived.public_compressed(), purpose, &app_id.0, links);
    let (root, chain) = signer.map_err(|why| why.to_string())?;
    let link = |n: usize| -> Result<[u8; 65], String> {
        let bytes = links.get(n).ok_or("a link is missing")?;
        let link = bytes.as_slice().try_into();
        link.map_err(|_| format!("link {n} has {} bytes", bytes.len()))
    };
    Ok(KeyLinks {
        derived_public: derived.public_uncompressed(),
        app_public: SessionPublic(chain.app_public)
            .uncompressed()
            .map_err(|why| why.to_string())?,
        app_signature: link(0)?,
        kms_signature: link(1)?,
        root: Address(keychain::address(&root)),
    })
}
