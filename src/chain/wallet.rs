//! The wallet and the one way a transaction goes out: estimated, priced, signed, sent, awaited.
//!
//! Rules: nothing is signed that costs more than our limits, nor on a chain that stands still; every endpoint gets the transaction, and as
//! many as have to agree have to show its receipt; whatever stays out of blocks is offered again for more; a receipt that says
//! "reverted" is an error with the contract's words. What a reorganisation takes back is sent again (`send_again`).

use crate::convert;
use crate::error::ChainError;
use crate::price::{Cost, FEE_MAX, cost, market, refused, request, too_dear};
use crate::purse::{Budget, Fees, Nonces};
use crate::receipt::{RECEIPT, Receipt, receipt};
use crate::rpc::{Fault, Rpc};
use crate::witness::Endpoints;
use alloy::consensus::{SignableTransaction as _, TxEip1559, TxEnvelope};
use alloy::eips::Encodable2718 as _;
use alloy::primitives::{B256, Bytes, TxKind, U64, U256};
use alloy::signers::SignerSync as _;
use alloy::signers::local::PrivateKeySigner;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::{Mutex as Lock, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use synod_wire::Address;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

const POLL_FIRST: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// How often a refusal that another nonce or a better price would mend is mended.
const OFFERS_MAX: usize = 6;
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
}

/// One version of a transaction, signed.
#[derive(Clone)]
struct Signed {
    nonce: u64,
    hash: B256,
    raw: Bytes,
}

/// Of every version, the dearest first: it is the likeliest.
fn hashes(sent: &[Signed]) -> impl Iterator<Item = B256> {
    sent.iter().rev().map(|signed| signed.hash)
}

impl Purse {
    /// See [`Nonces::hold`]; what is on its way back into blocks is in nobody's way.
    fn hold(&mut self, mined: u64) -> (u64, Option<Fees>) {
        let returning = self.resent.is_some_and(|at| at.elapsed() < RETURN_MAX);
        let landed = self.landed.iter().map(|landed| landed.nonce);
        let from = landed.filter(|nonce| returning && *nonce >= mined).max();
        self.nonces.hold(from.map_or(mined, |last| last + 1))
    }

    /// What was given up, by us or by the process before, and is in blocks all the same.
    fn untold(&self, mined: u64) -> Vec<(u64, Vec<B256>)> {
        let untold = self.budget.untold(mined);
        let given_up = untold.filter(|(nonce, _)| !self.nonces.is_held(*nonce));
        given_up.collect()
    }

