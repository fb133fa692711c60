//! One attempt to fetch damaged entries and snapshots from the other members. It needs no leader and no running Raft.

mod snapshots;

use crate::format::audit::{Audit, Finding};
use crate::format::repair::{Fetch, Fetched, Inventory, SourceStatus};
use crate::format::rpc::{REQUEST_LEN_MAX, Request, Response, Rpc, decode, encode};
use crate::format::types::{LogId, Vote};
use crate::raft::Transport;
use crate::raft::peers::TIMEOUT_MAX;
use crate::storage::disk::Gap;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_wire::{Term, Token};

/// One request asks for at most so many bytes of entries, so that heartbeats wait only briefly behind them.
const ENTRIES_LEN: u64 = 64 << 10;
/// Deadlines allow for a link of 1 Mbit/s.
const BYTES_PER_MS_MIN: u64 = 125;

/// Who has answered every request of an attempt, without supplying all that was needed.
#[derive(Clone, Default)]
pub(crate) struct Answers {
    /// The other voters that have not.
    pub silent: BTreeSet<Token>,
    /// Those that have, and know of no damage to their own logs.
    pub intact: BTreeSet<Token>,
    /// One of those leads in this node's Raft term or a later one, so it holds all that this node has helped to commit.
    pub has_leader: bool,
    /// Together with this node they are a majority of the voters.
    pub is_majority: bool,
    /// Every majority of the voters has an intact one, so they hold every committed write between them.
    pub meets_every_majority: bool,
    /// The last entry of the longest intact log, if the attempt has asked for that.
    pub longest: Option<LogId>,
    /// One runs a release that supplies nothing.
    pub has_older_release: bool,
}

struct Source {
    token: Token,
    status: SourceStatus,
    is_older: bool,
    has_failed: bool,
    inventory: Option<Inventory>,
}

pub(crate) struct Sources<'a> {
    transport: &'a dyn Transport,
    voters: BTreeSet<Token>,
    pending: FuturesUnordered<BoxFuture<'a, Option<Source>>>,
    /// In the order of their answers, so that a dead member delays nothing.
    answered: Vec<Source>,
}

impl<'a> Sources<'a> {
    /// `members` are the other members, and whether each is a voter. Nothing is sent until a source is needed.
    pub(crate) fn new(transport: &'a dyn Transport, members: BTreeMap<Token, bool>) -> Self {
        let ask = |token: &Token| Box::pin(ask_status(transport, *token)) as BoxFuture<_>;
        Self {
            transport,
            pending: members.keys().map(ask).collect(),
            voters: members
                .into_iter()
                .filter_map(|(token, votes)| votes.then_some(token))
                .collect(),
            answered: Vec::new(),
        }
    }

    /// Waits for source number `at`. Returns false if fewer members answer.
    async fn has(&mut self, at: usize) -> bool {
        while self.answered.len() <= at {
            match self.pending.next().await {
                Some(source) => self.answered.extend(source),
                None => return false,
            }
        }
        true
    }

    async fn fetch(&mut self, at: usize, fetch: Fetch, len: u64) -> Option<Fetched> {
        let source = Some(&mut self.answered[at]).filter(|it| !it.is_older && !it.has_failed)?;
        let len = len.min(REQUEST_LEN_MAX as u64);
        let deadline = TIMEOUT_MAX + Duration::from_millis(len / BYTES_PER_MS_MIN);
        match call(self.transport, source.token, Audit::Fetch(fetch), deadline).await {
            Some(Some(Finding::Fetched(fetched))) => Some(fetched),
            Some(None) => None,
            Some(Some(_)) | None => {
                source.has_failed = true;
                None
            }
        }
    }

    /// Fills the gap, or leaves it as it is. Each source gets a turn to begin, because one may send other entries.
    pub(crate) async fn fill(&mut self, gap: &mut Gap) {
        let mut first = 0;
        while !gap.is_filled() && self.has(first).await {
            let mut attempt = gap.clone();
            if self.extend(&mut attempt, first).await {
                let mut next = 0;
                while attempt.next().0 < gap.indexes().end && self.has(next).await {
                    next = if self.extend(&mut attempt, next).await {
                        0
                    } else {
                        next + 1
                    };
                }
            }
            if attempt.is_filled() {
                *gap = attempt;
            }
            first += 1;
        }
    }

    /// Takes all the entries that one source has for the gap. Returns whether there were any.
    async fn extend(&mut self, gap: &mut Gap, at: usize) -> bool {
        let began = gap.next();
        while let (index, before) = gap.next()
            && index < gap.indexes().end
            && let len = gap.missing_bytes().min(ENTRIES_LEN)
            && let Some(Fetched::Entries(entries)) = self
                .fetch(
                    at,
                    Fetch::Entries { index, before, len },
                    gap.missing_bytes(),
                )
                .await
            && gap.extend(entries.into_iter().map(Into::into))
        {}
        gap.next() != began
    }

    /// Ends the attempt. `vote` is this node's.
    pub(crate) async fn answers(mut self, vote: Option<Vote>) -> Answers {
        self.has(usize::MAX).await;
        self.answered.retain(|it| !it.has_failed);
        let silent = &self.voters - &self.answered.iter().map(|it| it.token).collect();
        let intact = || self.answered.iter().filter(|it| it.status.is_intact);
        let intact_voters = intact().filter(|it| self.voters.contains(&it.token));
        Answers {
            meets_every_majority: 2 * intact_voters.count() > self.voters.len(),
            longest: intact().filter_map(|it| it.inventory.as_ref()?.last).max(),
            intact: intact().map(|it| it.token).collect(),
            has_leader: intact().any(|it| it.status.leads >= Some(vote.map_or(0, |it| it.term))),
            is_majority: 2 * silent.len() <= self.voters.len(),
            has_older_release: self.answered.iter().any(|it| it.is_older),
            silent,
        }
    }
}

async fn ask_status(transport: &dyn Transport, token: Token) -> Option<Source> {
    let ask = |audit| call(transport, token, audit, TIMEOUT_MAX);
    let (status, is_older) = match ask(Audit::Fetch(Fetch::Status)).await? {
        Some(Finding::Fetched(Fetched::Status(status))) => (status, false),
        Some(_) => return None,
        None => {
            let is_damaged = matches!(ask(Audit::Health).await?, Some(Finding::Health(it)) if it.is_damaged || it.is_refilling);
            (
                SourceStatus {
                    is_intact: !is_damaged,
                    leads: None,
                },
                true,
            )
        }
    };
    Some(Source {
        token,
        status,
        is_older,
        has_failed: false,
        inventory: None,
    })
}

/// `None` if the member refuses or does not respond, and `Some(None)` if its release does not know the request.
pub(crate) async fn call(
    transport: &dyn Transport,
    to: Token,
    audit: Audit,
    deadline: Duration,
) -> Option<Option<Finding>> {
    // An audit holds in every term, so the receiver ignores the other fields.
    let request = Request {
        term: Term(0),
        block: 0,
        log_id: None,
        prev_hash: None,
        rpc: Rpc::Audit(audit),
    };
    match decode(&transport.call(to, encode(&request), deadline).await.ok()?).ok()? {
        Response::Audit(finding) => Some(Some(finding)),
        Response::Refused { reason, .. } if reason == "malformed" => Some(None),
        _ => None,
    }
}
