//! The engine's requests and answers as bytes: a version byte, then postcard. What arrives was written by somebody
//! else: it is decoded within bounds and then checked for everything that no honest engine would send, because
//! the engine itself only asserts it.

use crate::entry::{Add, Body, COUNT_MAX, Entry, MemberKey};
use crate::gate::{Before, Head, Kind, Refusal, RosterAt, VOTER_SETS_MAX, VoterSets};
use crate::install::Piece;
use crate::raft::{LogId, RaftEntry, Types, Vote, Voters, outside};
use crate::reads::TRACED_MAX;
use crate::snapshot::About;
use crate::state::Added;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use synod_wire::roster::tokens_hash;
use synod_wire::{ClusterId, Hash, Term, Token, TraceContext};

/// No request or answer is longer.
pub const REQUEST_LEN_MAX: usize = 4 * 1024 * 1024;

const VERSION: u8 = 3;
/// Indexes and engine terms beyond this are refused, so that adding one never overflows.
const NUMBER_MAX: u64 = 1 << 60;
/// In a voter set, and in all of a change, learners included.
pub const VOTERS_MAX: usize = 64;
const WHY_LEN_MAX: usize = 300;

/// One request.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The contract's term in which the sender acts.
    pub term: Term,
    /// Newest block it had seen.
    pub block: u64,
    /// Which log, once known.
    pub log_id: Option<Hash>,
    /// Append: chain hash of the entry before.
    pub prev_hash: Option<Hash>,
    /// For the engine.
    pub ask: Ask,
}

/// What the engine asks. Transfer has a name, so that it is refused by name.
#[derive(Serialize, Deserialize)]
pub enum Ask {
    PreVote(VoteRequest<Types>),
    Vote(VoteRequest<Types>),
    Append(AppendEntriesRequest<Types>),
    /// Part of a snapshot, for a member that needs entries which are gone.
    Snapshot(Piece),
    Transfer,
    /// A member asks the leader what a read has to have applied.
    Read,
    /// A member passes on what its client wants.
    Add(Add),
    /// A member that is offered a snapshot asks the others for theirs at this index.
    SnapshotAt(u64),
    /// A member that came by a snapshot asks for the tree's leaves, from this entry on.
    Leaves(u64),
    /// As `Add`, for a client whose request has a name in somebody's tracing.
    AddTraced(Add, TraceContext),
    /// As `Read`, for clients whose requests have such names.
    ReadTraced(Vec<TraceContext>),
    /// As `Leaves`, with a limit that suits a slow link. Older nodes reject it as malformed.
    LeavesUpTo {
        first: u64,
        count: u64,
    },
}

impl Ask {
    /// Nothing is answered before something is on the disk of whoever is asked.
    pub fn writes(&self) -> bool {
        match self {
            Self::PreVote(_) | Self::Vote(_) | Self::Append(_) | Self::Snapshot(_) => true,
            Self::Transfer
            | Self::Read
            | Self::ReadTraced(_)
            | Self::Add(_)
            | Self::AddTraced(..)
            | Self::SnapshotAt(_)
            | Self::Leaves(_)
            | Self::LeavesUpTo { .. } => false,
        }
    }
}

/// One answer.
#[derive(Serialize, Deserialize)]
pub enum Answer {
    Vote(VoteResponse<Types>),
    Append(AppendEntriesResponse<Types>),
    /// An index that a majority has confirmed.
    Read(u64),
    /// What became of it.
    Added(Added),
    /// That piece is here; the next one.
    Piece,
    /// The snapshot is installed.
    Installed(Vote),
    /// None: not here yet, or too long ago.
    SnapshotAt(Option<About>),
    /// The gate's word.
    Refused {
        /// `Refusal::reason`.
        reason: String,
        /// In words, cut.
        why: String,
        /// A later term and the newest block its teller saw.
        deposed: Option<(Term, u64)>,
    },
    /// As many as go into an answer; none: they are not here.
    Leaves(Vec<Hash>),
}

