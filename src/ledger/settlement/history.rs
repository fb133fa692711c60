//! The decided trades, in log order. A trade's position in this list never changes.
//!
//! At feature level 1 every record stays in memory. Once archiving has started, complete blocks of records go to the
//! disk and only a window of recent ones stays. A small summary for each member replaces the rest.

mod sequences;
mod unread;

use crate::TradeRecord;
use sequences::Sequences;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::Range;
use synod_wire::terms::OrderKey;
use synod_wire::{Hash, Incarnation, Token, TradeId};
use unread::Unread;

/// The usual size of a stored record, with its entries in the maps.
const RECORD_BYTES: u64 = 140;

/// How much of the history stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    block_len: NonZeroUsize,
    recent: usize,
}

impl Window {
    /// Records are archived in blocks of `block_len`. At least the newest `recent` stay in memory.
    pub const fn new(block_len: NonZeroUsize, recent: usize) -> Self {
        Self { block_len, recent }
    }
}

/// The positions between which a member's own offers have left the memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Archived {
    /// From the first to the last. Empty if there is none.
    pub positions: Range<u64>,
    /// The position after the last one that has an idempotency key, or 0.
    pub keyed_end: u64,
}

/// The order of the stored fields is part of snapshot version 2. The maps hold positions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    decided: BTreeMap<TradeId, usize>,
    /// By the first id of each request.
    requests: BTreeMap<TradeId, usize>,
    /// By proposer and idempotency key.
    keys: BTreeMap<(Token, OrderKey), usize>,
    records: Vec<TradeRecord>,
    /// `None` until archiving starts. `Accounts` stores it.
    #[serde(skip)]
    pub(crate) summary: Option<Summary>,
    #[serde(skip)]
    pub(crate) unread: Unread,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    window: Window,
    /// The position of the first record in memory.
    first: usize,
    /// The number of blocks that were handed to the archive.
    blocks: usize,
    members: BTreeMap<Token, Member>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    /// Decided trades in which it was a party.
    trades: u64,
    /// The last incarnation that had an offer decided, and the numbers of its decided offers.
    offers: Option<(Incarnation, Sequences)>,
    archived: Archived,
}

impl Summary {
    fn add(&mut self, record: &TradeRecord) {
        let id = record.offer.id;
        self.members.entry(record.offer.with).or_default().trades += 1;
        let proposer = self.members.entry(id.proposer).or_default();
        proposer.trades += 1;
        // The log never lists a replaced incarnation again, so none of its offers can be decided any more.
        proposer.offers.take_if(|(of, _)| *of != id.incarnation);
        let fresh = || (id.incarnation, Sequences::default());
        let (_, sequences) = proposer.offers.get_or_insert_with(fresh);
        sequences.insert(id.sequence, record.time_ms);
    }

    fn sequences(&self, proposer: Token, incarnation: Incarnation) -> Option<&Sequences> {
        let (of, sequences) = self.members.get(&proposer)?.offers.as_ref()?;
        (*of == incarnation).then_some(sequences)
    }

    fn evicted(&mut self, record: &TradeRecord) {
        let position = self.first as u64;
        self.first += 1;
        let member = self.members.entry(record.offer.id.proposer).or_default();
        let archived = &mut member.archived;
        if archived.positions.is_empty() {
            archived.positions.start = position;
        }
        archived.positions.end = position + 1;
        if record.offer.terms.name.is_some() {
            archived.keyed_end = position + 1;
        }
    }
}

impl History {
    pub(crate) fn records(&self) -> &[TradeRecord] {
        &self.records
    }

    /// The position of the first of [`Self::records`].
    pub(crate) fn first(&self) -> usize {
        self.summary.as_ref().map_or(0, |summary| summary.first)
    }

    pub(crate) fn total(&self) -> usize {
        self.first() + self.records.len()
    }

    fn at(&self, position: Option<&usize>) -> Option<&TradeRecord> {
        self.records.get(position?.checked_sub(self.first())?)
    }

    pub(crate) fn by_id(&self, id: &TradeId) -> Option<&TradeRecord> {
        self.at(self.decided.get(id))
    }

    pub(crate) fn position(&self, id: &TradeId) -> Option<usize> {
        self.decided.get(id).copied()
    }

