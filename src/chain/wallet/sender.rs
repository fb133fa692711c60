//! Prices, signs and broadcasts one transaction.
//!
//! A failed broadcast does not prove that the transaction is lost, so the sender keeps every version that it signed
//! and names them in its error. A transaction that carries ether is never signed under a second nonce.

use super::refusal::Refusal;
use super::{Held, Order, Signed, Wallet, Way, unix_s};
use crate::convert;
use crate::error::ChainError;
use crate::price::{FEE_MAX, Quote, RollupFee, quote, refused, within_limits};
use crate::purse::Fees;
use crate::receipt::{Receipt, find_receipt, mined_nonce};
use crate::rpc::SEND;
use alloy::primitives::{B256, U256};
use serde_json::json;
use std::time::Duration;
use synod_wire::Hash;

/// How often a transaction is signed again because of its nonce or its fee.
const ATTEMPTS_MAX: usize = 7;
/// How long to look for a receipt after "nonce too low", before a call without ether moves to another nonce.
const NONCE_GRACE: Duration = Duration::from_secs(1);
/// An optional transaction raises its fee up to this multiple of the market's.
const OPTIONAL_FEE_FACTOR_MAX: u128 = 2;

/// Receives the hash of a transaction after it is signed and before it is broadcast.
pub type OnSigned<'a> = &'a (dyn Fn(Hash) + Sync);

/// Who chooses the nonce and the fees.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The wallet does, and it raises the fees until the transaction is mined.
    Routine,
    /// Like `Routine`, without the requests that a failover need not wait for.
    Election,
    /// Like `Routine`, but it must leave half of the daily budget to the others, and its fee stays near the market's.
    Optional,
    /// A person approved these terms. Exactly one transaction is signed.
    #[cfg_attr(not(feature = "operator"), expect(dead_code))]
    Approved { quote: Quote, nonce: u64 },
}

impl Policy {
    /// Whether a replacement may offer these fees. Without a cap, a host that drops optional transactions could drive
    /// their fee up until the budget refuses them all, and then release the dearest.
    pub fn may_raise_to(self, fees: Fees, market: Fees) -> bool {
        self != Self::Optional || fees.max <= market.max.saturating_mul(OPTIONAL_FEE_FACTOR_MAX)
    }
}

/// One signed version of the transaction.
pub struct Version {
    pub signed: Signed,
    pub fees: Fees,
    /// Whether an endpoint has acknowledged it.
    pub accepted: bool,
}

/// The state of one transaction, from its quote to its receipt.
pub struct Sender<'a> {
    pub wallet: &'a Wallet,
    pub way: Way<'a>,
    pub order: &'a Order,
    pub policy: Policy,
    on_signed: OnSigned<'a>,
    held: Option<Held<'a>>,
    quote: Quote,
    /// Oldest first.
    pub versions: Vec<Version>,
    /// False once another broadcast cannot help.
    pub rebroadcast: bool,
    /// Why the latest broadcast failed.
    pub send_error: Option<ChainError>,
    /// Why the latest request for a receipt failed.
    pub receipt_error: Option<ChainError>,
}

impl<'a> Sender<'a> {
    pub fn new(
        wallet: &'a Wallet,
        way: Way<'a>,
        order: &'a Order,
        policy: Policy,
        on_signed: OnSigned<'a>,
    ) -> Self {
        Self {
            wallet,
            way,
            order,
            policy,
            on_signed,
            held: None,
            quote: Quote::default(),
            versions: Vec::new(),
            rebroadcast: false,
            send_error: None,
            receipt_error: None,
        }
    }

    pub async fn run(mut self) -> Result<Receipt, ChainError> {
        match self.deliver().await {
            Ok(receipt) => self.conclude(receipt).await,
            Err(why) => Err(self.with_hash(why)),
        }
    }

    async fn deliver(&mut self) -> Result<Receipt, ChainError> {
        let adjustable = !matches!(self.policy, Policy::Approved { .. });
        let may_change_nonce = adjustable && self.order.value_wei == 0;
        let mut previous = None;
        for _ in 0..ATTEMPTS_MAX {
            let refusal = match self.attempt().await {
                Ok(refusal) => refusal,
                Err(why) if previous.is_none() => return Err(why),
                // The previous attempt may be mined, which also makes an estimate revert.
                Err(why) => {
                    let likely = previous == Some(Refusal::NonceUsed)
                        && matches!(self.policy, Policy::Routine | Policy::Optional);
                    let patience = if likely {
                        self.way.pace.give_up
                    } else {
                        Duration::ZERO
                    };
                    self.rebroadcast = false;
                    return self.wait(patience).await.ok_or(why);
                }
            };
            let (patience, retry) = match refusal {
                None | Some(Refusal::Unclear) => return self.confirmed().await,
                Some(Refusal::NonceUsed) if !may_change_nonce => return self.confirmed().await,
                Some(Refusal::NonceUsed) => (NONCE_GRACE.min(self.way.pace.again), true),
                Some(Refusal::NonceGap) => (Duration::ZERO, may_change_nonce),
                Some(Refusal::Underpriced) => (Duration::ZERO, adjustable),
                Some(Refusal::Invalid) => (Duration::ZERO, false),
            };
            if let Some(receipt) = self.wait(patience).await {
                return Ok(receipt);
            }
            if !retry {
                break;
            }
            previous = refusal;
            self.way.endpoints.pass_over(self.way.endpoints.first());
        }
        Err(self.unconfirmed())
    }

