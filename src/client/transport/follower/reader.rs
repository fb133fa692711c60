//! Reads what the contract says about the voters, and about the code and processors that the client has met.

use crate::transport::printable;
use std::sync::Arc;
use std::time::Duration;
use synod_attest::contract::{BootInfo, Candidate, Ruling};
use synod_attest::policy::follow::{FollowRule, Voters, check_device};
use synod_chain::allow_list::AllowListReader;
use synod_chain::{Chain, ChainError, ChainSettings};
use synod_wire::{Address, ChainView, Hash};
use tokio::time::Instant;

/// The lists are read again after this time even without a new event, which a lagging endpoint may have left out.
const LISTS_LIFETIME: Duration = Duration::from_secs(600);

/// The contract, as a quorum of endpoints showed it.
pub(crate) struct Snapshot {
    pub read_at: Instant,
    block: u64,
    pub voters: Voters,
    /// Where the voters' links listen.
    pub endpoints: Vec<String>,
    pub kms_root: Address,
    lists: Option<Arc<Lists>>,
}

struct Lists {
    read_at: Instant,
    /// The block time at which a delay ends.
    next_change: Option<u64>,
    /// The error is the reason for a refusal.
    rulings: Vec<(BootInfo, Result<(), String>)>,
}

impl Snapshot {
    /// `None` if the contract was not asked about this boot.
    pub(super) fn ruling(&self, boot: &BootInfo) -> Option<Result<(), String>> {
        let mut rulings = self.lists.as_ref()?.rulings.iter();
        rulings.find(|it| it.0 == *boot).map(|it| it.1.clone())
    }

    pub(super) fn differs_from(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|it| it.lists.as_ref().map(|it| &it.rulings));
        self.voters != other.voters || own != others
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error("the RPC endpoints are at block {0}, before the policy's follow_from_block, {1}")]
    BeforePolicy(u64, u64),
    #[error("the RPC endpoints went back from block {1} to block {0}")]
    WentBack(u64, u64),
}

pub(super) struct Reader {
    chain: Chain,
    rule: FollowRule,
    events: AllowListReader,
}

impl Reader {
    pub(super) async fn connect(
        settings: &ChainSettings,
        rule: FollowRule,
    ) -> Result<Self, ChainError> {
        let chain = Chain::connect(settings).await?;
        Ok(Self {
            events: AllowListReader::new(chain.clone(), rule.delay.delay_s),
            chain,
            rule,
        })
    }

    /// While nothing changes, it takes four requests to each endpoint.
    pub(super) async fn read(
        &mut self,
        candidates: &[Candidate],
        previous: Option<&Snapshot>,
    ) -> Result<Snapshot, ReadError> {
        let (read_at, view) = (Instant::now(), self.chain.view().await?);
        let (head, voters) = (view.block, voters(&view));
        self.check_height(head.number, previous.map_or(0, |it| it.block))?;
        // A new root ends every registration.
        let kms_root = match previous.filter(|it| it.voters == voters) {
            Some(same) => same.kms_root,
            None => self.chain.kms_root().await?,
        };
        let is_ruled =
            |it: &Candidate| previous.is_some_and(|known| known.ruling(it.boot_info()).is_some());
        let known = previous.and_then(|it| it.lists.clone()).filter(|it| {
            it.read_at.elapsed() < LISTS_LIFETIME
                && it.next_change.is_none_or(|time| time > head.time)
                && candidates.iter().all(is_ruled)
        });
        let lists = match known {
            _ if candidates.is_empty() => None,
            Some(known) if !self.events.has_changed(head).await? => Some(known),
            Some(_) | None => Some(Arc::new(self.read_lists(candidates, head.number).await?)),
        };
        let seated = view.members.into_iter().filter(|it| it.seated);
        Ok(Snapshot {
            read_at,
            block: head.number,
            voters,
            endpoints: seated.map(|it| it.endpoint).collect(),
            kms_root,
            lists,
        })
    }

    /// An older block could bring back what was removed.
    fn check_height(&self, block: u64, known: u64) -> Result<(), ReadError> {
        if block < self.rule.from_block {
            return Err(ReadError::BeforePolicy(block, self.rule.from_block));
        }
        match block < known {
            true => Err(ReadError::WentBack(block, known)),
            false => Ok(()),
        }
    }

    /// The events and the calls are of one block. Otherwise a new entry without an event would look like an old one.
    async fn read_lists(
        &mut self,
        candidates: &[Candidate],
        known_block: u64,
    ) -> Result<Lists, ReadError> {
        let (read_at, list) = (Instant::now(), self.events.read().await?);
        self.check_height(list.block.number, known_block)?;
        let (chain, history, mut rulings) = (&self.chain, list.followed(self.rule), Vec::new());
        for candidate in candidates {
            let boot = candidate.boot_info();
            let query = boot.into();
            let (allowed, is_listed) = tokio::try_join!(
                chain.is_app_allowed(&query, list.block),
                chain.lists_device(Hash(boot.device_id), list.block)
            )?;
            let verdict = candidate.verdict(&Ruling::new(boot.software, allowed, &history));
            let code = match verdict.is_admissible() {
                true => Ok(()),
                false => Err(printable(&verdict.to_string())),
            };
            let device = check_device(boot.device_id, is_listed, &history);
            rulings.push((
                boot.clone(),
                device.map_err(|why| why.to_string()).and(code),
            ));
        }
        Ok(Lists {
            read_at,
            next_change: history.next_change(),
            rulings,
        })
    }
}

fn voters(view: &ChainView) -> Voters {
    let seated = view.members.iter().filter(|it| it.seated);
    Voters {
        seated: seated.map(|it| (it.token.0, it.session.0)).collect(),
        founders: match view.founding {
            true => usize::try_from(view.founders).unwrap_or(usize::MAX),
            false => 0,
        },
    }
}
