//! What the contract said, block by block, from where somebody stopped reading: nothing is left out, and what a reorganisation takes back is told
//! before what took its place. Whoever loses his bookmark between reading and keeping it reads that page again.
//!
//! A [`Bookmark`] holds blocks that were read, denser towards the newest; whichever of them the chain still has is where reading
//! goes on. A page of events counts when its last block is the same before and after they were read.

#[cfg(feature = "operator")]
use crate::abi;
use crate::convert;
use crate::error::ChainError;
use crate::read::Chain;
use crate::rpc::{GET_LOGS, Rpc};
use alloy::primitives::{Address, B256, Bytes, Log, U64};
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::RangeInclusive;

/// A log with its place, as every kind of endpoint shows it (other fields differ, and would never be confirmed).
#[derive(Clone, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Placed {
    address: Address,
    topics: Vec<B256>,
    data: Bytes,
    /// Where.
    pub block_number: U64,
    /// Of that block.
    pub block_hash: B256,
    /// Which transaction.
    pub transaction_hash: B256,
    log_index: U64,
    #[serde(default)]
    removed: bool,
}

impl Placed {
    /// What it says.
    pub fn said(&self) -> Log {
        Log::new_unchecked(self.address, self.topics.clone(), self.data.clone())
    }

    /// Whether the contract emitted it, in a block that is still canonical.
    pub fn is_from(&self, chain: &Chain) -> bool {
        self.address == convert::to_address(chain.contract()) && !self.removed
    }
}

/// The contract's logs in `blocks` that match `topics`, oldest first, as a quorum of endpoints shows them.
pub async fn logs(
    chain: &Chain,
    topics: &Value,
    blocks: RangeInclusive<u64>,
) -> Result<Vec<Placed>, ChainError> {
    let endpoints = chain.endpoints();
    let ask = |rpc| logs_on(chain, rpc, topics, blocks.clone());
    endpoints.agreed(endpoints.quorum(), GET_LOGS, ask).await
}

/// Each endpoint splits the range by its own limit.
async fn logs_on(
    chain: &Chain,
    rpc: &Rpc,
    topics: &Value,
    blocks: RangeInclusive<u64>,
) -> Result<Vec<Placed>, ChainError> {
    let (oldest, mut last) = blocks.into_inner();
    let mut logs = Vec::new();
    loop {
        let (mut page, first) = newest_page(chain, rpc, topics, oldest..=last).await?;
        page.append(&mut logs);
        if first <= oldest {
            return Ok(page);
        }
        (logs, last) = (page, first - 1);
    }
}

/// The contract's logs in the newest part of `blocks` that one request covers, and the first block of that part.
pub async fn newest_page(
    chain: &Chain,
    rpc: &Rpc,
    topics: &Value,
    blocks: RangeInclusive<u64>,
) -> Result<(Vec<Placed>, u64), ChainError> {
    let last = *blocks.end();
    let filter = json!({ "address": chain.contract().to_string(), "topics": topics });
    let (mut logs, first) = rpc.newest_logs::<Placed>(&filter, blocks).await?;
    logs.retain(|log| log.is_from(chain) && (first..=last).contains(&log.block_number.to()));
    Ok((logs, first))
}

#[cfg(feature = "operator")]
pub use follow::{Bookmark, Event, News};

#[cfg(feature = "operator")]
mod follow {
    use super::*;
    use alloy::primitives::U256;
    use alloy::sol_types::SolEventInterface as _;
    use futures_util::{StreamExt as _, stream};
    use serde::{Serialize, Serializer};
    use synod_wire::{BlockRef, Hash};

    /// Blocks of one page: what public endpoints allow.
    const PAGE_LEN: u64 = 1_000;
    /// The newest blocks are read by hash. A backend that lags cuts a range short without an error, but it rejects a
    /// hash that it does not know (EIP-234).
    const TIP_BLOCKS: u64 = 16;
    const TIP_CONCURRENCY: usize = 4;
    /// Blocks that a bookmark holds: the ends of the last 64 pages (one block each, once everything old was read), and then each twice as far away, beyond any reorganisation that we know of.
    const RECENT: usize = 64;
    const OLDER: usize = 16;

