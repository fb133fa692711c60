//! Extracts from a request what the fence checks: its kind, and the memberships, voter sets and times of its new entries.

use super::validate::check_voters;
use super::voters::{Before, VOTER_SETS_MAX, VoterSets};
use super::{MemberListAt, Refusal, RequestHead, RequestKind};
use crate::format::entry::{Control, Entry, MemberKey};
use crate::format::rpc::{Request, Rpc};
use crate::format::types::{LogEntry, Payload, log_index, tokens};
use std::collections::BTreeSet;
use synod_wire::Token;
use synod_wire::member_list::tokens_hash;

impl Request {
    /// Empty unless this is an append.
    pub(crate) fn entries(&self) -> &[LogEntry] {
        match &self.rpc {
            Rpc::Append(append) => &append.entries,
            _ => &[],
        }
    }

    pub(crate) fn changes_voters(&self) -> bool {
        let mut entries = self.entries().iter();
        entries.any(|entry| matches!(entry.payload, Payload::Membership(_)))
    }

    pub(crate) fn names_members(&self) -> bool {
        let mut entries = self.entries().iter().filter_map(normal);
        entries.any(|entry| matches!(entry.control(), Some(Control::Members { .. })))
    }

    /// The head without anything that is derived from the entries.
    pub(crate) fn bare_head(&self) -> RequestHead {
        let kind = match &self.rpc {
            Rpc::PreVote(_) => RequestKind::PreVote,
            Rpc::Vote(_) => RequestKind::Vote,
            Rpc::Witness { .. } => RequestKind::Witness,
            Rpc::Append(_) => RequestKind::Append,
            Rpc::Snapshot(_) => RequestKind::Snapshot,
            Rpc::Transfer => RequestKind::Transfer,
            Rpc::Read
            | Rpc::Report(_)
            | Rpc::ReadTraced(_)
            | Rpc::Write { .. }
            | Rpc::Writes { .. }
            | Rpc::MoreResults(_)
            | Rpc::MemberList(..)
            | Rpc::UntaggedWrite(_)
            | Rpc::UntaggedWriteTraced(_)
            | Rpc::Message(_)
            | Rpc::Features
            | Rpc::RaiseLevel(_)
            | Rpc::SnapshotAt(_)
            | Rpc::SnapshotSignatures(_)
            | Rpc::Block { .. }
            | Rpc::Sign { .. }
            | Rpc::Audit(_)
            | Rpc::Leaves(_)
            | Rpc::LeavesUpTo { .. } => RequestKind::Client,
        };
        RequestHead {
            kind,
            brings_entries: !self.entries().is_empty(),
            term: self.term,
            block: self.block,
            log_id: self.log_id,
            newest_time_ms: None,
            member_lists: Vec::new(),
            voter_sets: Vec::new(),
        }
    }

    /// Entries that are `held` or `committed` were checked when they were new, and are not checked again: after a cold
    /// start the leader resends old entries, and nobody can confirm an old membership. `before` describes the local log.
    pub(crate) fn head(
        &self,
        held: impl Fn(&LogEntry) -> bool,
        committed: u64,
        before: Before,
    ) -> Result<RequestHead, Refusal> {
        let mut head = self.bare_head();
        let ours = self.entries().iter().filter_map(normal);
        head.newest_time_ms = ours.map(Entry::time_ms).max();
        let is_new = |entry: &LogEntry| is_new(entry, committed, &held);
        walk(&mut head, self.entries(), is_new, before)?;
        Ok(head)
    }

    /// The latest time of the new entries, if it is later than the log's time so far. If a majority's clocks were once
    /// wrong, the log's time is in the future, and nodes with correct clocks must not block the log until then.
    pub(crate) fn news_ms(
        &self,
        held: impl Fn(&LogEntry) -> bool,
        committed: u64,
        log_time_ms: u64,
    ) -> Option<u64> {
        let (mut reported, mut newest) = (log_time_ms, None);
        for entry in self.entries() {
            let time_ms = normal(entry).map(Entry::time_ms);
            if is_new(entry, committed, &held) {
                newest = newest.max(time_ms);
            } else {
                reported = reported.max(time_ms.unwrap_or(0));
            }
        }
        newest.filter(|newest| *newest > reported)
    }
}

/// Whether the entry is neither committed nor stored here.
fn is_new(entry: &LogEntry, committed: u64, held: &impl Fn(&LogEntry) -> bool) -> bool {
    log_index(Some(entry.log_id)) > committed && !held(entry)
}

fn normal(entry: &LogEntry) -> Option<&Entry> {
    match &entry.payload {
        Payload::Normal(entry) => Some(entry),
        Payload::Blank | Payload::Membership(_) => None,
    }
}

/// Collects the memberships and voter sets of an append that the chain must confirm, each with the preceding state.
fn walk(
    head: &mut RequestHead,
    entries: &[LogEntry],
    is_new: impl Fn(&LogEntry) -> bool,
    mut before: Before,
) -> Result<(), Refusal> {
    let me = before.known.clone();
    for entry in entries {
        match &entry.payload {
            Payload::Normal(normal) => {
                let Some(Control::Members {
                    block,
                    member_list_hash,
                    members,
                }) = normal.control()
                else {
                    continue;
                };
                let tokens: BTreeSet<Token> = members.iter().map(|m| m.token).collect();
                if is_new(entry) {
                    // The first membership after Genesis has no predecessor to compare with.
                    let known = before.listed.as_ref();
                    let others = known.is_some_and(|(_, known)| *known != tokens);
                    head.member_lists.push(MemberListAt {
                        member_list: *member_list_hash,
                        block: block.number,
                        others: others.then(|| tokens_hash(tokens.iter().copied())),
                    });
                }
                let newer = before
                    .listed
                    .as_ref()
                    .is_none_or(|(known, _)| block.number >= *known);
                // Ignore a list that does not match its hash, or is older than the newest one.
                if newer && MemberKey::member_list_hash(members) == *member_list_hash {
                    before.listed = Some((block.number, tokens));
                }
            }
            // Validation rejects a voter set that is out of bounds as malformed.
            Payload::Membership(members) if check_voters(members).is_ok() => {
                let change = VoterSets {
                    index: log_index(Some(entry.log_id)),
                    sets: members.voter_sets(),
                    named: tokens(&members.nodes),
                    before: before.clone(),
                };
                before.voted = change.sets.last().cloned();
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
            Payload::Blank | Payload::Membership(_) => {}
        }
    }
    Ok(())
}