impl Answer {
    /// What the other side is told.
    pub fn refused(refusal: &Refusal) -> Self {
        let deposed = match refusal {
            Refusal::Deposed { term, block, .. } => Some((*term, *block)),
            _ => None,
        };
        let why = refusal.to_string().chars().take(WHY_LEN_MAX).collect();
        Self::Refused {
            reason: refusal.reason().to_owned(),
            why,
            deposed,
        }
    }
}

/// Bytes of a request or an answer.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, vec![VERSION]).expect("writing to memory does not fail")
}

/// From bytes of anybody.
pub fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, Refusal> {
    let bad = |why: String| Refusal::Malformed(why);
    if bytes.len() > REQUEST_LEN_MAX {
        return Err(bad(format!(
            "at most {REQUEST_LEN_MAX} bytes, found {}",
            bytes.len()
        )));
    }
    let Some((&VERSION, rest)) = bytes.split_first() else {
        return Err(bad(format!(
            "version {VERSION} expected, found {:?}",
            bytes.first()
        )));
    };
    match postcard::take_from_bytes(rest) {
        Ok((value, [])) => Ok(value),
        Ok((_, more)) => Err(bad(format!("{} trailing bytes", more.len()))),
        Err(why) => Err(bad(why.to_string())),
    }
}

impl Request {
    /// Does it change the engine's voter set?
    pub fn changes_voters(&self) -> bool {
        self.has(|entry| matches!(entry.payload, EntryPayload::Membership(_)))
    }

    /// Does it say who is a member?
    pub fn names_members(&self) -> bool {
        self.has(|entry| {
            normal(entry).is_some_and(|entry| matches!(entry.body, Body::Members { .. }))
        })
    }

    fn has(&self, entry: impl Fn(&RaftEntry) -> bool) -> bool {
        match &self.ask {
            Ask::Append(append) => append.entries.iter().any(entry),
            Ask::PreVote(_)
            | Ask::Vote(_)
            | Ask::Snapshot(_)
            | Ask::Transfer
            | Ask::Read
            | Ask::ReadTraced(_)
            | Ask::Add(_)
            | Ask::AddTraced(..)
            | Ask::SnapshotAt(_)
            | Ask::Leaves(_)
            | Ask::LeavesUpTo { .. } => false,
        }
    }

    /// Who asks for what, whatever its content is.
    pub fn bare_head(&self) -> Head {
        let kind = match &self.ask {
            Ask::PreVote(_) => Kind::PreVote,
            Ask::Vote(_) => Kind::Vote,
            Ask::Append(_) => Kind::Append,
            Ask::Snapshot(_) => Kind::Snapshot,
            Ask::Transfer => Kind::Transfer,
            Ask::Read
            | Ask::ReadTraced(_)
            | Ask::Add(_)
            | Ask::AddTraced(..)
            | Ask::SnapshotAt(_)
            | Ask::Leaves(_)
            | Ask::LeavesUpTo { .. } => Kind::Client,
        };
        let brings_entries = matches!(&self.ask, Ask::Append(append) if !append.entries.is_empty());
        Head {
            kind,
            brings_entries,
            term: self.term,
            block: self.block,
            log_id: self.log_id,
            newest_time_ms: None,
            rosters: Vec::new(),
            voter_sets: Vec::new(),
        }
    }

    /// What the gate judges. What we `held` before was judged when it was new: after a cold start a leader sends again
    /// what all have, and nobody can confirm a roster of yesterday. Nor is what is `committed`, outside's index. `before` is what our log says so far.
    pub fn head(
        &self,
        held: impl Fn(&RaftEntry) -> bool,
        committed: u64,
        before: Before,
    ) -> Result<Head, Refusal> {
        let mut head = self.bare_head();
        let Ask::Append(append) = &self.ask else {
            return Ok(head);
        };
        let ours = append.entries.iter().filter_map(normal);
        head.newest_time_ms = ours.map(|entry| entry.time_ms).max();
        let is_new = |entry: &RaftEntry| is_new(entry, committed, &held);
        walk(&mut head, &append.entries, is_new, before)?;
        Ok(head)
    }

