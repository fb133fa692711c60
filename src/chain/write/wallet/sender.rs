//! Prices, signs and broadcasts one transaction, and waits for it. No error ends the wait before its deadline.
//!
//! A failed broadcast does not prove that the transaction is lost, so the sender keeps every version that it signed
//! and names them in its error. A transaction that carries ether is never signed under a second nonce.

use crate::read::block::unix_s;
use crate::rpc::{Network, SEND};
use crate::write::price::{
    FEE_MAX, Quote, RollupFee, call_object, market, quote, refused, within_limits,
};
use crate::write::receipt::{find_receipt, receipt};
use crate::write::wallet::NonceGuard;
use crate::write::wallet::refusal::Refusal;
use crate::write::wallet::versions::Versions;
use crate::write::{Fees, Receipt, Request, Wallet, mined_nonce};
use crate::{ChainError, convert};
use alloy::primitives::{B256, Bytes, U64};
use serde_json::json;
use std::time::Duration;
use synod_wire::Hash;
use tokio::time::{Instant, sleep_until};

/// How often a transaction is signed again because of its nonce or its fee.
const ATTEMPTS_MAX: usize = 7;
/// How long to look for a receipt after "nonce too low", before a call without ether moves to another nonce.
const NONCE_GRACE: Duration = Duration::from_secs(1);
/// An optional transaction raises its fee up to this multiple of the market's.
const OPTIONAL_FEE_FACTOR_MAX: u128 = 2;
/// The first pauses between polls, for chains that mine at once or several times a second.
const FIRST_PAUSES: [Duration; 3] = [
    Duration::from_millis(25),
    Duration::from_millis(225),
    Duration::from_millis(500),
];
const PAUSE: Duration = Duration::from_secs(1);
/// Half of this is added to the mean failover time.
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
/// A registration's pause grows with each poll, which makes at most 12 polls for a block of 2 s, and 40 for one of 12 s.
const REGISTRATION_PAUSE: Duration = Duration::from_millis(125);
const REGISTRATION_PAUSE_STEP: Duration = Duration::from_millis(10);
/// The interval between broadcasts while no endpoint has accepted the transaction.
const RESEND_EVERY: Duration = Duration::from_secs(1);

/// Receives the hash of a transaction after it is signed and before it is broadcast.
pub(crate) type OnSigned<'a> = &'a (dyn Fn(Hash) + Sync);

/// Who chooses the nonce and the fees.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// The wallet does, and it raises the fees until the transaction is mined.
    Routine,
    /// Like `Routine`, but it polls more often, because the node is down until it has the receipt.
    Registration,
    /// Like `Routine`, without the requests that a failover need not wait for.
    Election,
    /// Like `Routine`, but it must leave half of the daily budget to the others, and its fee stays near the market's.
    Optional,
    /// Like `Optional`, but it may use the whole budget.
    Late,
    /// A person approved these terms. Exactly one transaction is signed.
    #[cfg_attr(not(feature = "operator"), expect(dead_code))]
    Approved { quote: Quote, nonce: u64 },
}

impl Policy {
    /// Whether a replacement may offer these fees. Without a cap, a host that drops optional transactions could drive
    /// their fee up until the budget refuses them all, and then release the dearest.
    fn may_raise_to(self, fees: Fees, market: Fees) -> bool {
        !matches!(self, Self::Optional | Self::Late)
            || fees.max <= market.max.saturating_mul(OPTIONAL_FEE_FACTOR_MAX)
    }
}