    /// Where somebody stopped reading. Serialised it survives a restart.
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
        /// Its place among the block's.
        pub index: u64,
        /// `{"Name":{"field":…}}`, as in the contract: ids are numbers, amounts of wei decimal text, the rest hex.
        pub event: Value,
    }

    /// What is new since a bookmark.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum News {
        /// Read up to the newest block.
        Nothing,
        /// These, and perhaps more: ask again.
        Events(Vec<Event>),
        /// The chain was reorganised: everything above this block has never happened. Ask again.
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
                // every other one of the older half goes; the very first is where reading began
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
        pub async fn news(&self, mark: &mut Bookmark, depth: u64) -> Result<News, ChainError> {
            if let Some(news) = self.taken_back(mark).await? {
                return Ok(news);
            }
            let first = mark.read_up_to() + u64::from(!mark.blocks.is_empty());
            let head = self.head().await?.number;
            let newest = head.saturating_sub(depth);
            if first > newest {
                return Ok(News::Nothing);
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
                // it turned while it was read
                _ => return Ok(News::Events(Vec::new())),
            }
            let events = found.iter().map(event).collect::<Result<_, _>>();
            events
                .map(News::Events)
                .map_err(|why: String| self.nonsense(GET_LOGS, why))
        }

        async fn logs_by_hash(&self, number: u64) -> Result<Vec<Placed>, ChainError> {
            let block = self.block(number).await?.ok_or_else(|| {
                let why = format!("block {number} was reported earlier and is now missing");
                self.rpc().unavailable(GET_LOGS, why)
            })?;
            let filter = json!({ "address": self.contract().to_string(), "blockHash": block.hash.to_string() });
            let mut logs: Vec<Placed> = self.endpoints().ask(GET_LOGS, json!([filter])).await?;
            logs.retain(|log| log.is_from(self) && convert::hash(log.block_hash) == block.hash);
            Ok(logs)
        }

        /// Blocks that the chain no longer has leave the bookmark. None: all that was read is there, and reading goes on.
        async fn taken_back(&self, mark: &mut Bookmark) -> Result<Option<News>, ChainError> {
            let mut turned = false;
            // The bookmark changes only at the end, so that a caller that retries after an error still gets the news.
            let mut kept = mark.blocks.as_slice();
            while let Some((last, earlier)) = kept.split_last() {
                // where reading began has no hash
                if last.hash == Hash([0; 32]) {
                    break;
                }
                match self.block(last.number).await? {
                    Some(now) if now.hash == last.hash => break,
                    // an endpoint without this block lags, or will have a longer chain: that takes nothing back yet
                    None if !turned => return Ok(Some(News::Nothing)),
                    Some(_) | None => turned = true,
                }
                kept = earlier;
            }
            let len = kept.len();
            mark.blocks.truncate(len);
            Ok(turned.then(|| News::TakenBack(mark.read_up_to())))
        }
    }

    fn event(log: &Placed) -> Result<Event, String> {
        let said = abi::ContractEvents::decode_log(&log.said());
        let said = said.map_err(|why| format!("unknown contract event: {why}"))?;
        Ok(Event {
            block: log.block_number.to(),
            block_hash: convert::hash(log.block_hash),
            tx: convert::hash(log.transaction_hash),
            index: log.log_index.to(),
            event: in_decimals(&said.data)?,
        })
    }

    fn as_text<S: Serializer>(hash: &Hash, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(hash)
    }

    fn in_decimals(event: &abi::ContractEvents) -> Result<Value, String> {
        if let abi::ContractEvents::MintingSet(set) = event {
            // JSON's numbers end before its price
            return Ok(
                json!({ "MintingSet": { "open": set.open, "price": set.price.to_string() } }),
            );
        }
        let mut event = serde_json::to_value(event).map_err(|why| why.to_string())?;
        let fields = event.as_object_mut().into_iter().flatten();
        for (name, value) in fields
            .filter_map(|(_, fields)| fields.as_object_mut())
            .flatten()
        {
            match (name.as_str(), value) {
                // people wrote these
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

    /// As the contract's uint256 are written: shorter than addresses and hashes.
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

        #[test]
        fn an_event_is_told_in_numbers_that_people_and_programs_read() {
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
        fn a_bookmark_stays_short_and_reaches_back_to_its_beginning() {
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
}
