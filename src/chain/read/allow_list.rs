//! Reads the contract's lists of compose and image hashes: their recent events, and `isAppAllowed`.
//!
//! Every answer needs a quorum of endpoints. State is read only at the newest block, so no archive node is needed, and
//! nothing is stored, so a restart reads the events again. A range of logs can be cut short by a backend that lags, so
//! the newest blocks are read by hash and linked to the head.

use crate::read::Chain;
use crate::read::ancestry::WALK_BLOCKS_MAX;
use crate::read::block::BLOCK;
use crate::read::logs::{MinedLog, logs};
use crate::rpc::GET_LOGS;
use crate::{ChainError, abi, convert};
use alloy::primitives::B256;
use alloy::sol_types::{SolEvent as _, SolEventInterface as _};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use synod_attest::contract::{BootInfo, ContractRule, HashHistory, ListedHash};
use synod_wire::{Address, BlockRef, Hash};

/// Blocks of one step. Each endpoint splits them further if its limit is lower.
const PAGE_BLOCKS: u64 = 1_000;
/// Events that are remembered. Older ones count as unread.
const EVENTS_MAX: usize = 1_024;
/// The newest additions for which the contract's own delay is looked up.
const LOOKUPS_MAX: usize = 8;
const TIP_CONCURRENCY: usize = 4;

/// One of the contract's two lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum List {
    /// Compose hashes.
    Compose,
    /// OS image hashes.
    Image,
}

impl List {
    /// A hash on this list.
    pub fn entry(self, hash: Hash) -> ListedHash {
        match self {
            Self::Compose => ListedHash::Compose(hash.0),
            Self::Image => ListedHash::Image(hash.0),
        }
    }
}

/// A change that can alter the result of `isAppAllowed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListChange {
    /// The owner added a hash.
    Added(List, Hash),
    /// The owner removed a hash.
    Removed(List, Hash),
    /// The owner changed the apps, the devices, the platform rule or the delay.
    Other,
}

/// A change and its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListEvent {
    /// The block.
    pub block: BlockRef,
    /// The change.
    pub change: ListChange,
    /// For a recent addition, the time from which `isAppAllowed` accepts it. Otherwise 0.
    pub contract_from: u64,
    /// The device that the event names, and whether it adds it.
    pub(super) device: Option<(Hash, bool)>,
}

/// The delay that the contract applies in `isAppAllowed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeDelay {
    /// In seconds.
    pub delay_s: u64,
    /// After the delay was shortened, the time at which the previous one is waited out. `None` once it has no effect.
    pub not_before: Option<u64>,
}

/// The lists' recent past at one block.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AllowList {
    /// The newest block that a quorum has.
    pub block: BlockRef,
    /// Oldest first.
    pub events: Vec<ListEvent>,
    /// Events up to this block time may be missing. `None` if none is.
    pub unread_until: Option<u64>,
    /// `None` for a contract of release 0.1.0.
    pub delay: Option<UpgradeDelay>,
}

impl AllowList {
    /// The age of each hash under a policy's delay.
    pub fn history(&self, rule: ContractRule) -> HashHistory {
        let mut history = HashHistory::new(rule, self.block.time, self.unread_until);
        for event in &self.events {
            match event.change {
                ListChange::Added(list, hash) => {
                    history.added(list.entry(hash), event.block.time, event.contract_from)
                }
                ListChange::Removed(list, hash) => history.removed(list.entry(hash)),
                ListChange::Other => {}
            }
        }
        history
    }
}

/// The arguments of `isAppAllowed` that a node can verify. The others are sent as zeros, and the contract ignores them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppQuery {
    /// The dstack app.
    pub app_id: Address,
    /// The dstack instance.
    pub instance_id: Address,
    /// SHA-256 of the compose file.
    pub compose_hash: Hash,
    /// The OS image. Zero is never allowed.
    pub image_hash: Hash,
    /// SHA-256 of the processor's PPID.
    pub device_id: Hash,
    /// Intel's name for the platform's state.
    pub tcb_status: String,
    /// The advisories that apply to the platform.
    pub advisories: Vec<String>,
}

