//! A signing key and what it must remember between transactions: nonces in use, the daily budget, and mined
//! transactions that a reorganisation may revert. A `Sender` takes one transaction from its quote to its receipt.

mod refusal;
mod sender;
mod versions;

pub(crate) use sender::{OnSigned, Policy};

use crate::read::block::unix_s;
use crate::rpc::Network;
use crate::write::budget::Budget;
use crate::write::nonces::Nonces;
use crate::write::receipt::find_receipt;
use crate::write::wallet::versions::Signed;
use crate::write::{Fees, Receipt, Request};
use crate::{ChainError, TokenState};
use alloy::consensus::{SignableTransaction as _, TxEip1559, TxEnvelope};
use alloy::eips::Encodable2718 as _;
use alloy::primitives::{B256, Signature};
use sender::Sender;
use std::collections::VecDeque;
use std::sync::{Mutex as Lock, MutexGuard, PoisonError};
use std::time::Duration;
use synod_wire::{Address, SessionKey};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long after a receipt a lagging backend may still report the old nonce.
const LAG_MAX: Duration = Duration::from_secs(30);
/// After a reorganisation, a transaction is mined again within this time or never.
const RETURN_MAX: Duration = Duration::from_secs(60);
/// How many mined transactions are kept for resending. A wallet sends fewer than this in 64 blocks.
const INCLUDED_MAX: usize = 64;

/// A secp256k1 key that sends transactions. No `Debug`; the key is wiped on drop.
pub struct Wallet {
    /// Signs with libsecp256k1. alloy's signer uses arithmetic that may not be constant-time (RUSTSEC-2026-0387).
    key: SessionKey,
    address: Address,
    preparing: Mutex<()>,
    state: Lock<State>,
}

#[derive(Default)]
struct State {
    nonces: Nonces,
    budget: Budget,
    attempts: u64,
    /// Mined transactions, the newest last.
    included: VecDeque<Signed>,
    /// When reverted transactions were last resent.
    resent: Option<Instant>,
    /// When the latest receipt arrived.
    included_at: Option<Instant>,
    /// The rollup fee in the latest receipt: 0 on a chain that has none, and `None` before the first receipt.
    rollup_fee_wei: Option<u128>,
}

impl State {
    /// See [`Nonces::hold`]. Skips nonces that have a recent receipt or were sent again after a reorganisation, even
    /// if `mined` does not include them yet.
    fn hold(&mut self, mined: u64) -> (u64, Option<Fees>) {
        let within = |at: Option<Instant>, max| at.is_some_and(|at| at.elapsed() < max);
        let recent = within(self.resent, RETURN_MAX) || within(self.included_at, LAG_MAX);
        let included = self.included.iter().map(|included| included.nonce);
        let from = included.filter(|nonce| recent && *nonce >= mined).max();
        self.nonces.hold(from.map_or(mined, |last| last + 1))
    }

    /// Nonces that were mined after this process, or an earlier one, stopped waiting for them.
    fn unsettled(&self, mined: u64) -> Vec<(u64, Vec<B256>)> {
        let unsettled = self.budget.unsettled(mined);
        let abandoned = unsettled.filter(|(nonce, _)| !self.nonces.is_held(*nonce));
        abandoned.collect()
    }

    /// Replaces the reserved cost with the real one, and keeps the transaction in case of a reorganisation.
    fn record_mined(&mut self, mined: Signed, receipt: &Receipt) {
        self.budget.pay(unix_s(), mined.nonce, receipt.paid_wei());
        self.nonces.mined(mined.nonce);
        self.rollup_fee_wei = Some(receipt.rollup_fee_wei());
        self.included_at = Some(Instant::now());
        self.included.push_back(mined);
        if self.included.len() > INCLUDED_MAX {
            self.included.pop_front();
        }
    }
}

/// Holds a nonce until dropped, however the send ends.
struct NonceGuard<'a> {
    wallet: &'a Wallet,
    nonce: u64,
}

impl Drop for NonceGuard<'_> {
    fn drop(&mut self) {
        self.wallet.state().nonces.release(self.nonce);
    }
}

impl Wallet {
    /// From 32 secret bytes.
    pub fn from_secret(secret: &[u8; 32]) -> Result<Self, ChainError> {
        let key = SessionKey::from_bytes(secret).map_err(|_| ChainError::BadKey)?;
        Ok(Self {
            address: key.public().address().map_err(|_| ChainError::BadKey)?,
            key,
            preparing: Mutex::new(()),
            state: Lock::default(),
        })
    }

    /// Sets the daily gas budget.
    pub fn limit(&self, budget: Budget) {
        self.state().budget = budget;
    }