    /// The newest time that an append brings into a log which has come to `log_time_ms`; none = it is no later than what was
    /// there. If a majority's clocks were wrong once, the log's time is ahead of everybody, and whoever is right now must not
    /// keep the log from going on until that time has come.
    pub fn news_ms(
        &self,
        held: impl Fn(&RaftEntry) -> bool,
        committed: u64,
        log_time_ms: u64,
    ) -> Option<u64> {
        let Ask::Append(append) = &self.ask else {
            return None;
        };
        let (mut said, mut newest) = (log_time_ms, None);
        for entry in &append.entries {
            let time_ms = normal(entry).map(|entry| entry.time_ms);
            if is_new(entry, committed, &held) {
                newest = newest.max(time_ms);
            } else {
                said = said.max(time_ms.unwrap_or(0));
            }
        }
        newest.filter(|newest| *newest > said)
    }

    /// Everything that no honest engine of `from` would send.
    pub fn check(&self, from: Token, cluster: ClusterId) -> Result<(), Refusal> {
        let done = match &self.ask {
            Ask::PreVote(v) | Ask::Vote(v) => check_vote(from, v),
            Ask::Append(a) => check_append(from, a, cluster),
            // it would spoil the entry that it shares with others
            Ask::Add(add) | Ask::AddTraced(add, _) => ensure(
                (1..=COUNT_MAX).contains(&add.count),
                "the increment is zero or too large",
            ),
            Ask::ReadTraced(traced) => ensure(
                (1..=TRACED_MAX).contains(&traced.len()),
                "the read has no idempotency keys, or too many",
            ),
            Ask::Snapshot(piece) => check_author(from, &piece.vote)
                .and_then(|()| ensure(piece.vote.committed, "a snapshot needs a committed vote")),
            Ask::Leaves(first) | Ask::LeavesUpTo { first, .. } => {
                ensure(*first > 0, "the first leaf is number 1")
            }
            Ask::Transfer | Ask::Read | Ask::SnapshotAt(_) => Ok(()),
        };
        done.map_err(|why| Refusal::Malformed(why.to_owned()))
    }
}

/// Neither committed nor held here.
fn is_new(entry: &RaftEntry, committed: u64, held: &impl Fn(&RaftEntry) -> bool) -> bool {
    outside(Some(entry.log_id)) > committed && !held(entry)
}

fn normal(entry: &RaftEntry) -> Option<&Entry> {
    match &entry.payload {
        EntryPayload::Normal(entry) => Some(entry),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Gathers from an append what the chain has to bear out, and what stood before it.
fn walk(
    head: &mut Head,
    entries: &[RaftEntry],
    is_new: impl Fn(&RaftEntry) -> bool,
    mut before: Before,
) -> Result<(), Refusal> {
    let me = before.known.clone();
    for entry in entries {
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(Entry {
                body:
                    Body::Members {
                        block,
                        roster_hash,
                        members,
                    },
                ..
            }) => {
                let tokens: BTreeSet<Token> = members.iter().map(|m| m.token).collect();
                if is_new(entry) {
                    // the first one after Genesis is compared with nothing
                    let known = before.listed.as_ref();
                    let others = known.is_some_and(|(_, known)| *known != tokens);
                    head.rosters.push(RosterAt {
                        roster: *roster_hash,
                        block: block.number,
                        others: others.then(|| tokens_hash(tokens.iter().copied())),
                    });
                }
                let newer = before
                    .listed
                    .as_ref()
                    .is_none_or(|(known, _)| block.number >= *known);
                // a list under a hash that is not its own proves nothing; nor does one from before the newest
                if newer && MemberKey::roster_hash(members) == *roster_hash {
                    before.listed = Some((block.number, tokens));
                }
            }
            EntryPayload::Normal(_) => {}
            // one that breaks the bounds is no change: it is malformed
            EntryPayload::Membership(members) if check_voters(members).is_ok() => {
                let change = VoterSets {
                    index: outside(Some(entry.log_id)),
                    sets: voter_sets(members),
                    named: members.nodes().map(|(id, _)| Token(*id)).collect(),
                    before: before.clone(),
                };
                before.voted = Some(change.sets.iter().flatten().copied().collect());
                before.known = me.union(&change.named).copied().collect();
                if is_new(entry) {
                    head.voter_sets.push(change);
                }
                if head.voter_sets.len() > VOTER_SETS_MAX {
                    return Err(Refusal::Malformed(format!(
                        "an append has at most {VOTER_SETS_MAX} changes of the voter set that are not committed"
                    )));
                }
            }
            EntryPayload::Membership(_) => {}
        }
    }
    Ok(())
}

/// The engine's voters in our words.
pub fn voter_sets(members: &Voters) -> Vec<BTreeSet<Token>> {
    let set = |ids: &BTreeSet<u64>| ids.iter().map(|id| Token(*id)).collect();
    members.get_joint_config().iter().map(set).collect()
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, why: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(why) }
}