    pub(crate) fn by_request(&self, first_id: &TradeId) -> Option<&TradeRecord> {
        self.at(self.requests.get(first_id))
    }

    pub(crate) fn by_key(&self, proposer: Token, key: OrderKey) -> Option<&TradeRecord> {
        self.at(self.keys.get(&(proposer, key)))
    }

    pub(crate) fn is_decided(&self, id: &TradeId) -> bool {
        let sequences = self.sequences(id.proposer, id.incarnation);
        sequences.is_some_and(|set| set.contains(id.sequence)) || self.decided.contains_key(id)
    }

    pub(crate) fn has_offers(&self, proposer: Token, incarnation: Incarnation) -> bool {
        let id = |sequence| TradeId {
            proposer,
            incarnation,
            sequence,
        };
        self.sequences(proposer, incarnation).is_some()
            || self.decided.range(id(0)..=id(u64::MAX)).next().is_some()
    }

    fn sequences(&self, proposer: Token, incarnation: Incarnation) -> Option<&Sequences> {
        self.summary.as_ref()?.sequences(proposer, incarnation)
    }

    /// The number of decided trades in which this member was a party.
    pub(crate) fn trades_of(&self, token: Token) -> u64 {
        let is_party = |r: &&TradeRecord| r.offer.id.proposer == token || r.offer.with == token;
        match &self.summary {
            Some(summary) => summary.members.get(&token).map_or(0, |m| m.trades),
            None => self.records.iter().filter(is_party).count() as u64,
        }
    }

    pub(crate) fn archived(&self, proposer: Token) -> Archived {
        let member = self.summary.as_ref().and_then(|s| s.members.get(&proposer));
        member.map(|m| m.archived.clone()).unwrap_or_default()
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        let members = self.summary.iter().flat_map(|s| s.members.values());
        let sets = members.filter_map(|member| member.offers.as_ref());
        let sets: u64 = sets.map(|(_, set)| set.size_bytes()).sum();
        sets + self.records.len() as u64 * RECORD_BYTES
    }

    pub(crate) fn push(&mut self, record: TradeRecord) {
        let (position, offer) = (self.total(), &record.offer);
        self.decided.insert(offer.id, position);
        self.requests.entry(offer.order()).or_insert(position);
        if let Some(name) = offer.terms.name {
            let key = (offer.id.proposer, name);
            self.keys.entry(key).or_insert(position);
        }
        if let Some(summary) = &mut self.summary {
            summary.add(&record);
        }
        self.records.push(record);
    }

    pub(crate) fn mark(&mut self, index: u64, root: Hash) {
        let newest = self.records.iter_mut().rev();
        for record in newest.take_while(|record| record.index == index) {
            record.root = root;
        }
    }

    pub(crate) fn start_archiving(&mut self, window: Window) {
        self.summary.get_or_insert_with(|| {
            let mut summary = Summary {
                window,
                first: 0,
                blocks: 0,
                members: BTreeMap::new(),
            };
            self.records.iter().for_each(|record| summary.add(record));
            summary
        });
    }

    pub(crate) fn archive(&mut self, mut store: impl FnMut(u64, &[TradeRecord])) {
        let total = self.total();
        let Some(summary) = &mut self.summary else {
            return;
        };
        let len = summary.window.block_len.get();
        while summary.blocks < total / len {
            let start = summary.blocks * len - summary.first;
            store(summary.blocks as u64, &self.records[start..start + len]);
            summary.blocks += 1;
        }
        let first = total.saturating_sub(summary.window.recent) / len * len;
        if first <= summary.first {
            return;
        }
        let now_ms = self.records.last().map_or(0, |record| record.time_ms);
        for record in self.records.drain(..first - summary.first) {
            self.unread.evicted(summary.first, &record);
            summary.evicted(&record);
        }
        self.records.shrink_to(summary.window.recent + len);
        self.decided.retain(|_, position| *position >= first);
        self.requests.retain(|_, position| *position >= first);
        self.keys.retain(|_, position| *position >= first);
        for (_, sequences) in summary.members.values_mut().flat_map(|m| &mut m.offers) {
            sequences.prune(now_ms);
        }
    }
}