    fn pay(&mut self, nonce: u64, receipt: &Receipt) {
        let gas = receipt.gas_used.to::<u128>();
        let wei = gas.saturating_mul(receipt.effective_gas_price.saturating_to());
        self.budget.pay(unix_s(), nonce, wei);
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

/// Signed and told.
struct Flight<'a> {
    /// None: it is mined already.
    held: Option<Held<'a>>,
    gas: u64,
    fees: Fees,
    /// Every version that is out, the dearest last.
    sent: Vec<Signed>,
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

    /// Send and wait until it is in a block that enough endpoints show.
    pub(crate) async fn send(&self, way: Way<'_>, order: &Order) -> Result<Receipt, ChainError> {
        let mut flight = {
            // one at a time is prepared, so that a refused one leaves no gap before the next
            let _turn = self.turn.lock().await;
            self.launch(way, order).await?
        };
        let receipt = self.landed(way, order, &mut flight).await?;
        self.book(&flight, &receipt);
        if receipt.status.to::<u64>() == 1 {
            return Ok(receipt);
        }
        Err(self
            .why_reverted(way.endpoints.first(), order, &receipt)
            .await)
    }

    /// It is in a block: what it cost less than feared is there again, and what it said is kept for a reorganisation.
    fn book(&self, flight: &Flight<'_>, receipt: &Receipt) {
        let is_it = |signed: &&Signed| signed.hash == receipt.transaction_hash;
        let Some(mined) = flight.sent.iter().find(is_it) else {
            return;
        };
        let mut purse = self.purse();
        purse.pay(mined.nonce, receipt);
        purse.landed.push_back(mined.clone());
        if purse.landed.len() > LANDED_MAX {
            purse.landed.pop_front();
        }
    }

    /// Upon a reorganisation: what was in blocks that are gone goes out once more, as it was, in its order. Returns how many.
    pub(crate) async fn send_again(&self, way: Way<'_>) -> Result<usize, ChainError> {
        let landed: Vec<Signed> = {
            let mut purse = self.purse();
            purse.resent = Some(Instant::now());
            purse.landed.iter().cloned().collect()
        };
        let mut again = 0;
        for Signed { hash, raw, .. } in landed {
            let asked = way.endpoints.first();
            let found: Option<Value> = asked.ask(RECEIPT, json!([hash])).await?;
            if found.is_none() {
                // whoever refuses it has it, or the chain has gone another way: the contract is asked, not the receipt
                let _ = way.endpoints.publish(&raw, hash).await?;
                again += 1;
            }
        }
        Ok(again)
    }

    async fn launch<'a>(&'a self, way: Way<'_>, order: &Order) -> Result<Flight<'a>, ChainError> {
        const METHOD: &str = "eth_sendRawTransaction";
        let cost = self.cost(way, order).await?;
        let mut market = Fees {
            max: cost.fee_wei,
            tip: cost.tip_wei,
        };
        // every version that ever went out: whoever says no may have handed it on all the same
        let mut out: Vec<Signed> = Vec::new();
        for turn in 0.. {
            let mined = way.endpoints.nonce(self.address()).await?;
            if let Some(sent) = self.among(way, &out).await {
                return Ok(sent);
            }
            self.settle(way, mined).await;
            let (nonce, least) = self.purse().hold(mined);
            let feared = self.purse().budget.feared(nonce);
            let held = Held {
                wallet: self,
                nonce,
            };
            // pools forget: what came close to our limit, and is gone, must not keep this wallet from ever sending again
            let least = least.unwrap_or_default().at_most(FEE_MAX);
            let mut flight = Flight {
                fees: least.or(market),
                held: Some(held),
                gas: cost.gas,
                sent: Vec::new(),
            };
            let asked = way.endpoints.first();
            let fault = match self.offer(way, order, &mut flight).await? {
                Ok(()) => return Ok(flight),
                Err(fault) => fault,
            };
            out.append(&mut flight.sent);
            self.purse().budget.calm(nonce, feared);
            let said = fault.message.to_lowercase();
            // another transaction of this wallet is in the way, or the endpoint counts otherwise than the chain
            let under = said.contains("underpriced");
            if under {
                market = flight.fees.raised();
            }
            // ether that goes along is never sent under a second nonce: it would be paid twice
            let again = under || said.contains("nonce too") && order.value_wei == 0;
            if !again || turn >= OFFERS_MAX {
                let broke = self.is_broke(way, order, cost).await;
                let why =
                    broke.unwrap_or_else(|| refused(asked, self.address(), order, METHOD, &fault));
                if matches!(why, ChainError::NoGas { .. }) {
                    self.purse().nonces.unpaid(nonce);
                }
                return Err(why);
            }
            way.endpoints.pass_over(asked);
        }
        unreachable!("the loop ends by itself")
    }

    /// Asks what they cost of which nobody has told it.
    async fn settle(&self, way: Way<'_>, mined: u64) {
        let untold = self.purse().untold(mined);
        for (nonce, versions) in untold {
            let asked = way.endpoints.first();
            let found = receipt(way.endpoints, asked, versions.into_iter()).await;
            match found {
                Ok(Some(receipt)) => self.purse().pay(nonce, &receipt),
                // another process has this key, or a crash took the hash along
                Ok(None) => self.purse().budget.forget(nonce),
                // it is asked again before the next transaction
                Err(_) => {}
            }
        }
    }

    /// One of these is in a block: it is what we wait for.
    async fn among(&self, way: Way<'_>, out: &[Signed]) -> Option<Flight<'_>> {
        if out.is_empty() {
            return None;
        }
        for asked in way.endpoints.all() {
            if let Ok(Some(_)) = receipt(way.endpoints, asked, hashes(out)).await {
                return Some(Flight {
                    held: None,
                    gas: 0,
                    fees: Fees::default(),
                    sent: out.to_vec(),
                });
            }
        }
        None
    }

    /// Endpoints have many words for an empty purse; its balance has one.
    async fn is_broke(&self, way: Way<'_>, order: &Order, cost: Cost) -> Option<ChainError> {
        let account = [json!(self.address().to_string())];
        let balance = way.endpoints.at_newest("eth_getBalance", &account).await;
        let balance = balance.ok().map(|found: U256| convert::wei(found))?;
        let needed = cost.most_wei().saturating_add(order.value_wei);
        (balance < needed).then(|| ChainError::NoGas {
            wallet: self.address(),
            function: order.function,
            why: format!("it needs {needed} wei and holds {balance}"),
        })
    }

    /// Sign at these fees and tell everybody. The inner fault: nobody takes it.
    async fn offer(
        &self,
        way: Way<'_>,
        order: &Order,
        flight: &mut Flight<'_>,
    ) -> Result<Result<(), Fault>, ChainError> {
        let fees = flight.fees;
        if fees.max > FEE_MAX {
            return Err(too_dear(way.endpoints.first(), order.function, fees.max));
        }
        let Some(nonce) = flight.held.as_ref().map(|held| held.nonce) else {
            return Ok(Ok(()));
        };
        self.charge(order, nonce, flight)?;
        let tx = TxEip1559 {
            chain_id: way.chain_id,
            nonce,
            gas_limit: flight.gas,
            max_fee_per_gas: fees.max,
            max_priority_fee_per_gas: fees.tip.min(fees.max),
            to: order.to,
            value: U256::from(order.value_wei),
            input: order.input.clone(),
            ..TxEip1559::default()
        };
        let signature = self
            .signer
            .sign_hash_sync(&tx.signature_hash())
            .expect("a local key signs every digest");
        let tx = TxEnvelope::from(tx.into_signed(signature));
        let (hash, raw) = (*tx.tx_hash(), Bytes::from(tx.encoded_2718()));
        self.purse().nonces.signed(nonce, fees);
        self.purse().budget.send(nonce, hash);
        let signed = Signed {
            nonce,
            hash,
            raw: raw.clone(),
        };
        flight.sent.push(signed);
        way.endpoints.publish(&raw, hash).await
    }

    fn charge(&self, order: &Order, nonce: u64, flight: &Flight<'_>) -> Result<(), ChainError> {
        let most = flight.fees.max.saturating_mul(flight.gas.into());
        let mut purse = self.purse();
        let budget = &mut purse.budget;
        let charged = budget.fear(unix_s(), nonce, most);
        charged.map_err(|(needed, left)| ChainError::OverBudget {
            wallet: self.address(),
            function: order.function,
            needed,
            left,
            budget: budget.wei_a_day,
        })
    }

    /// What this would cost now.
    pub(crate) async fn cost(&self, way: Way<'_>, order: &Order) -> Result<Cost, ChainError> {
        cost(way, self.address(), order).await
    }

    /// Look for any version of it until it is in a block; offer it again, for more, while it is not.
    async fn landed(
        &self,
        way: Way<'_>,
        order: &Order,
        flight: &mut Flight<'_>,
    ) -> Result<Receipt, ChainError> {
        let deadline = Instant::now() + way.pace.give_up;
        let mut again = Instant::now() + way.pace.again;
        let (mut pause, mut failed) = (POLL_FIRST, 0);
        // each in turn: one that says "nothing yet" for ever must not be the only one that is asked
        for asked in way.endpoints.in_turn() {
            match receipt(way.endpoints, asked, hashes(&flight.sent)).await {
                Ok(Some(receipt)) => return Ok(receipt),
                Ok(None) => failed = 0,
                Err(why) => {
                    failed += 1;
                    // all had their turn: whoever sent it looks at the contract
                    if failed >= way.endpoints.count() {
                        return Err(why);
                    }
                }
            }
            let now = Instant::now();
            if now + pause > deadline {
                let tx = flight.sent.last().expect("it was sent").hash;
                return Err(ChainError::Unmined {
                    function: order.function,
                    tx: convert::hash(tx),
                    waited_s: way.pace.give_up.as_secs(),
                    rpc: way.endpoints.first().shown(),
                });
            }
            if now >= again {
                again = now + way.pace.again;
                let market = market(way, order.function).await;
                let offered = flight.fees;
                flight.fees = offered.raised().or(market.unwrap_or_default());
                // too dear, over the budget, or mined this moment: the one before it stays out
                if !matches!(self.offer(way, order, flight).await, Ok(Ok(()))) {
                    flight.fees = offered;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(POLL_MAX);
        }
        unreachable!("the loop ends by itself")
    }

    // Receipts carry no reason: run it again on top of the block before, and of its own, where somebody else may have been first.
    async fn why_reverted(&self, rpc: &Rpc, order: &Order, receipt: &Receipt) -> ChainError {
        let (function, block) = (order.function, receipt.block_number.to::<u64>());
        for top in [block.saturating_sub(1), block] {
            let again = json!([request(self.address(), order), U64::from(top)]);
            if let Ok(Err(fault)) = rpc.try_ask::<Bytes>("eth_call", again).await
                && fault.is_revert()
            {
                let reason = convert::reason(&fault.returned().unwrap_or_default());
                return ChainError::Reverted { function, reason };
            }
        }
        let tx = receipt.transaction_hash;
        let reason =
            format!("transaction {tx} was mined but reverted, and the reason is not available");
        ChainError::Reverted { function, reason }
    }
}

/// This machine's clock.
pub fn unix_s() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    // a clock before 1970 is refused at the start of a node
    since.unwrap_or_default().as_secs()
}
