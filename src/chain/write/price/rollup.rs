//! The fees that the OP Stack charges on top of gas, from its `GasPriceOracle` predeploy. Other chains have no code at
//! that address. Arbitrum needs nothing here, because its gas estimates include the L1 cost.

use crate::ChainError;
use crate::rpc::Rpc;
use alloy::consensus::{SignableTransaction as _, TxEip1559};
use alloy::primitives::{Bytes, U256};
use alloy::sol_types::SolCall;
use serde_json::json;

const ORACLE: &str = "0x420000000000000000000000000000000000000f";
/// The size of a typical transaction of a node, in bytes.
const TYPICAL_LEN: u128 = 1_000;

alloy::sol! {
    function getL1Fee(bytes unsignedTx) external view returns (uint256);
    function getL1FeeUpperBound(uint256 unsignedTxSize) external view returns (uint256);
    function getOperatorFee(uint256 gasUsed) external view returns (uint256);
}

/// The L1 data fee and the operator fee of a transaction.
pub(super) async fn fee_wei(rpc: &Rpc, tx: &TxEip1559) -> Result<u128, ChainError> {
    let call = getL1FeeCall::new((tx.encoded_for_signing().into(),));
    let Some(l1_fee) = ask(rpc, call.abi_encode()).await? else {
        return Ok(0);
    };
    let call = getOperatorFeeCall::new((U256::from(tx.gas_limit),));
    let operator_fee = ask(rpc, call.abi_encode()).await?;
    Ok(l1_fee.saturating_add(operator_fee.unwrap_or(0)))
}

/// The L1 data fee for each byte of a transaction that does not compress.
pub(super) async fn fee_per_byte_wei(rpc: &Rpc) -> Result<u128, ChainError> {
    let call = getL1FeeUpperBoundCall::new((U256::from(TYPICAL_LEN),));
    let fee = ask(rpc, call.abi_encode()).await?;
    Ok(fee.unwrap_or(0).div_ceil(TYPICAL_LEN))
}

/// `None` if the chain has no oracle, or one that predates this function.
async fn ask(rpc: &Rpc, data: Vec<u8>) -> Result<Option<u128>, ChainError> {
    const METHOD: &str = "eth_call";
    let params = json!([{ "to": ORACLE, "data": Bytes::from(data) }, "latest"]);
    match rpc.try_ask::<Bytes>(METHOD, params).await? {
        Ok(word) if word.len() == 32 => Ok(Some(U256::from_be_slice(&word).saturating_to())),
        Ok(_) => Ok(None),
        Err(fault) if fault.is_revert() => Ok(None),
        Err(fault) => Err(rpc.refused(METHOD, &fault)),
    }
}
