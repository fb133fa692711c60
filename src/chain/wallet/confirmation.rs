//! Waits for a signed transaction. No error ends the wait before its deadline.

use super::sender::{Policy, Sender};
use crate::convert;
use crate::error::ChainError;
use crate::price::{market, request};
use crate::receipt::{Receipt, mined_nonce, receipt};
use alloy::primitives::{B256, Bytes, U64};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The first pauses between polls, for chains that mine at once or several times a second.
const FIRST_PAUSES: [Duration; 3] = [
    Duration::from_millis(25),
    Duration::from_millis(225),
    Duration::from_millis(500),
];
const PAUSE: Duration = Duration::from_secs(1);
/// Half of this is added to the mean failover time.
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
/// The interval between broadcasts while no endpoint has accepted the transaction.
const RESEND_EVERY: Duration = Duration::from_secs(1);

impl Sender<'_> {
    /// Polls the endpoints in turn, each at least once, until a version is in a block or `patience` has passed.
    pub async fn wait(&mut self, patience: Duration) -> Option<Receipt> {
        let (endpoints, start) = (self.way.endpoints, Instant::now());
        let (mut sent_at, mut priced_at) = (start, start);
        let (mut found, mut deadline) = (None, start + patience);
        for (round, asked) in endpoints.in_turn().enumerate() {
            let late = Instant::now() >= deadline;
            if found.is_none() {
                let hashes = self.candidates(round / endpoints.count(), late);
                (found, self.receipt_error) = match receipt(endpoints, asked, &hashes).await {
                    Ok(receipt) => (receipt, None),
                    Err(why) => (None, Some(why)),
                };
            }
            if let Some(receipt) = &found {
                deadline = start + self.way.pace.give_up;
                if self.state_includes(receipt).await || Instant::now() >= deadline {
                    break;
                }
            } else if late && round + 1 >= endpoints.count() {
                break;
            } else if self.rebroadcast && !late {
                let likeliest = self.likeliest();
                if priced_at.elapsed() >= self.way.pace.again {
                    let index = self.replacement().await;
                    self.broadcast(index).await;
                    (sent_at, priced_at) = (Instant::now(), Instant::now());
                } else if !self.versions[likeliest].accepted && sent_at.elapsed() >= RESEND_EVERY {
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
            Policy::Election => ELECTION_PAUSE,
            Policy::Routine | Policy::Optional | Policy::Approved { .. } => PAUSE,
        };
        FIRST_PAUSES.get(round).copied().unwrap_or(steady)
    }

    /// The hashes to ask for: the likeliest version and one other in rotation, or all of them in the last poll.
    fn candidates(&self, turn: usize, last: bool) -> Vec<B256> {
        let mut others: Vec<B256> = self.versions.iter().map(|v| v.signed.hash).collect();
        let mut hashes = vec![others.remove(self.likeliest())];
        if last {
            hashes.extend(others);
        } else if !others.is_empty() {
            hashes.push(others[turn % others.len()]);
        }
        hashes
    }

    /// Whether the latest state includes the transaction. A receipt can arrive earlier, and the caller would then read
    /// an old nonce, balance or contract. An election does not wait, because the node watches for its result.
    async fn state_includes(&self, receipt: &Receipt) -> bool {
        if self.policy == Policy::Election {
            return true;
        }
        let nonce = self.versions[self.index_of(receipt)].signed.nonce;
        let next = mined_nonce(self.way.endpoints, self.wallet.address()).await;
        next.is_ok_and(|next| next > nonce)
    }

    fn index_of(&self, receipt: &Receipt) -> usize {
        let hash = receipt.transaction_hash;
        let index = self.versions.iter().position(|v| v.signed.hash == hash);
        index.expect("a receipt is checked against the hash that was asked for")
    }

    /// Signs a version with higher fees, if the policy, the limits and the budget allow it. Returns what to broadcast.
    async fn replacement(&mut self) -> usize {
        let current = self.likeliest();
        if matches!(self.policy, Policy::Approved { .. }) {
            return current;
        }
        let market = market(self.way, self.order.function).await;
        let (version, market) = (&self.versions[current], market.unwrap_or_default());
        let fees = version.fees.raised().or(market);
        if !self.policy.may_raise_to(fees, market) {
            return current;
        }
        self.sign(version.signed.nonce, fees).unwrap_or(current)
    }

    /// Books the cost, and turns a reverted transaction into an error.
    pub async fn conclude(&self, receipt: Receipt) -> Result<Receipt, ChainError> {
        let mined = self.versions[self.index_of(&receipt)].signed.clone();
        self.wallet.purse().book(mined, &receipt);
        if receipt.status.to::<u64>() == 1 {
            return Ok(receipt);
        }
        let (tx, block) = (receipt.transaction_hash, receipt.block_number.to());
        let reason = self.revert_reason(block).await;
        let reason = reason.unwrap_or_else(|| "the reason is not available".to_owned());
        Err(ChainError::Reverted {
            function: self.order.function,
            reason: format!("{reason}; transaction {tx} was mined and reverted"),
        })
    }

    /// Receipts carry no reason, so this repeats the call on the previous block. It also tries the transaction's own
    /// block, where another transaction may have come first.
    async fn revert_reason(&self, block: u64) -> Option<String> {
        let call = request(self.wallet.address(), self.order);
        let endpoints = self.way.endpoints;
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
