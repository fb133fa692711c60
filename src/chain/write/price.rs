//! Quotes a transaction from the gas estimate and the latest block's fees, within fixed limits. An endpoint that
//! refuses may be lying, so the others are always asked too.

mod rollup;

use crate::read::block::{Head, unix_s};
use crate::rpc::{Fault, Network, Rpc, both_ok, words};
use crate::write::{Fees, Request};
use crate::{ChainError, convert};
use alloy::primitives::{TxKind, U64, U256};
use serde::Deserialize;
use serde_json::{Value, json};
use synod_wire::Address;

/// The most that one transaction may cost: 12 ether. The limit is in wei and not in gas, because gas is repriced
/// (EIP-8037) and Arbitrum adds its L1 cost to it. The daily budget and the owner's approval are tighter limits.
const COST_MAX: u128 = 12_000_000_000_000_000_000;
/// A transaction cannot cap its rollup fee, so this multiple of the current fee is reserved.
pub(crate) const ROLLUP_MARGIN: u128 = 2;
/// Quotes of honest endpoints differ by less than this factor.
const SPREAD_MAX: u128 = 2;
/// Most wei per gas that we sign: 2,000 gwei.
pub(crate) const FEE_MAX: u128 = 2_000_000_000_000;

/// What a transaction would cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The gas limit, including a margin.
    pub gas: u64,
    /// Wei per gas at most.
    pub fee_wei: u128,
    /// The part of it that goes to the block's producer.
    pub tip_wei: u128,
}

impl Cost {
    /// All of the gas at the highest price.
    pub fn most_wei(&self) -> u128 {
        self.fee_wei.saturating_mul(self.gas.into())
    }
}

/// The terms of a transaction, with the fees that a rollup charges on top of gas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quote {
    pub cost: Cost,
    /// The gas estimate without a margin.
    estimate: u64,
    /// The current L1 data fee and operator fee.
    rollup_fee_wei: u128,
}

impl Quote {
    pub(crate) fn fees(&self) -> Fees {
        Fees {
            max: self.cost.fee_wei,
            tip: self.cost.tip_wei,
        }
    }

    /// The same transaction with other fees.
    pub(crate) fn at(mut self, fees: Fees) -> Self {
        (self.cost.fee_wei, self.cost.tip_wei) = (fees.max, fees.tip);
        self
    }

    pub(crate) fn rollup_reserve_wei(&self) -> u128 {
        self.rollup_fee_wei.saturating_mul(ROLLUP_MARGIN)
    }

    /// All of the gas at the highest fee, plus the reserve for rollup fees.
    pub(crate) fn most_wei(&self) -> u128 {
        self.cost
            .most_wei()
            .saturating_add(self.rollup_reserve_wei())
    }

    /// Whether the margins of this quote still cover a newer one.
    #[cfg(feature = "operator")]
    pub(crate) fn covers(&self, newer: &Self) -> bool {
        let base_fee_wei = newer.cost.fee_wei.saturating_sub(newer.cost.tip_wei) / 2;
        newer.estimate <= self.cost.gas
            && base_fee_wei <= self.cost.fee_wei
            && newer.rollup_fee_wei <= self.rollup_reserve_wei()
    }
}

