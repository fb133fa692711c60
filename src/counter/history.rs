//! The trade history at feature level 2: how records are stored in the log's archive, and how they are read and searched.
//!
//! Block `n` holds the trades from position `n * BLOCK_LEN` on. The archive's index has this node's own offers, each by
//! the first id of its request and by its idempotency key.

use crate::replica::Replica;
use crate::state::archive::{BLOCK_LEN, decode};
use sha2::{Digest as _, Sha256};
use std::ops::Range;
use synod_ledger::{Query, Search, TradeRecord};
use synod_log::ArchiveError;
use synod_wire::Token;

/// The keys under which the index has the records that answer this query.
fn index_keys(query: &Query) -> impl Iterator<Item = u64> + use<> {
    let by_id = query.first_id.map(|id| (Some(id), None));
    let by_key = query.key.map(|key| (None, Some(key)));
    by_id.into_iter().chain(by_key).map(|part| {
        let mut buffer = [0; 48];
        let bytes = postcard::to_slice(&part, &mut buffer).expect("four numbers fit");
        let digest: [u8; 32] = Sha256::digest(bytes).into();
        digest.first_chunk().copied().map_or(0, u64::from_be_bytes)
    })
}

/// The numbers of the blocks that hold these positions.
fn blocks(positions: &Range<u64>) -> Range<u64> {
    match positions.is_empty() {
        true => 0..0,
        false => positions.start / BLOCK_LEN..positions.end.div_ceil(BLOCK_LEN),
    }
}

fn within(positions: &Range<u64>, number: u64, block: &[u8]) -> Vec<TradeRecord> {
    let records = (number * BLOCK_LEN..).zip(decode(block));
    let wanted = records.filter(|(position, _)| positions.contains(position));
    wanted.map(|(_, record)| record).collect()
}

impl Replica {
    /// The decided trades at these positions, verified. They must lie below `Accounts::first_position`.
    pub async fn archived_trades(
        &self,
        positions: Range<u64>,
    ) -> Result<Vec<TradeRecord>, ArchiveError> {
        let mut records = Vec::new();
        for number in blocks(&positions) {
            records.extend(within(&positions, number, &self.read_block(number).await?));
        }
        Ok(records)
    }

    /// As [`Self::archived_trades`], but it blocks this thread and does not wait for a missing block.
    pub fn archived_trades_now(
        &self,
        positions: Range<u64>,
    ) -> Result<Vec<TradeRecord>, ArchiveError> {
        let read = |number| Ok(within(&positions, number, &self.read_block_now(number)?));
        let records: Result<Vec<_>, _> = blocks(&positions).map(read).collect();
        Ok(records?.concat())
    }

    /// Searches the archive for the offers of `me`, which must be this node. Each call first indexes a few more blocks,
    /// and also returns the position below which the index is complete. A search that fails has covered nothing.
    pub async fn search(&self, me: Token, queries: Vec<Query>) -> (Vec<Search>, u64) {
        let (replica, count) = (self.clone(), queries.len());
        let archived = self.read_local(|state| state.accounts.archived(me).positions);
        let nothing = (vec![Search::default(); count], 0);
        if archived.is_empty() {
            return nothing;
        }
        let searching = self.as_reader(move |log| {
            log.extend_index(archived.start / BLOCK_LEN, |block| {
                let offers = decode(block).into_iter().map(|record| record.offer);
                let ours = offers.filter(|offer| offer.id.proposer == me);
                ours.flat_map(|offer| index_keys(&Query::of(&offer)))
                    .collect()
            });
            let search = |query| replica.search_one(query).unwrap_or_default();
            let searches = queries.iter().map(search).collect();
            Ok((searches, log.find_blocks(&[])?.1 * BLOCK_LEN))
        });
        searching.await.unwrap_or(nothing)
    }

    fn search_one(&self, query: &Query) -> Result<Search, ArchiveError> {
        let (candidates, next_block) = self.find_blocks(&Vec::from_iter(index_keys(query)))?;
        let mut found = None;
        for number in candidates {
            let mut records = decode(&self.read_block_now(number)?).into_iter();
            found = records.find(|record| query.matches(&record.offer));
            if found.is_some() {
                break;
            }
        }
        Ok(Search::new(next_block * BLOCK_LEN, found))
    }
}