    async fn confirmed(&mut self) -> Result<Receipt, ChainError> {
        let receipt = self.wait(self.way.pace.give_up).await;
        receipt.ok_or_else(|| self.unconfirmed())
    }

    /// Signs and broadcasts one version. `None` means that an endpoint accepted it.
    async fn attempt(&mut self) -> Result<Option<Refusal>, ChainError> {
        let wallet = self.wallet;
        // One transaction is prepared at a time, so that a refused one leaves no gap before the next.
        let _turn = wallet.turn.lock().await;
        let (nonce, fees) = self.terms().await?;
        let reserved_wei = wallet.purse().budget.feared(nonce);
        let index = self.sign(nonce, fees)?;
        self.rebroadcast = true;
        let mut refusal = self.broadcast(index).await;
        if refusal == Some(Refusal::Unclear)
            && let Some(why) = self.lack_of_funds().await
        {
            (refusal, self.send_error) = (Some(Refusal::Invalid), Some(why));
        }
        match refusal {
            None | Some(Refusal::Unclear) => {}
            // Its cost stays reserved, because it may be the transaction that used the nonce.
            Some(Refusal::NonceUsed) => wallet.purse().nonces.unpaid(nonce),
            Some(refusal @ (Refusal::NonceGap | Refusal::Underpriced | Refusal::Invalid)) => {
                self.withdraw(nonce, reserved_wei, refusal);
            }
        }
        Ok(refusal)
    }

    /// Releases the nonce and the budget of a version that was rejected.
    fn withdraw(&mut self, nonce: u64, reserved_wei: u128, refusal: Refusal) {
        {
            let mut purse = self.wallet.purse();
            purse.budget.calm(nonce, reserved_wei);
            if refusal != Refusal::Underpriced {
                purse.nonces.unpaid(nonce);
            }
            if refusal == Refusal::NonceGap {
                // A reorganisation has reverted the latest receipt.
                purse.landed_at = None;
            }
        }
        self.held = None;
        self.rebroadcast = false;
    }

    /// Chooses the nonce and the fees, in one round of concurrent requests.
    async fn terms(&mut self) -> Result<(u64, Fees), ChainError> {
        if let Policy::Approved { quote, nonce } = self.policy {
            self.quote = quote;
            return Ok((nonce, quote.fees()));
        }
        self.held = None;
        let (wallet, way, election) = (self.wallet, self.way, self.policy == Policy::Election);
        let latest_fee_wei = wallet.purse().rollup_fee_wei;
        let rollup = match latest_fee_wei {
            Some(wei) if wei == 0 || election => RollupFee::Assume(wei),
            Some(_) | None => RollupFee::Ask,
        };
        let from = wallet.address();
        let (quote, mined) = tokio::join!(
            quote(way, from, self.order, rollup),
            mined_nonce(way.endpoints, from)
        );
        let (quote, mined) = (quote?, mined?);
        self.quote = quote;
        let left_wei = wallet.left_today();
        if !election || left_wei.is_some_and(|wei| wei / 2 < quote.most_wei()) {
            wallet.settle(way, mined).await;
        }
        let (nonce, replacing) = wallet.purse().hold(mined);
        self.held = Some(Held { wallet, nonce });
        if !self.may_use(nonce).await {
            self.held = None;
            return Err(self.unconfirmed());
        }
        let replacing = replacing.filter(|fees| self.policy.may_raise_to(*fees, quote.fees()));
        // Pools drop transactions, so an earlier offer near the limit must not block this nonce forever.
        let replacing = replacing.unwrap_or_default().at_most(FEE_MAX);
        Ok((nonce, replacing.or(quote.fees())))
    }

    /// Whether signing under this nonce cannot repeat the effect of an earlier version.
    async fn may_use(&self, nonce: u64) -> bool {
        let others = self.versions.iter().filter(|v| v.signed.nonce != nonce);
        let others: Vec<B256> = others.map(|version| version.signed.hash).collect();
        if others.is_empty() {
            return true;
        }
        self.order.value_wei == 0
            && matches!(find_receipt(self.way.endpoints, &others).await, Ok(None))
    }

