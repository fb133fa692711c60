//! Follows the contract's events without gaps. A reorganisation is reported before the events that replace the reverted
//! ones. A caller that loses its bookmark before saving it reads that page again.
//!
//! A [`Bookmark`] holds blocks that were read, more densely towards the head. Reading resumes at the newest that is
//! still canonical. A page is accepted only if its last block is the same before and after the read.

use crate::read::Chain;
use crate::read::logs::{MinedLog, logs};
use crate::rpc::GET_LOGS;
use crate::{ChainError, abi, convert};
use alloy::primitives::U256;
use alloy::sol_types::SolEventInterface as _;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};
use synod_wire::{BlockRef, Hash};

/// Blocks of one page: what public endpoints allow.
const PAGE_LEN: u64 = 1_000;
/// The newest blocks are read by hash. A backend that lags cuts a range short without an error, but it rejects a
/// hash that it does not know (EIP-234).
const TIP_BLOCKS: u64 = 16;
const TIP_CONCURRENCY: usize = 4;
/// A bookmark holds the ends of the last 64 pages, which are single blocks once it has caught up. Older entries double
/// in distance, to reach beyond any known reorganisation.
const RECENT: usize = 64;
const OLDER: usize = 16;

/// A reader's position. It can be serialised to survive a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// Ascending.
    blocks: Vec<BlockRef>,
}

/// One event of the contract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// Its block.
    pub block: u64,
    /// Hash of that block.
    #[serde(serialize_with = "as_text")]
    pub block_hash: Hash,
    /// Its transaction.
    #[serde(serialize_with = "as_text")]
    pub tx: Hash,
    /// Its index in the block.
    pub index: u64,
    /// `{"Name":{"field":…}}`, as in the contract: ids are numbers, amounts of wei decimal text, the rest hex.
    pub event: Value,
}

/// What is new since a bookmark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContractChanges {
    /// Read up to the newest block.
    Nothing,
    /// The next events. More may follow, so call again.
    Events(Vec<Event>),
    /// A reorganisation reverted everything above this block. Call again.
    TakenBack(u64),
}

impl Bookmark {
    /// Before this block nothing is read.
    pub fn before(block: u64) -> Self {
        let block = BlockRef {
            number: block.saturating_sub(1),
            ..BlockRef::default()
        };
        Self {
            blocks: vec![block],
        }
    }

    /// The last block that was read.
    pub fn read_up_to(&self) -> u64 {
        self.blocks.last().map_or(0, |block| block.number)
    }

    fn push(&mut self, block: BlockRef) {
        self.blocks.push(block);
        let old = self.blocks.len().saturating_sub(RECENT);
        if old > OLDER {
            // Drop every second old entry, but keep the first, where reading began.
            let mut place = 0;
            self.blocks.retain(|_| {
                place += 1;
                place == 1 || place > old || place % 2 == 0
            });
        }
    }
}

impl Chain {
    /// The next events after the bookmark, which moves on. `depth` blocks at the end are left for later.
    pub async fn news(
        &self,
        mark: &mut Bookmark,
        depth: u64,
    ) -> Result<ContractChanges, ChainError> {
        if let Some(news) = self.rewind(mark).await? {
            return Ok(news);
        }
        let first = mark.read_up_to() + u64::from(!mark.blocks.is_empty());
        let head = self.head().await?.number;
        let newest = head.saturating_sub(depth);
        if first > newest {
            return Ok(ContractChanges::Nothing);
        }
        let last = newest.min(first + PAGE_LEN - 1);
        let end = self.block(last).await?;
        let tip = (head + 1).saturating_sub(TIP_BLOCKS).clamp(first, last + 1);
        let mut found = Vec::new();
        if first < tip {
            found = logs(self, &json!([]), first..=tip - 1).await?;
        }
        let blocks = stream::iter(tip..=last).map(|number| self.logs_by_hash(number));
        let mut blocks = blocks.buffered(TIP_CONCURRENCY);
        while let Some(logs) = blocks.next().await {
            found.extend(logs?);
        }
        match (end, self.block(last).await?) {
            (Some(before), Some(after)) if before == after => mark.push(after),
            // The chain was reorganised during the read.
            _ => return Ok(ContractChanges::Events(Vec::new())),
        }
        let events = found.iter().map(event).collect::<Result<_, _>>();
        events
            .map(ContractChanges::Events)
            .map_err(|why: String| self.nonsense(GET_LOGS, why))
    }

    async fn logs_by_hash(&self, number: u64) -> Result<Vec<MinedLog>, ChainError> {
        let block = self.block(number).await?.ok_or_else(|| {
            let why = format!("block {number} was reported earlier and is now missing");
            self.rpc().unavailable(GET_LOGS, why)
        })?;
        let filter =
            json!({ "address": self.contract().to_string(), "blockHash": block.hash.to_string() });
        let mut logs: Vec<MinedLog> = self.endpoints().ask(GET_LOGS, json!([filter])).await?;
        logs.retain(|log| log.is_from(self) && convert::hash(log.block_hash) == block.hash);
        Ok(logs)
    }

