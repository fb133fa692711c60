//! Finds the transaction that ended a registration, so that trading partners can learn what happened to the member.

use crate::read::Chain;
use crate::read::logs::{MinedLog, logs};
use crate::{ChainError, abi, convert};
use alloy::sol_types::SolEvent as _;
use serde_json::json;
use synod_wire::{Address, Hash, Token};

/// How many blocks are searched. Public endpoints allow this many in one request.
const BLOCKS_MAX: u64 = 1_000;

/// The end of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ending {
    /// The transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// What else it did.
    pub fate: Fate,
}

/// What became of the token whose registration ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has another owner now.
    Transferred(Address),
    /// It does not exist any more.
    Revoked,
    /// Its owner still has it.
    Kept,
}

impl Chain {
    /// The first end of this token's registration in the last 1,000 blocks of `after + 1..=upto`. `None` if no
    /// transaction there names the token; a new KMS root, for example, ends all registrations at once.
    pub async fn ending(
        &self,
        token: Token,
        after: u64,
        upto: u64,
    ) -> Result<Option<Ending>, ChainError> {
        let first = upto.saturating_sub(BLOCKS_MAX - 1);
        let first = first.max(after.saturating_add(1));
        if first > upto {
            return Ok(None);
        }
        let topics = json!([[
            abi::Deactivated::SIGNATURE_HASH,
            abi::Transfer::SIGNATURE_HASH
        ]]);
        let logs = logs(self, &topics, first..=upto).await?;
        let id = convert::to_id(token);
        let ends = |log: &&MinedLog| {
            let event = abi::Deactivated::decode_log_validate(&log.to_log());
            event.is_ok_and(|event| event.tokenId == id)
        };
        let Some(end) = logs.iter().find(ends) else {
            return Ok(None);
        };
        let with_it = logs
            .iter()
            .filter(|log| log.transaction_hash == end.transaction_hash);
        let mut owners = with_it
            .filter_map(|log| abi::Transfer::decode_log_validate(&log.to_log()).ok())
            .filter(|event| event.tokenId == id)
            .map(|event| convert::address(event.to));
        Ok(Some(Ending {
            tx: convert::hash(end.transaction_hash),
            block: end.block_number.to(),
            // After several transfers, the last one counts.
            fate: match owners.next_back() {
                None => Fate::Kept,
                Some(to) if to == Address::ZERO => Fate::Revoked,
                Some(to) => Fate::Transferred(to),
            },
        }))
    }
}
