//! Tries every method that a node needs on each endpoint, for `synod doctor`. No transaction is sent.

use crate::read::ChainSettings;
use crate::read::block::{BLOCK, head, unix_s};
use crate::rpc::{Class, LOG_RANGES, Rpc, SEND, expect_chain};
use crate::{ChainError, abi};
use alloy::primitives::{Address, B256, Bytes, U64};
use alloy::sol_types::SolCall as _;
use futures_util::future::join_all;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::Instant;

/// How far back state is probed. A node reads past blocks to check entries that it receives late.
const HISTORY_BLOCKS: u64 = 64;

/// What the probe found out about one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Scheme, host and port.
    pub endpoint: String,
    /// Why a node cannot rely on this endpoint. Empty if it can.
    pub failures: Vec<String>,
    /// Limits that a node works around.
    pub limits: Vec<String>,
}

/// One report for each endpoint, in the configured order. A node needs state that is `confirmations` blocks old.
pub async fn endpoints(
    settings: &ChainSettings,
    confirmations: u64,
) -> Result<Vec<Report>, ChainError> {
    let endpoints = settings.endpoints()?;
    let reports = endpoints.all().map(|rpc| async move {
        let mut report = Report {
            endpoint: rpc.shown(),
            ..Report::default()
        };
        if let Err(why) = probe(rpc, settings, confirmations, &mut report).await {
            report.failures.push(brief(&why));
        }
        report.limits.extend(rate_limit(rpc));
        report
    });
    Ok(join_all(reports).await)
}

async fn probe(
    rpc: &Rpc,
    settings: &ChainSettings,
    confirmations: u64,
    report: &mut Report,
) -> Result<(), ChainError> {
    expect_chain(rpc, settings.chain_id).await?;
    let latest = head(rpc).await?;
    latest.fresh(rpc, settings.pace.stale, unix_s())?;
    let (block, contract) = (latest.block(), settings.contract.to_string());
    let (number, account) = (U64::from(block.number), Address::ZERO);
    let office = json!({ "to": contract, "data": Bytes::from(abi::officeCall {}.abi_encode()) });
    let requests = [
        ("eth_blockNumber", json!([])),
        (BLOCK, json!([number, false])),
        ("eth_getCode", json!([contract, "latest"])),
        (
            "eth_call",
            json!([office, { "blockHash": block.hash.to_string() }]),
        ),
        ("eth_getBalance", json!([account, number])),
        ("eth_getTransactionCount", json!([account, number])),
        ("eth_estimateGas", json!([office])),
        ("eth_maxPriorityFeePerGas", json!([])),
        ("eth_getTransactionReceipt", json!([B256::ZERO])),
        // One byte is no transaction, so an endpoint that serves the method rejects it as malformed.
        (SEND, json!(["0x02"])),
    ];
    // Sent together, like a node's requests during an election, so that a tight rate limit shows.
    let tried = requests.map(|(method, params)| try_method(rpc, method, params));
    let failed = join_all(tried).await.into_iter().filter_map(Result::err);
    report.failures.extend(failed.map(|why| brief(&why)));

    let state = |depth: u64| {
        let old = U64::from(block.number.saturating_sub(depth));
        rpc.ask::<IgnoredAny>("eth_getBalance", json!([account, old]))
    };
    if let Err(why) = state(confirmations).await {
        let text = format!("no state from {confirmations} blocks ago, which --confirmations needs");
        report.failures.push(format!("{text} ({})", brief(&why)));
    } else if state(HISTORY_BLOCKS).await.is_err() {
        let text = format!("no state from {HISTORY_BLOCKS} blocks ago");
        report.limits.push(text);
    }
    let filter = json!({ "address": contract, "topics": [B256::ZERO] });
    let logs = rpc
        .newest_logs::<IgnoredAny>(&filter, 0..=block.number)
        .await;
    let range = rpc.health().log_range(Instant::now());
    match logs {
        Err(why) => report.limits.push(format!("no logs ({})", brief(&why))),
        Ok(_) if range < LOG_RANGES[0] => {
            let text = format!("eth_getLogs is limited to about {range} blocks");
            report.limits.push(text);
        }
        Ok(_) => {}
    }
    Ok(())
}

async fn try_method(rpc: &Rpc, method: &'static str, params: Value) -> Result<(), ChainError> {
    let Err(fault) = rpc.try_ask::<IgnoredAny>(method, params).await? else {
        return Ok(());
    };
    let is_expected = match fault.class(method) {
        Class::Permanent => method == SEND,
        // geth answers like this for any unknown transaction while it builds its index.
        Class::Deferred => fault.message.contains("indexing"),
        _ => false,
    };
    if is_expected {
        return Ok(());
    }
    Err(rpc.refused(method, &fault))
}

fn rate_limit(rpc: &Rpc) -> Option<String> {
    let (mut limited, mut all) = (0, 0);
    for (&(_, outcome), count) in &rpc.health().counts {
        all += count;
        if outcome == Class::RateLimited.label() {
            limited += count;
        }
    }
    (limited > 0).then(|| format!("{limited} of {all} requests were rate limited"))
}

/// The error without the endpoint and the advice, which the report gives once.
fn brief(error: &ChainError) -> String {
    match error {
        ChainError::Refused {
            method,
            message: why,
            ..
        }
        | ChainError::Unavailable { method, why, .. }
        | ChainError::BadAnswer { method, why, .. } => format!("{method}: {why}"),
        other => other.to_string(),
    }
}
