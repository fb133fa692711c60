//! Reads transaction receipts and nonces that a quorum of endpoints confirms.

use crate::rpc::{Endpoints, Rpc};
use crate::{ChainError, convert};
use alloy::primitives::{B256, Log, U64, U256};
use serde::Deserialize;
use serde_json::json;
use synod_wire::{Address, Hash};

const RECEIPT: &str = "eth_getTransactionReceipt";

/// A transaction's receipt. The wallet returns one only after checking `status`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Receipt {
    /// Its hash.
    pub transaction_hash: B256,
    /// Its block.
    pub block_number: U64,
    /// 1 means success.
    pub status: U64,
    /// Gas that was paid.
    pub gas_used: U64,
    /// Wei per gas.
    #[serde(default)]
    pub effective_gas_price: U256,
    /// The contract that it deployed.
    #[cfg(feature = "operator")]
    pub contract_address: Option<alloy::primitives::Address>,
    /// The logs that it emitted.
    pub logs: Vec<Log>,
    /// Zero or null in a preconfirmation, such as Base's flashblocks give before the block is sealed.
    block_hash: Option<B256>,
    /// The remaining fields exist only on the OP Stack.
    l1_fee: Option<U256>,
    operator_fee_scalar: Option<U256>,
    operator_fee_constant: Option<U256>,
    /// Present since the Jovian upgrade, which changed the unit of `operator_fee_scalar`.
    da_footprint_gas_scalar: Option<U256>,
}

impl Receipt {
    /// Everything that the sender paid, except the value.
    pub(crate) fn paid_wei(&self) -> u128 {
        let gas = self.gas_used.to::<u128>();
        let execution = gas.saturating_mul(self.effective_gas_price.saturating_to());
        execution.saturating_add(self.rollup_fee_wei())
    }

    /// The L1 data fee and the operator fee, which the OP Stack charges on top of gas.
    pub(crate) fn rollup_fee_wei(&self) -> u128 {
        let number = |field: Option<U256>| field.unwrap_or_default().saturating_to::<u128>();
        let scaled = number(self.operator_fee_scalar).saturating_mul(self.gas_used.to());
        let operator = match self.da_footprint_gas_scalar {
            Some(_) => scaled.saturating_mul(100),
            None => scaled / 1_000_000,
        };
        let operator = operator.saturating_add(number(self.operator_fee_constant));
        operator.saturating_add(number(self.l1_fee))
    }

    /// The address of the contract that it deployed. An error names `rpc`.
    #[cfg(feature = "operator")]
    pub(crate) fn deployed(&self, rpc: &Rpc) -> Result<Address, ChainError> {
        let tx = self.transaction_hash;
        let why = format!("the receipt of {tx} has no contract address");
        let address = self.contract_address.map(convert::address);
        address.ok_or_else(|| rpc.nonsense(RECEIPT, why))
    }

    fn is_sealed(&self) -> bool {
        self.block_hash.is_some_and(|hash| !hash.is_zero())
    }
}

/// Compares the fee and not its fields, because a client may omit a field that is zero.
impl PartialEq for Receipt {
    fn eq(&self, other: &Self) -> bool {
        #[cfg(feature = "operator")]
        if self.contract_address != other.contract_address {
            return false;
        }
        self.transaction_hash == other.transaction_hash
            && (self.block_number, self.status) == (other.block_number, other.status)
            && (self.gas_used, self.paid_wei()) == (other.gas_used, other.paid_wei())
            && self.is_sealed() == other.is_sealed()
            && self.logs == other.logs
    }
}

/// The number of mined transactions of an account, as enough endpoints report it.
pub(crate) async fn mined_nonce(
    endpoints: &Endpoints,
    account: Address,
) -> Result<u64, ChainError> {
    const METHOD: &str = "eth_getTransactionCount";
    // Endpoints at different blocks usually agree on the nonce, which saves the requests that find a common block.
    if endpoints.quorum() > 1 {
        let params = json!([account.to_string(), "latest"]);
        if let Ok(count) = endpoints.ask::<U64>(METHOD, params).await {
            return Ok(count.to());
        }
    }
    endpoints.nonce(account).await
}

/// Like [`receipt`], from the first endpoint that answers.
pub(super) async fn find_receipt(
    endpoints: &Endpoints,
    hashes: &[B256],
) -> Result<Option<Receipt>, ChainError> {
    let mut answer = Ok(None);
    for asked in endpoints.in_turn().take(endpoints.count()) {
        answer = receipt(endpoints, asked, hashes).await;
        if answer.is_ok() {
            break;
        }
    }
    answer
}

/// The receipt of whichever of these transactions is in a sealed block, as enough endpoints report it.
pub(super) async fn receipt(
    endpoints: &Endpoints,
    asked: &Rpc,
    hashes: &[B256],
) -> Result<Option<Receipt>, ChainError> {
    for &hash in hashes {
        let params = json!([hash]);
        let found: Option<Receipt> = asked.ask(RECEIPT, params.clone()).await?;
        let Some(receipt) = found.filter(Receipt::is_sealed) else {
            continue;
        };
        if receipt.transaction_hash != hash {
            let found = receipt.transaction_hash;
            let why = format!("expected the receipt of {hash}, found that of {found}");
            return Err(asked.nonsense(RECEIPT, why));
        }
        endpoints.confirm(asked, RECEIPT, &params, &receipt).await?;
        return Ok(Some(receipt));
    }
    Ok(None)
}

/// A transaction that is in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// The gas that it used.
    pub gas_used: u64,
}

pub(crate) fn sent(receipt: &Receipt) -> Sent {
    Sent {
        tx: convert::hash(receipt.transaction_hash),
        block: receipt.block_number.to(),
        gas_used: receipt.gas_used.to(),
    }
}
