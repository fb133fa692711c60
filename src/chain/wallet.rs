//! A signing key and what it must remember between transactions: nonces in use, the daily budget, and mined
//! transactions that a reorganisation may revert. `sender` signs and broadcasts; `confirmation` waits for the block.

mod confirmation;
mod refusal;
mod sender;

pub use sender::{OnSigned, Policy};

use crate::convert;
use crate::error::ChainError;
use crate::purse::{Budget, Fees, Nonces};
use crate::receipt::{Receipt, find_receipt};
use crate::witness::Endpoints;
use alloy::consensus::{SignableTransaction as _, TxEip1559, TxEnvelope};
use alloy::eips::Encodable2718 as _;
use alloy::primitives::{B256, Bytes, TxKind, U256};
use alloy::signers::SignerSync as _;
use alloy::signers::local::PrivateKeySigner;
use sender::Sender;
use std::collections::VecDeque;
use std::sync::{Mutex as Lock, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use synod_wire::Address;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long after a receipt a lagging backend may still report the old nonce.
const LAG_MAX: Duration = Duration::from_secs(30);
/// After a reorganisation a transaction is back in a block by then, or never.
const RETURN_MAX: Duration = Duration::from_secs(60);
/// Mined transactions that are sent again if their block goes: more than a wallet of ours sends in 64 blocks.
const LANDED_MAX: usize = 64;

/// How long a transaction may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Then it is offered again, for more.
    pub again: Duration,
    /// Then nobody waits for it any more.
    pub give_up: Duration,
    /// No block may be older than this when something is signed; none = blocks only come with transactions.
    pub stale: Option<Duration>,
}

impl Default for Pace {
    /// For a chain with a block every 12 s or faster.
    fn default() -> Self {
        Self {
            again: Duration::from_secs(15),
            give_up: Duration::from_secs(60),
            stale: None,
        }
    }
}

/// A secp256k1 key that sends transactions. No `Debug`; the key is wiped on drop.
pub struct Wallet {
    signer: PrivateKeySigner,
    turn: Mutex<()>,
    purse: Lock<Purse>,
}

#[derive(Default)]
struct Purse {
    nonces: Nonces,
    budget: Budget,
    /// What was in blocks, the newest last.
    landed: VecDeque<Signed>,
    /// When what a reorganisation took back was sent again.
    resent: Option<Instant>,
    /// When the latest receipt arrived.
    landed_at: Option<Instant>,
    /// The rollup fee in the latest receipt: 0 on a chain that has none, and `None` before the first receipt.
    rollup_fee_wei: Option<u128>,
}

/// One version of a transaction, signed.
#[derive(Clone)]
struct Signed {
    nonce: u64,
    hash: B256,
    raw: Bytes,
}

impl Purse {
    /// See [`Nonces::hold`]. Skips nonces that have a recent receipt or were sent again after a reorganisation, even
    /// if `mined` does not include them yet.
    fn hold(&mut self, mined: u64) -> (u64, Option<Fees>) {
        let within = |at: Option<Instant>, max| at.is_some_and(|at| at.elapsed() < max);
        let recent = within(self.resent, RETURN_MAX) || within(self.landed_at, LAG_MAX);
        let landed = self.landed.iter().map(|landed| landed.nonce);
        let from = landed.filter(|nonce| recent && *nonce >= mined).max();
        self.nonces.hold(from.map_or(mined, |last| last + 1))
    }

    /// What was given up, by us or by the process before, and is in blocks all the same.
    fn untold(&self, mined: u64) -> Vec<(u64, Vec<B256>)> {
        let untold = self.budget.untold(mined);
        let given_up = untold.filter(|(nonce, _)| !self.nonces.is_held(*nonce));
        given_up.collect()
    }

    /// Replaces the reserved cost with the real one, and keeps the transaction in case of a reorganisation.
    fn book(&mut self, mined: Signed, receipt: &Receipt) {
        self.budget.pay(unix_s(), mined.nonce, receipt.paid_wei());
        self.nonces.mined(mined.nonce);
        self.rollup_fee_wei = Some(receipt.rollup_fee_wei());
        self.landed_at = Some(Instant::now());
        self.landed.push_back(mined);
        if self.landed.len() > LANDED_MAX {
            self.landed.pop_front();
        }
    }
}

/// One transaction to be.
pub struct Order {
    /// What it does, for errors.
    pub function: &'static str,
    /// The contract, or none to make one.
    pub to: TxKind,
    /// Wei that go along.
    pub value_wei: u128,
    /// Encoded call.
    pub input: Bytes,
}

impl Order {
    /// The unsigned transaction.
    pub fn transaction(&self, chain_id: u64, nonce: u64, gas: u64, fees: Fees) -> TxEip1559 {
        TxEip1559 {
            chain_id,
            nonce,
            gas_limit: gas,
            max_fee_per_gas: fees.max,
            max_priority_fee_per_gas: fees.tip.min(fees.max),
            to: self.to,
            value: U256::from(self.value_wei),
            input: self.input.clone(),
            ..TxEip1559::default()
        }
    }
}