    /// Reserves the cost in the daily budget and signs. Returns the index of the version.
    pub fn sign(&mut self, nonce: u64, fees: Fees) -> Result<usize, ChainError> {
        let (order, gas) = (self.order, self.quote.cost.gas);
        let most_wei = self.quote.at(fees).most_wei();
        within_limits(self.way.endpoints.first(), order.function, fees, most_wei)?;
        let signed = {
            let mut purse = self.wallet.purse();
            let reserved = match self.policy {
                Policy::Optional => purse.budget.reserve_optional(unix_s(), nonce, most_wei),
                Policy::Routine | Policy::Election | Policy::Approved { .. } => {
                    purse.budget.fear(unix_s(), nonce, most_wei)
                }
            };
            reserved.map_err(|(needed, left)| ChainError::OverBudget {
                wallet: self.wallet.address(),
                function: order.function,
                needed,
                left,
                budget: purse.budget.wei_a_day,
            })?;
            let tx = order.transaction(self.way.chain_id, nonce, gas, fees);
            let signed = self.wallet.sign(tx);
            purse.nonces.signed(nonce, fees);
            purse.budget.send(nonce, signed.hash);
            signed
        };
        let hash = signed.hash;
        let known = self.versions.iter().position(|old| old.signed.hash == hash);
        let version = match known {
            Some(index) => self.versions.remove(index),
            None => {
                (self.on_signed)(convert::hash(hash));
                Version {
                    signed,
                    fees,
                    accepted: false,
                }
            }
        };
        self.versions.push(version);
        Ok(self.versions.len() - 1)
    }

    /// Sends a version to the endpoints. `None` means that one of them accepted it.
    pub async fn broadcast(&mut self, index: usize) -> Option<Refusal> {
        let endpoints = self.way.endpoints;
        let (asked, signed) = (endpoints.first(), &self.versions[index].signed);
        let (refusal, why) = match endpoints.publish(&signed.raw, signed.hash).await {
            Ok(Ok(())) => {
                self.versions[index].accepted = true;
                self.send_error = None;
                return None;
            }
            Ok(Err(fault)) => (
                Refusal::of(&fault.message),
                refused(asked, self.wallet.address(), self.order, SEND, &fault),
            ),
            Err(why) => (Refusal::Unclear, why),
        };
        self.rebroadcast &= refusal != Refusal::NonceUsed;
        self.send_error = Some(why);
        Some(refusal)
    }

    /// Endpoints word a lack of funds in many ways, so the balance decides. It proves nothing about a payment, which
    /// may have emptied the wallet itself.
    async fn lack_of_funds(&self) -> Option<ChainError> {
        let answered = matches!(self.send_error, Some(ChainError::Refused { .. }));
        if !answered || self.order.value_wei > 0 {
            return None;
        }
        let (wallet, endpoints) = (self.wallet.address(), self.way.endpoints);
        let account = [json!(wallet.to_string())];
        let balance: U256 = endpoints.at_newest("eth_getBalance", &account).await.ok()?;
        let (balance, needed) = (convert::wei(balance), self.quote.most_wei());
        (balance < needed).then(|| ChainError::NoGas {
            wallet,
            function: self.order.function,
            why: format!("it needs {needed} wei and holds {balance}"),
        })
    }

    /// The index of the version that is most likely to be mined: the latest accepted one, or else the latest.
    pub fn likeliest(&self) -> usize {
        let accepted = self.versions.iter().rposition(|version| version.accepted);
        accepted.unwrap_or(self.versions.len().saturating_sub(1))
    }

    /// Why a signed transaction has no receipt.
    fn unconfirmed(&mut self) -> ChainError {
        let version = &self.versions[self.likeliest()];
        let send_error = self.send_error.take().filter(|_| !version.accepted);
        let cause = send_error.or(self.receipt_error.take());
        cause.unwrap_or_else(|| ChainError::Unmined {
            function: self.order.function,
            tx: convert::hash(version.signed.hash),
            waited_s: self.way.pace.give_up.as_secs(),
            rpc: self.way.endpoints.first().shown(),
        })
    }

    /// Adds the hash of the signed transaction, if there is one, to the text of an error.
    fn with_hash(&self, mut error: ChainError) -> ChainError {
        let Some(version) = self.versions.get(self.likeliest()) else {
            return error;
        };
        if let ChainError::Unavailable { why, .. }
        | ChainError::BadAnswer { why, .. }
        | ChainError::NoGas { why, .. }
        | ChainError::Refused { message: why, .. }
        | ChainError::Reverted { reason: why, .. } = &mut error
        {
            let hash = version.signed.hash;
            why.push_str(&format!("; transaction {hash} is signed but not confirmed"));
        }
        error
    }
}