impl AppQuery {
    pub(crate) fn call(&self) -> abi::isAppAllowedCall {
        abi::isAppAllowedCall {
            bootInfo: abi::AppBootInfo {
                appId: convert::to_address(self.app_id),
                composeHash: self.compose_hash.0.into(),
                instanceId: convert::to_address(self.instance_id),
                deviceId: self.device_id.0.into(),
                mrAggregated: B256::ZERO,
                mrSystem: B256::ZERO,
                osImageHash: self.image_hash.0.into(),
                tcbStatus: self.tcb_status.clone(),
                advisoryIds: self.advisories.clone(),
            },
        }
    }
}

impl From<&BootInfo> for AppQuery {
    fn from(boot: &BootInfo) -> Self {
        Self {
            app_id: Address(boot.app_id),
            instance_id: Address(boot.instance_id),
            compose_hash: Hash(boot.software.compose_hash),
            image_hash: Hash(boot.software.image_hash.unwrap_or_default()),
            device_id: Hash(boot.device_id),
            tcb_status: boot.tcb_status.clone(),
            advisories: boot.advisories.clone(),
        }
    }
}

/// Follows the lists of one contract. A failed or cancelled read keeps its progress.
pub struct AllowListReader {
    chain: Chain,
    window_s: u64,
    scanned: Option<Scanned>,
    /// After a complete read: the newest block that was looked at, and the events above `scanned`.
    tip: Option<(u64, Vec<ListEvent>)>,
}

/// The events of a range of blocks that ends well below the head.
struct Scanned {
    /// The block just below the range. Its own events are unread.
    below: BlockRef,
    last: BlockRef,
    events: Vec<ListEvent>,
    /// The time of the newest event that was dropped for lack of room.
    dropped_until: Option<u64>,
}

impl Scanned {
    fn insert(&mut self, at: usize, events: Vec<ListEvent>) {
        self.events.splice(at..at, events);
        let excess = self.events.len().saturating_sub(EVENTS_MAX);
        let dropped = self.events.drain(..excess).map(|event| event.block.time);
        self.dropped_until = self.dropped_until.max(dropped.max());
    }

    /// The first block of a chain has no transactions.
    fn unread_until(&self) -> Option<u64> {
        let below = (self.below.number > 0).then_some(self.below.time);
        below.max(self.dropped_until)
    }
}

impl AllowListReader {
    /// Each read covers at least the last `window_s` seconds of block time.
    pub fn new(chain: Chain, window_s: u64) -> Self {
        Self {
            chain,
            window_s,
            scanned: None,
            tip: None,
        }
    }

    /// Reads up to the newest block. After the first time it takes about 40 requests to each endpoint.
    pub async fn read(&mut self) -> Result<AllowList, ChainError> {
        self.tip = None;
        let head = self.chain.head().await?;
        self.scan_forward(head).await?;
        self.scan_back(head).await?;
        let Some(scanned) = &self.scanned else {
            return Err(self.chain.reorganised());
        };
        let tip = self.chain.tip_events(scanned.last, head).await?;
        let mut list = AllowList {
            block: head,
            events: [scanned.events.as_slice(), &tip].concat(),
            unread_until: scanned.unread_until(),
            delay: self.chain.upgrade_delay(head).await?,
        };
        if list.delay.is_some() {
            self.chain.look_up_additions(&mut list).await?;
        }
        self.tip = Some((head.number, tip));
        Ok(list)
    }

    /// Whether the events up to `head` may differ from those of the last read. It takes one request, and only tells
    /// when to read again. Recent blocks are looked at twice, in case a backend lagged the first time.
    pub async fn has_changed(&mut self, head: BlockRef) -> Result<bool, ChainError> {
        let (Some(scanned), Some((looked_at, tip))) = (&self.scanned, &mut self.tip) else {
            return Ok(true);
        };
        let first = looked_at.saturating_sub(WALK_BLOCKS_MAX) + 1;
        if head.number < first || head.number - first >= PAGE_BLOCKS {
            return Ok(true);
        }
        let blocks = first..=head.number;
        let found = logs(&self.chain, &topics(), blocks.clone()).await?;
        let known = scanned.events.iter().chain(tip.iter());
        let known = known.filter(|event| blocks.contains(&event.block.number));
        let found = found.iter().map(|log| convert::hash(log.block_hash));
        let same = found.eq(known.map(|event| event.block.hash));
        if same {
            *looked_at = head.number;
        }
        Ok(!same)
    }