/// Where a quote gets its rollup fee.
#[derive(Clone, Copy)]
pub(crate) enum RollupFee {
    /// From the chain's fee oracle.
    Ask,
    /// So many wei, without a request.
    Assume(u128),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LatestBlock {
    #[serde(flatten)]
    head: Head,
    gas_limit: Option<U64>,
}

/// Converts an endpoint's error. Insufficient funds become `NoGas`.
pub(crate) fn refused(
    rpc: &Rpc,
    from: Address,
    request: &Request,
    method: &'static str,
    fault: &Fault,
) -> ChainError {
    let text = fault.message.to_lowercase();
    if ["insufficient funds", "insufficientfunds", "lack of funds"]
        .iter()
        .any(|phrase| text.contains(phrase))
    {
        return ChainError::NoGas {
            wallet: from,
            function: request.function,
            why: words(&fault.message),
        };
    }
    rpc.refused(method, fault)
}

/// Quotes a request at the median of the endpoints, so one liar can neither inflate the cost nor make it run out of
/// gas. It fails only if more endpoints refuse than answer.
pub(crate) async fn quote(
    network: Network<'_>,
    from: Address,
    request: &Request,
    rollup: RollupFee,
) -> Result<Quote, ChainError> {
    let endpoints = network.endpoints;
    let results = endpoints.survey(
        |asked| quote_of(asked, network, from, request, rollup),
        alike,
    );
    let (quotes, refusals) = partition(results.await);
    if refusals.len() > quotes.len() {
        // A rejection is more informative than an outage.
        let (mut rejections, mut other): (Vec<_>, Vec<_>) =
            refusals.into_iter().partition(is_rejection);
        return Err(rejections.pop().or(other.pop()).expect("more than none"));
    }
    let fees = median_fees(quotes.iter().map(Quote::fees));
    Ok(Quote {
        cost: Cost {
            gas: upper_median(quotes.iter().map(|quote| quote.cost.gas).collect()),
            fee_wei: fees.max,
            tip_wei: fees.tip,
        },
        estimate: upper_median(quotes.iter().map(|quote| quote.estimate).collect()),
        rollup_fee_wei: upper_median(quotes.iter().map(|quote| quote.rollup_fee_wei).collect()),
    })
}

fn is_rejection(why: &ChainError) -> bool {
    matches!(why, ChainError::Reverted { .. } | ChainError::NoGas { .. })
}

/// Whether two endpoints agree closely enough that no third is awaited. Of two quotes the higher gas counts, so an
/// inflated one would otherwise exceed the budget or the block whenever an honest endpoint is slow.
fn alike(one: &Result<Quote, ChainError>, other: &Result<Quote, ChainError>) -> bool {
    let near = |a: u128, b: u128| a.max(b) <= a.min(b).saturating_mul(SPREAD_MAX);
    match (one, other) {
        (Ok(a), Ok(b)) => {
            near(a.cost.gas.into(), b.cost.gas.into())
                && near(a.cost.fee_wei, b.cost.fee_wei)
                && near(a.rollup_fee_wei, b.rollup_fee_wei)
        }
        (Err(a), Err(b)) => is_rejection(a) && is_rejection(b),
        (Ok(_), Err(_)) | (Err(_), Ok(_)) => false,
    }
}

/// The gas and the fees of a request, without rollup fees.
#[cfg(feature = "operator")]
pub(crate) async fn cost(
    network: Network<'_>,
    from: Address,
    request: &Request,
) -> Result<Cost, ChainError> {
    Ok(quote(network, from, request, RollupFee::Assume(0))
        .await?
        .cost)
}

/// One endpoint's quote.
async fn quote_of(
    rpc: &Rpc,
    network: Network<'_>,
    from: Address,
    request: &Request,
    rollup: RollupFee,
) -> Result<Quote, ChainError> {
    let (market, estimate) = tokio::join!(block_and_fees(rpc), estimate(rpc, from, request));
    let (block, fees) = market?;
    block.head.fresh(rpc, network.pace.stale, unix_s())?;
    let estimate = estimate?;
    let gas = with_margin(estimate, block.gas_limit.map_or(u64::MAX, |gas| gas.to()));
    within_limits(
        rpc,
        request.function,
        fees,
        fees.max.saturating_mul(gas.into()),
    )?;
    let rollup_fee_wei = match rollup {
        RollupFee::Assume(wei) => wei,
        RollupFee::Ask => {
            // The nonce is not known yet, and only its length matters.
            let tx = request.transaction(network.chain_id, u32::MAX.into(), gas, fees);
            rollup::fee_wei(rpc, &tx).await?
        }
    };
    Ok(Quote {
        cost: Cost {
            gas,
            fee_wei: fees.max,
            tip_wei: fees.tip,
        },
        estimate,
        rollup_fee_wei,
    })
}

/// A quarter more than the estimate, since the state may change. The margin alone never exceeds a block's gas limit.
fn with_margin(estimate: u64, block_gas_limit: u64) -> u64 {
    let gas = estimate.saturating_add(estimate / 4);
    gas.min(block_gas_limit).max(estimate)
}

/// What to reserve for each byte of a transaction on a rollup; 0 on other chains, or if no endpoint answers.
pub(crate) async fn rollup_reserve_per_byte(network: Network<'_>) -> u128 {
    let results = network.endpoints.survey(rollup::fee_per_byte_wei, both_ok);
    let (fees, _) = partition(results.await);
    upper_median(fees).saturating_mul(ROLLUP_MARGIN)
}

/// The median of the endpoints' current fees.
pub(crate) async fn market(
    network: Network<'_>,
    function: &'static str,
) -> Result<Fees, ChainError> {
    let results = network
        .endpoints
        .survey(|asked| fees(asked, function), both_ok)
        .await;
    let (prices, mut refusals) = partition(results);
    match refusals.pop().filter(|_| prices.is_empty()) {
        Some(why) => Err(why),
        None => Ok(median_fees(prices.into_iter())),
    }
}

/// Answers and refusals.
fn partition<T>(results: Vec<Result<T, ChainError>>) -> (Vec<T>, Vec<ChainError>) {
    let (mut answers, mut refusals) = (Vec::new(), Vec::new());
    for one in results {
        match one {
            Ok(answer) => answers.push(answer),
            Err(why) => refusals.push(why),
        }
    }
    (answers, refusals)
}

/// The median of each field. A tie takes the lower, because a fee that is too low is raised later.
fn median_fees(fees: impl Iterator<Item = Fees>) -> Fees {
    let (mut max, mut tip): (Vec<_>, Vec<_>) = fees.map(|fees| (fees.max, fees.tip)).unzip();
    max.sort_unstable();
    tip.sort_unstable();
    let place = max.len().saturating_sub(1) / 2;
    Fees {
        max: max.get(place).copied().unwrap_or_default(),
        tip: tip.get(place).copied().unwrap_or_default(),
    }
}

/// A tie takes the higher, because unused gas is free and running out of gas wastes the fee.
fn upper_median<T: Copy + Default + Ord>(mut values: Vec<T>) -> T {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

async fn estimate(rpc: &Rpc, from: Address, request: &Request) -> Result<u64, ChainError> {
    const METHOD: &str = "eth_estimateGas";
    // Some endpoints default to the pending block. There the replaced transaction may have done most of the work.
    let params = match request.replaces_pending {
        true => json!([call_object(from, request), "latest"]),
        false => json!([call_object(from, request)]),
    };
    match rpc.try_ask::<U256>(METHOD, params).await? {
        Ok(estimate) => Ok(estimate.saturating_to()),
        Err(fault) if fault.is_revert() => Err(ChainError::Reverted {
            function: request.function,
            reason: convert::reason(&fault.returned().unwrap_or_default()),
        }),
        Err(fault) => Err(refused(rpc, from, request, METHOD, &fault)),
    }
}

/// The call object of `eth_call` and `eth_estimateGas`.
pub(crate) fn call_object(from: Address, request: &Request) -> Value {
    let mut object = json!({ "from": from.to_string(), "value": U256::from(request.value_wei), "data": request.input });
    if let (TxKind::Call(to), Some(object)) = (request.to, object.as_object_mut()) {
        object.insert("to".to_owned(), json!(to));
    }
    object
}

/// One endpoint's fees.
async fn fees(rpc: &Rpc, function: &'static str) -> Result<Fees, ChainError> {
    let (_, fees) = block_and_fees(rpc).await?;
    within_limits(rpc, function, fees, 0)?;
    Ok(fees)
}

async fn block_and_fees(rpc: &Rpc) -> Result<(LatestBlock, Fees), ChainError> {
    let (block, tip) = tokio::try_join!(
        rpc.ask::<LatestBlock>("eth_getBlockByNumber", json!(["latest", false])),
        rpc.ask::<U256>("eth_maxPriorityFeePerGas", json!([]))
    )?;
    let tip = tip.saturating_to::<u128>();
    let base = block.head.base_fee_per_gas.unwrap_or_default();
    // Twice the base fee lasts for six full blocks.
    let max = base
        .saturating_to::<u128>()
        .saturating_mul(2)
        .saturating_add(tip);
    Ok((block, Fees { max, tip }))
}

/// Rejects a fee per gas or a total cost that is too high to sign.
pub(crate) fn within_limits(
    rpc: &Rpc,
    function: &'static str,
    fees: Fees,
    most_wei: u128,
) -> Result<(), ChainError> {
    let limits = [
        ("wei per gas", FEE_MAX, fees.max),
        ("wei", COST_MAX, most_wei),
    ];
    match limits.into_iter().find(|(_, max, found)| found > max) {
        None => Ok(()),
        Some((what, max, found)) => Err(ChainError::TooExpensive {
            function,
            what,
            max,
            found,
            rpc: rpc.shown(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_endpoint_of_three_cannot_inflate_fees_or_lower_the_gas_limit() {
        let price = |max| Fees { max, tip: max / 10 };
        let results = |all: &[u128]| median_fees(all.iter().map(|max| price(*max))).max;
        assert_eq!(results(&[20, 900_000, 21]), 21);
        assert_eq!(results(&[20, 0, 21]), 20);
        assert_eq!(results(&[900_000, 20]), 20);
        assert_eq!(results(&[7]), 7);
        assert_eq!(upper_median(vec![100, 70, 101]), 100);
        assert_eq!(upper_median(vec![70, 100]), 100);
        assert_eq!(upper_median(vec![5_000_000, 100, 101]), 101);
    }
}
