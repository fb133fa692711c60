//! Every signed version of one transaction. Any of them may be mined, so none is ever dropped.

use crate::ChainError;
use crate::write::{Fees, Receipt};
use alloy::primitives::{B256, Bytes};

/// An encoded, signed transaction.
#[derive(Clone)]
pub(super) struct Signed {
    pub nonce: u64,
    pub hash: B256,
    pub raw: Bytes,
}

/// One signed version of the transaction.
pub(super) struct Version {
    pub signed: Signed,
    pub fees: Fees,
    /// Whether an endpoint has acknowledged it.
    pub accepted: bool,
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Versions(Vec<Version>);

impl Versions {
    pub(super) fn all(&self) -> &[Version] {
        &self.0
    }

    /// Makes this the latest version and returns its index. `on_new` gets the hash unless it was signed before.
    pub(super) fn push(&mut self, signed: Signed, fees: Fees, on_new: impl FnOnce(B256)) -> usize {
        let version = match self.0.iter().position(|old| old.signed.hash == signed.hash) {
            Some(index) => self.0.remove(index),
            None => {
                on_new(signed.hash);
                Version {
                    signed,
                    fees,
                    accepted: false,
                }
            }
        };
        self.0.push(version);
        self.0.len() - 1
    }

    pub(super) fn mark_accepted(&mut self, index: usize) {
        self.0[index].accepted = true;
    }

    /// The index of the version that is most likely to be mined: the latest accepted one, or else the latest.
    pub(super) fn likeliest(&self) -> usize {
        let accepted = self.0.iter().rposition(|version| version.accepted);
        accepted.unwrap_or(self.0.len().saturating_sub(1))
    }

    /// The hashes to ask for: the likeliest version and one other in rotation, or all of them in the last poll.
    pub(super) fn candidates(&self, turn: usize, last: bool) -> Vec<B256> {
        let mut others: Vec<B256> = self.0.iter().map(|v| v.signed.hash).collect();
        let mut hashes = vec![others.remove(self.likeliest())];
        if last {
            hashes.extend(others);
        } else if !others.is_empty() {
            hashes.push(others[turn % others.len()]);
        }
        hashes
    }

    pub(super) fn mined(&self, receipt: &Receipt) -> &Signed {
        let mut signed = self.0.iter().map(|version| &version.signed);
        let mined = signed.find(|signed| signed.hash == receipt.transaction_hash);
        mined.expect("a receipt is checked against the hash that was asked for")
    }

    /// Adds the hash of the signed transaction, if there is one, to the text of an error.
    pub(super) fn with_hash(&self, mut error: ChainError) -> ChainError {
        let Some(version) = self.0.get(self.likeliest()) else {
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
