//! A transaction before it has a nonce, and the fees that it may offer.

use crate::convert;
use alloy::consensus::TxEip1559;
use alloy::primitives::{Bytes, TxKind, U256};
use synod_wire::Address;

/// Price of a transaction, wei per gas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fees {
    /// At most, tip included.
    pub max: u128,
    /// The part for the block's producer.
    pub tip: u128,
}

impl Fees {
    /// The fees of a replacement. geth requires a tenth more in both fields, so an eighth is enough.
    pub(crate) fn raised(self) -> Self {
        let more = |wei: u128| wei.saturating_add(wei / 8).saturating_add(1);
        Self {
            max: more(self.max),
            tip: more(self.tip),
        }
    }

    /// The maximum of each field.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            max: self.max.max(other.max),
            tip: self.tip.max(other.tip),
        }
    }

    /// Caps both fields.
    pub(crate) fn at_most(self, wei: u128) -> Self {
        Self {
            max: self.max.min(wei),
            tip: self.tip.min(wei),
        }
    }
}

/// A call, payment or deployment to be sent.
pub(crate) struct Request {
    /// What it does, for errors.
    pub function: &'static str,
    /// The recipient, or none for a deployment.
    pub to: TxKind,
    /// The ether to transfer.
    pub value_wei: u128,
    /// Encoded call.
    pub input: Bytes,
    /// Whether it takes the nonce of a pending transaction.
    pub replaces_pending: bool,
}

impl Request {
    /// A call that carries no ether.
    pub(crate) fn call(function: &'static str, to: Address, input: Vec<u8>) -> Self {
        Self {
            function,
            to: TxKind::Call(convert::to_address(to)),
            value_wei: 0,
            input: input.into(),
            replaces_pending: false,
        }
    }

    /// The unsigned transaction.
    pub(crate) fn transaction(&self, chain_id: u64, nonce: u64, gas: u64, fees: Fees) -> TxEip1559 {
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
