//! The contract's past voters, for checking a receipt after its signers have restarted or left.

use crate::abi::{self, ContractEvents};
use crate::read::Chain;
use crate::read::block::BLOCK;
use crate::read::logs::logs;
use crate::read::search::first_block;
use crate::rpc::GET_LOGS;
use crate::{ChainError, convert};
use alloy::sol_types::{SolEvent as _, SolEventInterface as _};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use synod_proof::Voter;
use synod_wire::{BlockRef, ChainView, Incarnation, SessionPublic, Token};

/// A search for the last shrinking goes back in steps, over at most 23 days on Base.
const SEARCH_STEP_BLOCKS: u64 = 10_000;
const SEARCH_STEPS_MAX: usize = 100;

/// The time for which one boot of a node was a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tenure {
    /// The boot.
    pub voter: Voter,
    /// The block time at which it began, in Unix seconds.
    pub from: u64,
    /// The block time at which it ended.
    pub until: Option<u64>,
}

/// The contract's state, rebuilt from its events.
#[derive(Default)]
struct Replay {
    registered: BTreeMap<Token, Voter>,
    seated: BTreeSet<Token>,
    /// Before the first election, the first node to register would be a majority.
    has_elected: bool,
}

impl Replay {
    fn apply(&mut self, event: ContractEvents) -> Result<(), String> {
        match event {
            ContractEvents::Registered(it) => {
                let (token, key) = (convert::token(it.tokenId)?, it.sessionKey);
                let session = SessionPublic::from_x(key.x.0, key.y[31] % 2 == 1);
                let voter = Voter {
                    token,
                    incarnation: Incarnation(it.incarnation),
                    session: session.map_err(|_| "a session key is not on the curve")?,
                };
                self.registered.insert(token, voter);
            }
            ContractEvents::Seated(it) => _ = self.seated.insert(convert::token(it.tokenId)?),
            ContractEvents::Unseated(it) => _ = self.seated.remove(&convert::token(it.tokenId)?),
            ContractEvents::KmsRootChanged(_) => self.seated.clear(),
            ContractEvents::LeaderElected(_) => self.has_elected = true,
            _ => {}
        }
        self.has_elected &= !self.seated.is_empty();
        Ok(())
    }

    fn voters(&self) -> Vec<Voter> {
        let seated = self.seated.iter().filter(|_| self.has_elected);
        seated
            .filter_map(|token| self.registered.get(token).copied())
            .collect()
    }
}

impl Chain {
    /// Every voter from the deployment's block up to `view`. It takes a request for each 1,000 blocks.
    pub async fn tenures(
        &self,
        deployed: u64,
        view: &ChainView,
    ) -> Result<Vec<Tenure>, ChainError> {
        let topics = json!([[
            abi::Registered::SIGNATURE_HASH,
            abi::Seated::SIGNATURE_HASH,
            abi::Unseated::SIGNATURE_HASH,
            abi::KmsRootChanged::SIGNATURE_HASH,
            abi::LeaderElected::SIGNATURE_HASH,
        ]]);
        let (mut replay, mut tenures) = (Replay::default(), Vec::<Tenure>::new());
        for log in logs(self, &topics, deployed..=view.block.number).await? {
            let before = replay.voters();
            let event = ContractEvents::decode_log(&log.to_log()).map_err(|why| why.to_string());
            let applied = event.and_then(|event| replay.apply(event.data));
            applied.map_err(|why| self.nonsense(GET_LOGS, why))?;
            let after = replay.voters();
            if after == before {
                continue;
            }
            let from = self.past_block(log.block_number.to()).await?.time;
            for ended in tenures.iter_mut().filter(|it| !after.contains(&it.voter)) {
                ended.until.get_or_insert(from);
            }
            let begun = after.into_iter().filter(|voter| !before.contains(voter));
            tenures.extend(begun.map(|voter| Tenure {
                voter,
                from,
                until: None,
            }));
        }
        // An endpoint that lags or has pruned its logs leaves events out without an error.
        let seated = view.members.iter().filter(|it| it.seated && !view.founding);
        let replayed = replay.voters().into_iter().map(|it| (it.token, it.session));
        if BTreeMap::from_iter(seated.map(|it| (it.token, it.session))) != replayed.collect() {
            let why = "the events do not lead to the current voters".to_owned();
            return Err(self.rpc().unavailable(GET_LOGS, why));
        }
        Ok(tenures)
    }

    /// The block time at which the number of voters last fell to `voters`, if that was recent, or `since_s` if later.
    pub async fn shrank_at(&self, voters: u64, since_s: u64) -> Result<Option<u64>, ChainError> {
        let topics = json!([[abi::Unseated::SIGNATURE_HASH]]);
        let mut last = self.head().await?.number;
        for _ in 0..SEARCH_STEPS_MAX {
            let first = last.saturating_sub(SEARCH_STEP_BLOCKS - 1);
            let page = logs(self, &topics, first..=last).await?;
            let found = page.iter().rfind(|log| {
                abi::Unseated::decode_log(&log.to_log()).is_ok_and(|it| it.seatedCount == voters)
            });
            if let Some(log) = found {
                let time_s = self.past_block(log.block_number.to()).await?.time;
                return Ok(Some(time_s.max(since_s)));
            }
            if first == 0 || self.past_block(first).await?.time < since_s {
                break;
            }
            last = first - 1;
        }
        Ok(None)
    }

    /// The view at the last block up to this Unix time. The endpoint must keep old state.
    pub async fn view_at_time(&self, time_s: u64) -> Result<ChainView, ChainError> {
        let is_later = |number| async move { Ok(self.past_block(number).await?.time > time_s) };
        let next = first_block(self.head().await?.number + 1, is_later).await?;
        self.view_of(self.past_block(next.saturating_sub(1)).await?)
            .await
    }

    async fn past_block(&self, number: u64) -> Result<BlockRef, ChainError> {
        let missing = || {
            self.rpc()
                .unavailable(BLOCK, format!("block {number} is missing"))
        };
        self.block(number).await?.ok_or_else(missing)
    }
}