    /// What is left of the budget. `None` if there is no limit.
    pub fn left_today(&self) -> Option<u128> {
        let state = self.state();
        let budget = &state.budget;
        (budget.wei_a_day < u128::MAX).then(|| budget.left(unix_s()))
    }

    /// Refills the budget if the token's owner has adopted this wallet again, by a transaction.
    pub fn follow_adoption(&self, token: &TokenState) {
        if token.adopted {
            self.state().budget.adopted(unix_s(), token.adoption_number);
        }
    }

    /// How many transactions have been mined or have failed. A balance that was read before the last one is stale.
    pub fn attempts(&self) -> u64 {
        self.state().attempts
    }

    /// Its account.
    pub fn address(&self) -> Address {
        self.address
    }

    /// Sign 32 bytes: r ‖ s ‖ v with v 27 or 28.
    #[cfg(feature = "operator")]
    pub(crate) fn sign_digest(&self, digest: [u8; 32]) -> Vec<u8> {
        self.signature(&digest).as_bytes().to_vec()
    }

    fn signature(&self, digest: &[u8; 32]) -> Signature {
        Signature::from_erc2098(&self.key.sign_compact(digest))
    }

    /// A panic leaves the state consistent, so poisoning is ignored.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sign(&self, tx: TxEip1559) -> Signed {
        let nonce = tx.nonce;
        let signature = self.signature(&tx.signature_hash());
        let tx = TxEnvelope::from(tx.into_signed(signature));
        Signed {
            nonce,
            hash: *tx.tx_hash(),
            raw: tx.encoded_2718().into(),
        }
    }

    /// Sends a transaction from a key that no other program uses, and waits until it is in a block.
    pub(crate) async fn send(
        &self,
        network: Network<'_>,
        request: &Request,
    ) -> Result<Receipt, ChainError> {
        self.send_with(network, request, Policy::Routine, &|_| {})
            .await
    }

    /// Sends a transaction and waits until it is in a block. `on_signed` gets each hash before the broadcast.
    pub(crate) async fn send_with(
        &self,
        network: Network<'_>,
        request: &Request,
        policy: Policy,
        on_signed: OnSigned<'_>,
    ) -> Result<Receipt, ChainError> {
        let sent = Sender::new(self, network, request, policy, on_signed)
            .run()
            .await;
        self.state().attempts += 1;
        sent
    }

    /// The fee per gas that it takes to replace this wallet's unconfirmed transactions.
    pub(crate) fn replacement_fee_wei(&self) -> u128 {
        self.state().nonces.replacement_fee_wei()
    }

    /// After a reorganisation, broadcasts the reverted transactions again, unchanged and in order. Returns how many.
    pub(crate) async fn send_again(&self, network: Network<'_>) -> Result<usize, ChainError> {
        let included: Vec<Signed> = {
            let mut state = self.state();
            state.resent = Some(Instant::now());
            state.included.iter().cloned().collect()
        };
        let mut again = 0;
        for Signed { hash, raw, .. } in included {
            // Endpoints disagree during a reorganisation, and a needless broadcast is harmless.
            if !matches!(find_receipt(network.endpoints, &[hash]).await, Ok(Some(_))) {
                // A refusal means that the endpoint has it already, or that it no longer applies.
                let _ = network.endpoints.publish(&raw, hash).await?;
                again += 1;
            }
        }
        Ok(again)
    }

    /// Books the real cost of transactions that were mined after the wallet stopped waiting for them.
    async fn settle(&self, network: Network<'_>, mined: u64) {
        let unsettled = self.state().unsettled(mined);
        for (nonce, versions) in unsettled {
            match find_receipt(network.endpoints, &versions).await {
                Ok(Some(receipt)) => self.state().budget.pay(unix_s(), nonce, receipt.paid_wei()),
                // Another process has this key, or the hash was lost in a crash.
                Ok(None) => self.state().budget.forget(nonce),
                // The next transaction asks again.
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloy::signers::{SignerSync as _, local::PrivateKeySigner};

    #[test]
    fn addresses_and_signatures_match_alloy() {
        for byte in 1..=16 {
            let wallet = Wallet::from_secret(&[byte; 32]).unwrap();
            let reference = PrivateKeySigner::from_slice(&[byte; 32]).unwrap();
            let digest = B256::repeat_byte(!byte);
            let expected = reference.sign_hash_sync(&digest).unwrap();
            assert_eq!(wallet.address().0, reference.address().into_array());
            assert_eq!(wallet.signature(&digest), expected);
        }
        for invalid in [[0; 32], [0xff; 32]] {
            assert!(Wallet::from_secret(&invalid).is_err());
        }
    }
}