    /// Extends the range to just below the tip, or starts again if a reorganisation replaced its last block.
    async fn scan_forward(&mut self, head: BlockRef) -> Result<(), ChainError> {
        let (chain, target) = (&self.chain, head.number.saturating_sub(WALK_BLOCKS_MAX));
        while let Some(scanned) = &mut self.scanned {
            let from = scanned.last;
            if head.number < from.number {
                return Err(chain.reorganised());
            }
            // The page's end is fixed first, and checked by the next step. Its logs are then on the same fork.
            let end = target.clamp(from.number, from.number + PAGE_BLOCKS);
            let end = chain.existing(end).await?;
            if chain.existing(from.number).await? != from {
                break;
            }
            if end.number == from.number {
                return Ok(());
            }
            let events = chain.range_events(from.number + 1..=end.number).await?;
            scanned.insert(scanned.events.len(), events);
            scanned.last = end;
        }
        let start = chain.existing(target).await?;
        self.scanned = Some(Scanned {
            below: start,
            last: start,
            events: Vec::new(),
            dropped_until: None,
        });
        Ok(())
    }

    /// Extends the range into the past until it spans the window.
    async fn scan_back(&mut self, head: BlockRef) -> Result<(), ChainError> {
        while let Some(scanned) = &mut self.scanned
            && scanned.below.number > 0
            && scanned.dropped_until.is_none()
            && scanned.below.time.saturating_add(self.window_s) > head.time
        {
            let last = scanned.below.number;
            let below = self
                .chain
                .existing(last.saturating_sub(PAGE_BLOCKS))
                .await?;
            let events = self.chain.range_events(below.number + 1..=last).await?;
            scanned.insert(0, events);
            scanned.below = below;
        }
        Ok(())
    }
}

impl Chain {
    /// Calls `isAppAllowed` at a recent block. The inner error is the contract's reason for a refusal.
    pub async fn is_app_allowed(
        &self,
        query: &AppQuery,
        at: BlockRef,
    ) -> Result<Result<(), String>, ChainError> {
        let answer = self.call("isAppAllowed", &query.call(), at.hash).await?;
        Ok(answer.isAllowed.then_some(()).ok_or(answer.reason))
    }

    /// The contract's own delay at a recent block. `None` for a contract of release 0.1.0.
    pub async fn upgrade_delay(&self, at: BlockRef) -> Result<Option<UpgradeDelay>, ChainError> {
        let call = abi::upgradeDelayCall {};
        let answer = match self.call("upgradeDelay", &call, at.hash).await {
            Err(ChainError::Reverted { .. }) => return Ok(None),
            answer => answer?,
        };
        let delay_s = u64::from(answer.delay);
        let not_before =
            Some(answer.notBefore).filter(|end| *end > at.time.saturating_add(delay_s));
        Ok(Some(UpgradeDelay {
            delay_s,
            not_before,
        }))
    }

    async fn look_up_additions(&self, list: &mut AllowList) -> Result<(), ChainError> {
        let mut lookups = 0;
        for event in list.events.iter_mut().rev() {
            if let ListChange::Added(which, hash) = event.change
                && lookups < LOOKUPS_MAX
            {
                lookups += 1;
                let hash = hash.0.into();
                let call = abi::allowedFromCall { hash };
                let from = self.call("allowedFrom", &call, list.block.hash).await?;
                event.contract_from = match which {
                    List::Compose => from.compose.saturating_to(),
                    List::Image => from.osImage.saturating_to(),
                };
            }
        }
        Ok(())
    }

    async fn range_events(
        &self,
        blocks: RangeInclusive<u64>,
    ) -> Result<Vec<ListEvent>, ChainError> {
        let mut events = Vec::<ListEvent>::new();
        for log in logs(self, &topics(), blocks).await? {
            let number = log.block_number.to();
            let block = match events.last() {
                Some(event) if event.block.number == number => event.block,
                Some(_) | None => self.existing(number).await?,
            };
            events.push(self.list_event(&log, block)?);
        }
        Ok(events)
    }