fn check_vote(from: Token, request: &VoteRequest<Types>) -> Checked {
    check_author(from, &request.vote)?;
    ensure(
        !request.vote.committed,
        "a vote request carries a committed vote",
    )?;
    ensure(
        !request.leadership_transfer,
        "Raft leadership transfer is not supported",
    )?;
    ensure(
        request
            .last_log_id
            .is_none_or(|id| in_range(id) && id.leader_id.term < request.vote.leader_id.term),
        "last log id out of range",
    )
}

fn check_author(from: Token, vote: &Vote) -> Checked {
    ensure(
        vote.leader_id.voted_for == from.0,
        "the vote is not the sender's own",
    )?;
    ensure(
        (1..NUMBER_MAX).contains(&vote.leader_id.term),
        "Raft term out of range",
    )
}

fn in_range(id: LogId) -> bool {
    id.index < NUMBER_MAX && id.leader_id.term < NUMBER_MAX
}

fn check_append(from: Token, request: &AppendEntriesRequest<Types>, cluster: ClusterId) -> Checked {
    check_author(from, &request.vote)?;
    ensure(request.vote.committed, "an append needs a committed vote")?;
    ensure(
        request.leader_commit.is_none_or(in_range),
        "commit index out of range",
    )?;
    ensure(
        request.prev_log_id.is_none_or(in_range),
        "previous log id out of range",
    )?;
    let mut prev = request.prev_log_id;
    for entry in &request.entries {
        let id = entry.log_id;
        ensure(in_range(id), "log id out of range")?;
        ensure(
            id.index == prev.map_or(0, |p| p.index + 1),
            "entries are not consecutive",
        )?;
        ensure(
            prev.is_none_or(|p| p.leader_id <= id.leader_id),
            "Raft terms decrease",
        )?;
        check_payload(entry, cluster)?;
        prev = Some(id);
    }
    ensure(
        prev.is_none_or(|p| p.leader_id.term <= request.vote.leader_id.term),
        "entries have a later Raft term than the sender",
    )
}

fn check_payload(entry: &RaftEntry, cluster: ClusterId) -> Checked {
    match &entry.payload {
        EntryPayload::Blank => Ok(()),
        EntryPayload::Normal(entry) => match &entry.body {
            Body::Genesis { cluster: found, .. } => {
                ensure(*found == cluster, "Genesis of another cluster")
            }
            // what these say is judged when they are applied, by the log alone
            Body::TermStart { .. }
            | Body::Members { .. }
            | Body::Increment { .. }
            | Body::Settle(_)
            | Body::Close { .. } => Ok(()),
        },
        EntryPayload::Membership(members) => {
            check_voters(members)?;
            ensure(
                entry.log_id.index != 0
                    || members.get_joint_config().len() == 1
                        && members.nodes().count() == members.voter_ids().count(),
                "the first voter set must not be joint or have learners",
            )
        }
    }
}

pub fn check_voters(members: &Voters) -> Checked {
    let sets = members.get_joint_config();
    ensure(
        (1..=2).contains(&sets.len()),
        "a membership must have one voter set, or two in joint consensus",
    )?;
    ensure(
        sets.iter().all(|set| (1..=VOTERS_MAX).contains(&set.len())),
        "1 to 64 voters",
    )?;
    ensure(
        members.nodes().count() <= VOTERS_MAX,
        "a membership has at most 64 nodes",
    )?;
    ensure(
        sets.iter()
            .flatten()
            .all(|id| members.get_node(id).is_some()),
        "a voter is missing from the node list",
    )
}