/// The state of one transaction, from its quote to its receipt.
pub(super) struct Sender<'a> {
    wallet: &'a Wallet,
    network: Network<'a>,
    request: &'a Request,
    policy: Policy,
    on_signed: OnSigned<'a>,
    held: Option<NonceGuard<'a>>,
    quote: Quote,
    versions: Versions,
    /// False once another broadcast cannot help.
    rebroadcast: bool,
    /// Why the latest broadcast failed.
    send_error: Option<ChainError>,
    /// Why the latest request for a receipt failed.
    receipt_error: Option<ChainError>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        wallet: &'a Wallet,
        network: Network<'a>,
        request: &'a Request,
        policy: Policy,
        on_signed: OnSigned<'a>,
    ) -> Self {
        Self {
            wallet,
            network,
            request,
            policy,
            on_signed,
            held: None,
            quote: Quote::default(),
            versions: Versions::default(),
            rebroadcast: false,
            send_error: None,
            receipt_error: None,
        }
    }

    pub(super) async fn run(mut self) -> Result<Receipt, ChainError> {
        match self.deliver().await {
            Ok(receipt) => self.conclude(receipt).await,
            Err(why) => Err(self.versions.with_hash(why)),
        }
    }

    async fn deliver(&mut self) -> Result<Receipt, ChainError> {
        let adjustable = !matches!(self.policy, Policy::Approved { .. });
        let may_change_nonce = adjustable && self.request.value_wei == 0;
        let mut previous = None;
        for _ in 0..ATTEMPTS_MAX {
            let refusal = match self.attempt().await {
                Ok(refusal) => refusal,
                Err(why) if previous.is_none() => return Err(why),
                // The previous attempt may be mined, which also makes an estimate revert.
                Err(why) => {
                    let likely = previous == Some(Refusal::NonceUsed)
                        && matches!(
                            self.policy,
                            Policy::Routine
                                | Policy::Registration
                                | Policy::Optional
                                | Policy::Late
                        );
                    let timeout = if likely {
                        self.network.pace.give_up
                    } else {
                        Duration::ZERO
                    };
                    self.rebroadcast = false;
                    return self.wait(timeout).await.ok_or(why);
                }
            };
            let (timeout, retry) = match refusal {
                None | Some(Refusal::Unclear) => return self.confirmed().await,
                Some(Refusal::NonceUsed) if !may_change_nonce => return self.confirmed().await,
                Some(Refusal::NonceUsed) => (NONCE_GRACE.min(self.network.pace.again), true),
                Some(Refusal::NonceGap) => (Duration::ZERO, may_change_nonce),
                Some(Refusal::Underpriced) => (Duration::ZERO, adjustable),
                Some(Refusal::Invalid) => (Duration::ZERO, false),
            };
            if let Some(receipt) = self.wait(timeout).await {
                return Ok(receipt);
            }
            if !retry {
                break;
            }
            previous = refusal;
            self.network
                .endpoints
                .pass_over(self.network.endpoints.first());
        }
        Err(self.unconfirmed())
    }

    async fn confirmed(&mut self) -> Result<Receipt, ChainError> {
        let receipt = self.wait(self.network.pace.give_up).await;
        receipt.ok_or_else(|| self.unconfirmed())
    }

    /// Signs and broadcasts one version. `None` means that an endpoint accepted it.
    async fn attempt(&mut self) -> Result<Option<Refusal>, ChainError> {
        let wallet = self.wallet;
        // One transaction is prepared at a time, so that a refused one leaves no gap before the next.
        let _preparing = wallet.preparing.lock().await;
        let (nonce, fees) = self.terms().await?;
        let reserved_wei = wallet.state().budget.reserved(nonce);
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
            Some(Refusal::NonceUsed) => wallet.state().nonces.rejected(nonce),
            Some(refusal @ (Refusal::NonceGap | Refusal::Underpriced | Refusal::Invalid)) => {
                self.withdraw(nonce, reserved_wei, refusal);
            }
        }
        Ok(refusal)
    }

    /// Releases the nonce and the budget of a version that was rejected.
    fn withdraw(&mut self, nonce: u64, reserved_wei: u128, refusal: Refusal) {
        {
            let mut state = self.wallet.state();
            state.budget.release_to(nonce, reserved_wei);
            if refusal != Refusal::Underpriced {
                state.nonces.rejected(nonce);
            }
            if refusal == Refusal::NonceGap {
                // A reorganisation has reverted the latest receipt.
                state.included_at = None;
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
        let (wallet, network, election) =
            (self.wallet, self.network, self.policy == Policy::Election);
        let latest_fee_wei = wallet.state().rollup_fee_wei;
        let rollup = match latest_fee_wei {
            Some(wei) if wei == 0 || election => RollupFee::Assume(wei),
            Some(_) | None => RollupFee::Ask,
        };
        let from = wallet.address();
        let (quote, mined) = tokio::join!(
            quote(network, from, self.request, rollup),
            mined_nonce(network.endpoints, from)
        );
        let (quote, mined) = (quote?, mined?);
        self.quote = quote;
        let left_wei = wallet.left_today();
        if !election || left_wei.is_some_and(|wei| wei / 2 < quote.most_wei()) {
            wallet.settle(network, mined).await;
        }
        let (nonce, replacing) = wallet.state().hold(mined);
        self.held = Some(NonceGuard { wallet, nonce });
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
        let signed = self.versions.all().iter().map(|version| &version.signed);
        let others = signed.filter(|signed| signed.nonce != nonce);
        let others: Vec<B256> = others.map(|signed| signed.hash).collect();
        if others.is_empty() {
            return true;
        }
        self.request.value_wei == 0
            && matches!(
                find_receipt(self.network.endpoints, &others).await,
                Ok(None)
            )
    }

    /// Reserves the cost in the daily budget and signs. Returns the index of the version.
    fn sign(&mut self, nonce: u64, fees: Fees) -> Result<usize, ChainError> {
        let (request, gas) = (self.request, self.quote.cost.gas);
        let most_wei = self.quote.at(fees).most_wei();
        within_limits(
            self.network.endpoints.first(),
            request.function,
            fees,
            most_wei,
        )?;
        let signed = {
            let mut state = self.wallet.state();
            let reserved = match self.policy {
                Policy::Optional => state.budget.reserve_optional(unix_s(), nonce, most_wei),
                Policy::Routine
                | Policy::Registration
                | Policy::Election
                | Policy::Late
                | Policy::Approved { .. } => state.budget.reserve(unix_s(), nonce, most_wei),
            };
            reserved.map_err(|(needed, left)| ChainError::OverBudget {
                wallet: self.wallet.address(),
                function: request.function,
                needed,
                left,
                budget: state.budget.wei_a_day,
            })?;
            let tx = request.transaction(self.network.chain_id, nonce, gas, fees);
            let signed = self.wallet.sign(tx);
            state.nonces.signed(nonce, fees);
            state.budget.send(nonce, signed.hash);
            signed
        };
        let on_new = |hash| (self.on_signed)(convert::hash(hash));
        Ok(self.versions.push(signed, fees, on_new))
    }

    /// Sends a version to the endpoints. `None` means that one of them accepted it.
    async fn broadcast(&mut self, index: usize) -> Option<Refusal> {
        let endpoints = self.network.endpoints;
        let (asked, signed) = (endpoints.first(), &self.versions.all()[index].signed);
        let (refusal, why) = match endpoints.publish(&signed.raw, signed.hash).await {
            Ok(Ok(())) => {
                self.versions.mark_accepted(index);
                self.send_error = None;
                return None;
            }
            Ok(Err(fault)) => (
                Refusal::of(&fault.message),
                refused(asked, self.wallet.address(), self.request, SEND, &fault),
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
        if !answered || self.request.value_wei > 0 {
            return None;
        }
        let (wallet, endpoints) = (self.wallet.address(), self.network.endpoints);
        let balance = endpoints.balance_wei(wallet).await.ok()?;
        let needed = self.quote.most_wei();
        (balance < needed).then(|| ChainError::NoGas {
            wallet,
            function: self.request.function,
            why: format!("it needs {needed} wei and holds {balance}"),
        })
    }

    /// Why a signed transaction has no receipt.
    fn unconfirmed(&mut self) -> ChainError {
        let version = &self.versions.all()[self.versions.likeliest()];
        let send_error = self.send_error.take().filter(|_| !version.accepted);
        let cause = send_error.or(self.receipt_error.take());
        cause.unwrap_or_else(|| ChainError::Unmined {
            function: self.request.function,
            tx: convert::hash(version.signed.hash),
            waited_s: self.network.pace.give_up.as_secs(),
            rpc: self.network.endpoints.first().shown(),
        })
    }

    /// Polls the endpoints in turn, each at least once, until a version is in a block or `timeout` has passed.
    async fn wait(&mut self, timeout: Duration) -> Option<Receipt> {
        let (endpoints, start) = (self.network.endpoints, Instant::now());
        let (mut sent_at, mut priced_at) = (start, start);
        let (mut found, mut deadline) = (None, start + timeout);
        for (round, asked) in endpoints.in_turn().enumerate() {
            let late = Instant::now() >= deadline;
            if found.is_none() {
                let hashes = self.versions.candidates(round / endpoints.count(), late);
                (found, self.receipt_error) = match receipt(endpoints, asked, &hashes).await {
                    Ok(receipt) => (receipt, None),
                    Err(why) => (None, Some(why)),
                };
            }
            if let Some(receipt) = &found {
                deadline = start + self.network.pace.give_up;
                if self.state_includes(receipt).await || Instant::now() >= deadline {
                    break;
                }
            } else if late && round + 1 >= endpoints.count() {
                break;
            } else if self.rebroadcast && !late {
                let likeliest = self.versions.likeliest();
                if priced_at.elapsed() >= self.network.pace.again {
                    let index = self.replacement().await;
                    self.broadcast(index).await;
                    (sent_at, priced_at) = (Instant::now(), Instant::now());
                } else if !self.versions.all()[likeliest].accepted
                    && sent_at.elapsed() >= RESEND_EVERY
                {
                    self.broadcast(likeliest).await;
                    sent_at = Instant::now();
                }
            }
            sleep_until(deadline.min(Instant::now() + self.pause(round))).await;
        }
        found
    }

    fn pause(&self, round: usize) -> Duration {
        let steady = match self.policy {
            Policy::Registration if round > 0 => {
                let steps = u32::try_from(round).unwrap_or(u32::MAX);
                return PAUSE.min(REGISTRATION_PAUSE + REGISTRATION_PAUSE_STEP * steps);
            }
            Policy::Election => ELECTION_PAUSE,
            Policy::Routine
            | Policy::Registration
            | Policy::Optional
            | Policy::Late
            | Policy::Approved { .. } => PAUSE,
        };
        FIRST_PAUSES.get(round).copied().unwrap_or(steady)
    }

    /// Whether the latest state includes the transaction. A receipt can arrive earlier, and the caller would then read
    /// an old nonce, balance or contract. An election does not wait, because the node watches for its result.
    async fn state_includes(&self, receipt: &Receipt) -> bool {
        if self.policy == Policy::Election {
            return true;
        }
        let nonce = self.versions.mined(receipt).nonce;
        let next = mined_nonce(self.network.endpoints, self.wallet.address()).await;
        next.is_ok_and(|next| next > nonce)
    }

    /// Signs a version with higher fees, if the policy, the limits and the budget allow it. Returns what to broadcast.
    async fn replacement(&mut self) -> usize {
        let current = self.versions.likeliest();
        if matches!(self.policy, Policy::Approved { .. }) {
            return current;
        }
        let market = market(self.network, self.request.function).await;
        let (version, market) = (&self.versions.all()[current], market.unwrap_or_default());
        let fees = version.fees.raised().or(market);
        if !self.policy.may_raise_to(fees, market) {
            return current;
        }
        self.sign(version.signed.nonce, fees).unwrap_or(current)
    }

    /// Books the cost, and turns a reverted transaction into an error.
    async fn conclude(&self, receipt: Receipt) -> Result<Receipt, ChainError> {
        let mined = self.versions.mined(&receipt).clone();
        self.wallet.state().record_mined(mined, &receipt);
        if receipt.status.to::<u64>() == 1 {
            return Ok(receipt);
        }
        let (tx, block) = (receipt.transaction_hash, receipt.block_number.to());
        let reason = self.revert_reason(block).await;
        let reason = reason.unwrap_or_else(|| "the reason is not available".to_owned());
        Err(ChainError::Reverted {
            function: self.request.function,
            reason: format!("{reason}; transaction {tx} was mined and reverted"),
        })
    }

    /// Receipts carry no reason, so this repeats the call on the previous block. It also tries the transaction's own
    /// block, where another transaction may have come first.
    async fn revert_reason(&self, block: u64) -> Option<String> {
        let call = call_object(self.wallet.address(), self.request);
        let endpoints = self.network.endpoints;
        for rpc in endpoints.in_turn().take(endpoints.count()) {
            for top in [block.saturating_sub(1), block] {
                let params = json!([call, U64::from(top)]);
                if let Ok(Err(fault)) = rpc.try_ask::<Bytes>("eth_call", params).await
                    && fault.is_revert()
                {
                    return Some(convert::reason(&fault.returned().unwrap_or_default()));
                }
            }
        }
        None
    }
}