    /// Removes reverted blocks from the bookmark. `None` if there are none and reading can continue.
    async fn rewind(&self, mark: &mut Bookmark) -> Result<Option<ContractChanges>, ChainError> {
        let mut reorganised = false;
        // The bookmark changes only at the end, so that a caller that retries after an error still gets the news.
        let mut kept = mark.blocks.as_slice();
        while let Some((last, earlier)) = kept.split_last() {
            // The starting point has no hash.
            if last.hash == Hash([0; 32]) {
                break;
            }
            match self.block(last.number).await? {
                Some(now) if now.hash == last.hash => break,
                // The endpoint may lag, or its chain may still grow, so a missing block reverts nothing yet.
                None if !reorganised => return Ok(Some(ContractChanges::Nothing)),
                Some(_) | None => reorganised = true,
            }
            kept = earlier;
        }
        let len = kept.len();
        mark.blocks.truncate(len);
        Ok(reorganised.then(|| ContractChanges::TakenBack(mark.read_up_to())))
    }
}

fn event(log: &MinedLog) -> Result<Event, String> {
    let decoded = abi::ContractEvents::decode_log(&log.to_log());
    let decoded = decoded.map_err(|why| format!("unknown contract event: {why}"))?;
    Ok(Event {
        block: log.block_number.to(),
        block_hash: convert::hash(log.block_hash),
        tx: convert::hash(log.transaction_hash),
        index: log.log_index.to(),
        event: in_decimals(&decoded.data)?,
    })
}

fn as_text<S: Serializer>(hash: &Hash, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(hash)
}

fn in_decimals(event: &abi::ContractEvents) -> Result<Value, String> {
    if let abi::ContractEvents::MintingSet(set) = event {
        // The price can be too large for a JSON number.
        return Ok(json!({ "MintingSet": { "open": set.open, "price": set.price.to_string() } }));
    }
    let mut event = serde_json::to_value(event).map_err(|why| why.to_string())?;
    let fields = event.as_object_mut().into_iter().flatten();
    for (name, value) in fields
        .filter_map(|(_, fields)| fields.as_object_mut())
        .flatten()
    {
        match (name.as_str(), value) {
            // Free text, which may look like a number.
            ("name" | "endpoint", _) => {}
            ("value", value) => {
                let wei = number(value).map(|wei| wei.to_string());
                *value = wei.map_or_else(|| value.take(), Value::from);
            }
            (_, Value::Array(ids)) => ids.iter_mut().for_each(id),
            (_, value) => id(value),
        }
    }
    Ok(event)
}

/// Parses a uint256, whose hex form is shorter than an address or a hash.
fn number(value: &Value) -> Option<U256> {
    let short = |text: &&str| text.starts_with("0x") && text.len() < 42;
    value.as_str().filter(short)?.parse().ok()
}

fn id(value: &mut Value) {
    if let Some(id) = number(value).and_then(|id| u64::try_from(id).ok()) {
        *value = id.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloy::primitives::Address;

    #[test]
    fn event_numbers_are_rendered_in_decimal() {
        let minted = abi::NodeAccessMinted {
            tokenId: U256::from(7),
            to: Address::repeat_byte(0x11),
            name: "0x5".to_owned(),
        };
        let minted = in_decimals(&abi::ContractEvents::NodeAccessMinted(minted));
        let to = format!("0x{}", "11".repeat(20));
        let expected = json!({ "NodeAccessMinted": { "tokenId": 7, "to": to, "name": "0x5" } });
        assert_eq!(minted, Ok(expected));
        let price = u128::MAX;
        let set = abi::MintingSet { open: true, price };
        let set = in_decimals(&abi::ContractEvents::MintingSet(set)).expect("a price");
        assert_eq!(set["MintingSet"]["price"], price.to_string());
        let (to, value) = (Address::ZERO, U256::from(u128::MAX));
        let paid = in_decimals(&abi::ContractEvents::Withdrawn(abi::Withdrawn {
            to,
            value,
        }));
        assert_eq!(
            paid.expect("a sum")["Withdrawn"]["value"],
            u128::MAX.to_string()
        );
    }

    #[test]
    fn bookmark_is_bounded_and_keeps_its_first_block() {
        let mut mark = Bookmark::before(7);
        for number in 7..20_000 {
            let hash = Hash([1; 32]);
            mark.push(BlockRef {
                number,
                hash,
                time: number,
            });
            assert!(
                mark.blocks.len() <= RECENT + OLDER + 1,
                "{}",
                mark.blocks.len()
            );
            assert_eq!(mark.read_up_to(), number);
        }
        assert!(mark.blocks.is_sorted_by_key(|block| block.number));
        let numbers: Vec<u64> = mark.blocks.iter().map(|block| block.number).collect();
        assert_eq!(numbers[0], 6);
        assert_eq!(numbers[numbers.len() - RECENT], 20_000 - RECENT as u64);
        assert!(numbers[1] < 15_000, "{numbers:?}");
    }
}