/// The chain as a wallet needs it.
#[derive(Clone, Copy)]
pub struct Way<'a> {
    /// Who is told and asked.
    pub endpoints: &'a Endpoints,
    /// EIP-155.
    pub chain_id: u64,
    /// How long things may take.
    pub pace: Pace,
}

/// A nonce that is ours until this is dropped, whichever way the sending ends.
struct Held<'a> {
    wallet: &'a Wallet,
    nonce: u64,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.wallet.purse().nonces.release(self.nonce);
    }
}

impl Wallet {
    /// From 32 secret bytes.
    pub fn from_secret(secret: &[u8; 32]) -> Result<Self, ChainError> {
        let signer = PrivateKeySigner::from_slice(secret).map_err(|_| ChainError::BadKey)?;
        Ok(Self {
            signer,
            turn: Mutex::new(()),
            purse: Lock::default(),
        })
    }

    /// From now on a day's gas has an end.
    pub fn limit(&self, budget: Budget) {
        self.purse().budget = budget;
    }

    /// What it may still spend today; none: whatever it holds.
    pub fn left_today(&self) -> Option<u128> {
        let purse = self.purse();
        let budget = &purse.budget;
        (budget.wei_a_day < u128::MAX).then(|| budget.left(unix_s()))
    }

    /// Its account.
    pub fn address(&self) -> Address {
        convert::address(self.signer.address())
    }

    /// Sign 32 bytes: r ‖ s ‖ v with v 27 or 28.
    #[cfg(feature = "operator")]
    pub(crate) fn sign_digest(&self, digest: [u8; 32]) -> Vec<u8> {
        let signature = self
            .signer
            .sign_hash_sync(&digest.into())
            .expect("a local key signs every digest");
        signature.as_bytes().to_vec()
    }

    /// Numbers are whole whoever panicked.
    fn purse(&self) -> MutexGuard<'_, Purse> {
        self.purse.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sign(&self, tx: TxEip1559) -> Signed {
        let nonce = tx.nonce;
        let signature = self
            .signer
            .sign_hash_sync(&tx.signature_hash())
            .expect("a local key signs every digest");
        let tx = TxEnvelope::from(tx.into_signed(signature));
        Signed {
            nonce,
            hash: *tx.tx_hash(),
            raw: tx.encoded_2718().into(),
        }
    }

    /// Sends a transaction from a key that no other program uses, and waits until it is in a block.
    pub(crate) async fn send(&self, way: Way<'_>, order: &Order) -> Result<Receipt, ChainError> {
        self.send_with(way, order, Policy::Routine, &|_| {}).await
    }

    /// Sends a transaction and waits until it is in a block. `on_signed` gets each hash before the broadcast.
    pub(crate) async fn send_with(
        &self,
        way: Way<'_>,
        order: &Order,
        policy: Policy,
        on_signed: OnSigned<'_>,
    ) -> Result<Receipt, ChainError> {
        Sender::new(self, way, order, policy, on_signed).run().await
    }

    /// The fee per gas that it takes to replace this wallet's unconfirmed transactions.
    pub(crate) fn replacement_fee_wei(&self) -> u128 {
        self.purse().nonces.replacement_fee_wei()
    }

    /// After a reorganisation, broadcasts the reverted transactions again, unchanged and in order. Returns how many.
    pub(crate) async fn send_again(&self, way: Way<'_>) -> Result<usize, ChainError> {
        let landed: Vec<Signed> = {
            let mut purse = self.purse();
            purse.resent = Some(Instant::now());
            purse.landed.iter().cloned().collect()
        };
        let mut again = 0;
        for Signed { hash, raw, .. } in landed {
            // Endpoints disagree during a reorganisation, and a needless broadcast is harmless.
            if !matches!(find_receipt(way.endpoints, &[hash]).await, Ok(Some(_))) {
                // A refusal means that the endpoint has it already, or that it no longer applies.
                let _ = way.endpoints.publish(&raw, hash).await?;
                again += 1;
            }
        }
        Ok(again)
    }

    /// Books the real cost of transactions that were mined after the wallet stopped waiting for them.
    async fn settle(&self, way: Way<'_>, mined: u64) {
        let untold = self.purse().untold(mined);
        for (nonce, versions) in untold {
            match find_receipt(way.endpoints, &versions).await {
                Ok(Some(receipt)) => self.purse().budget.pay(unix_s(), nonce, receipt.paid_wei()),
                // Another process has this key, or the hash was lost in a crash.
                Ok(None) => self.purse().budget.forget(nonce),
                // The next transaction asks again.
                Err(_) => {}
            }
        }
    }
}

/// This machine's clock.
pub fn unix_s() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    // a clock before 1970 is refused at the start of a node
    since.unwrap_or_default().as_secs()
}