    /// The events above `base` up to `head`. It fails unless `head` descends from `base`.
    async fn tip_events(
        &self,
        base: BlockRef,
        head: BlockRef,
    ) -> Result<Vec<ListEvent>, ChainError> {
        let blocks = stream::iter(base.number + 1..=head.number);
        let blocks = blocks.map(|number| self.linked_events(number));
        let blocks: Vec<_> = blocks.buffered(TIP_CONCURRENCY).try_collect().await?;
        let (mut events, mut previous) = (Vec::new(), base.hash);
        for (parent, hash, found) in blocks {
            if parent != previous {
                return Err(self.reorganised());
            }
            events.extend(found);
            previous = hash;
        }
        (previous == head.hash)
            .then_some(events)
            .ok_or_else(|| self.reorganised())
    }

    /// A block's parent hash, its own hash and its events.
    async fn linked_events(&self, number: u64) -> Result<(Hash, Hash, Vec<ListEvent>), ChainError> {
        let link = self.link(number).await?.ok_or_else(|| self.reorganised())?;
        let hash = convert::hash(link.hash);
        let address = self.contract().to_string();
        let filter =
            json!([{ "address": address, "topics": topics(), "blockHash": hash.to_string() }]);
        let mut found: Vec<MinedLog> = self.endpoints().ask(GET_LOGS, filter).await?;
        found.retain(|log| log.is_from(self));
        let mut events = Vec::new();
        if !found.is_empty() {
            let block = self.existing(number).await?;
            for log in &found {
                events.push(self.list_event(log, block)?);
            }
        }
        Ok((convert::hash(link.parent_hash), hash, events))
    }

    fn list_event(&self, log: &MinedLog, block: BlockRef) -> Result<ListEvent, ChainError> {
        use abi::ContractEvents as Event;
        if convert::hash(log.block_hash) != block.hash {
            return Err(self.reorganised());
        }
        let event = Event::decode_log(&log.to_log());
        let event = event.map_err(|why| self.nonsense(GET_LOGS, why.to_string()))?;
        let hash = convert::hash;
        let device = match &event.data {
            Event::DeviceAdded(it) => Some((hash(it.deviceId), true)),
            Event::DeviceRemoved(it) => Some((hash(it.deviceId), false)),
            _ => None,
        };
        let change = match event.data {
            Event::ComposeHashAdded(it) => ListChange::Added(List::Compose, hash(it.composeHash)),
            Event::ComposeHashRemoved(it) => {
                ListChange::Removed(List::Compose, hash(it.composeHash))
            }
            Event::OsImageHashAdded(it) => ListChange::Added(List::Image, hash(it.osImageHash)),
            Event::OsImageHashRemoved(it) => ListChange::Removed(List::Image, hash(it.osImageHash)),
            _ => ListChange::Other,
        };
        Ok(ListEvent {
            block,
            change,
            contract_from: 0,
            device,
        })
    }

    async fn existing(&self, number: u64) -> Result<BlockRef, ChainError> {
        self.block(number).await?.ok_or_else(|| self.reorganised())
    }

    fn reorganised(&self) -> ChainError {
        let why =
            "the endpoints lag, or the chain was reorganised while the allowed hashes were read";
        self.rpc().unavailable(BLOCK, why.to_owned())
    }
}

/// Matches every event that can change the result of `isAppAllowed`.
fn topics() -> Value {
    json!([[
        abi::ComposeHashAdded::SIGNATURE_HASH,
        abi::ComposeHashRemoved::SIGNATURE_HASH,
        abi::OsImageHashAdded::SIGNATURE_HASH,
        abi::OsImageHashRemoved::SIGNATURE_HASH,
        abi::AppAllowed::SIGNATURE_HASH,
        abi::AppRefused::SIGNATURE_HASH,
        abi::DeviceAdded::SIGNATURE_HASH,
        abi::DeviceRemoved::SIGNATURE_HASH,
        abi::PlatformRuleSet::SIGNATURE_HASH,
    ]])
}
