//! The log's own part of the replicated state: terms, members, log time and the Merkle tree. It depends only on the
//! entries, never on a clock or on the chain. An invalid control entry changes nothing.

mod history;
mod records;
mod terms;

pub use history::MembershipHistory;
pub use records::{MembersRecord, Outcome, TermRecord, Violation};

use crate::archive::manifest::Manifest;
use crate::format::audit::CountColdStart;
use crate::format::entry::{Control, Entry, MemberKey};
use crate::format::level::{FeatureLevel, RaiseLevel};
use crate::format::round::RoundStart;
use crate::format::salt::SaltSecret;
use crate::format::types::Payload;
use crate::merkle::tree::{ENTRY_DIGEST, Tree, content};
use crate::operations::recorder::Recorder;
use crate::snapshot::schedule::Schedule;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use synod_proof::Voter;
use synod_wire::{Anchor, BlockRef, ClusterId, Hash, Incarnation, Token};

/// The state that the log keeps for itself. It is exhaustive, because every snapshot format has to name each field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The hash of Genesis.
    pub log_id: Option<Hash>,
    /// The cluster that Genesis names.
    pub cluster: Option<ClusterId>,
    /// The current term.
    pub term: Option<TermRecord>,
    /// A bounded list of earlier terms, oldest first.
    pub terms: Vec<TermRecord>,
    /// The current membership.
    pub members: Option<MembersRecord>,
    /// Genesis and the earlier memberships.
    pub history: MembershipHistory,
    /// The highest incarnation of each token that any membership has listed.
    pub incarnations: BTreeMap<Token, Incarnation>,
    /// The last applied index, or 0.
    pub applied_index: u64,
    /// The latest time of any entry. It never goes back.
    pub log_time_ms: u64,
    /// The number of terms whose leader was elected by recovering voters.
    pub cold_starts: u64,
    /// The number of terms that began after owners accepted a loss.
    pub recoveries: u64,
    /// The term mark that the last recovery gave up. Later marks count from it, because the contract accepts only higher ones.
    pub let_go: Option<Anchor>,
    /// The Merkle tree over every applied entry.
    pub tree: Tree,
    /// When the next snapshot is due.
    pub schedule: Schedule,
    /// The cluster's feature level. It never falls.
    pub level: FeatureLevel,
    /// The blocks of the archive. There are none at level 1.
    pub archive: Manifest,
    /// The secret that salts the Merkle leaves from level 2 on.
    pub salt_secret: SaltSecret,
}

impl LogState {
    /// Adds an entry to the Merkle tree and the snapshot schedule, without interpreting it.
    pub fn record(&mut self, index: u64, payload: &Payload) {
        let mut recorder = Recorder::default();
        self.begin(index, payload, &mut recorder);
        recorder.seal(&mut self.tree);
    }

    /// Moves on to an entry. From level 2 on, the entry has no leaf until the recorder is sealed.
    pub(crate) fn begin(&mut self, index: u64, payload: &Payload, recorder: &mut Recorder) {
        let (kind, bytes) = content(payload);
        self.applied_index = index;
        self.schedule.applied(bytes.len() as u64);
        if self.level == FeatureLevel::V1 {
            return self.tree.push(&[&index.to_be_bytes(), &[kind], &bytes]);
        }
        let time_ms = match payload {
            Payload::Normal(entry) => self.log_time_ms.max(entry.time_ms()),
            Payload::Blank | Payload::Membership(_) => self.log_time_ms,
        };
        let entry_hash = match payload {
            Payload::Normal(entry) if let Some(digest) = entry.digest() => {
                self.salt_secret.entry_hash(index, ENTRY_DIGEST, &digest.0)
            }
            _ => self.salt_secret.entry_hash(index, kind, &bytes),
        };
        recorder.open(self.salt_secret, index, time_ms, entry_hash);
    }

    /// The seated members of the current membership, in ascending order of their tokens. They sign checkpoints.
    pub fn voters(&self) -> Vec<Voter> {
        let members = self.members.iter().flat_map(|record| &record.members);
        let voter = |member: &MemberKey| Voter {
            token: member.token,
            incarnation: member.incarnation,
            session: member.session,
        };
        members.filter(|member| member.seated).map(voter).collect()
    }

    /// Applies an entry that has been recorded. `None` means that it is for a state machine.
    pub(crate) fn apply<R>(&mut self, entry: &Entry) -> Result<Option<Outcome<R>>, Violation> {
        self.log_time_ms = self.log_time_ms.max(entry.time_ms());
        let outcome = match entry.control() {
            Some(Control::Genesis { .. }) if self.log_id.is_some() => {
                return Err(Violation::SecondGenesis);
            }
            Some(Control::Genesis {
                cluster,
                snapshot_after_bytes,
                ..
            }) => {
                (self.log_id, self.cluster) = (Some(entry.hash()), Some(*cluster));
                self.schedule.set(*snapshot_after_bytes);
                self.history.begin(self.applied_index, entry);
                Outcome::Genesis
            }
            _ if self.log_id.is_none() => return Err(Violation::BeforeGenesis),
            None if let Some(start) = RoundStart::decode(entry.body()) => {
                self.start_round(start, entry.time_ms())?;
                Outcome::TermStarted(true)
            }
            Some(Control::TermStart { .. }) => Outcome::TermStarted(self.start_term(entry)?),
            Some(Control::Members {
                block,
                member_list_hash,
                members,
            }) => {
                self.adopt(entry, *block, *member_list_hash, members)?;
                Outcome::Members
            }
            None if let Some(CountColdStart(before)) = CountColdStart::decode(entry.body()) => {
                if self.level < FeatureLevel::V3 {
                    return Err(Violation::AboveLevel);
                }
                self.cold_starts += u64::from(self.cold_starts == before);
                Outcome::Raft
            }
            None => match entry.raise_level() {
                Some(raise) => Outcome::LevelRaised(self.raise(raise)),
                None if entry.as_bytes().len() > self.level.entry_len_max()
                    || entry.format_level() > self.level =>
                {
                    return Err(Violation::AboveLevel);
                }
                None => return Ok(None),
            },
        };
        Ok(Some(outcome))
    }

    /// Two owners may confirm the same level, so an entry that changes nothing is not a violation.
    fn raise(&mut self, raise: RaiseLevel) -> bool {
        let rises = raise.level > self.level;
        if rises {
            if self.level == FeatureLevel::V1 {
                self.salt_secret = raise.salt_secret;
            }
            self.level = raise.level;
            // A new cluster has no state to convert, and without a snapshot a new member needs nobody's confirmation.
            if self.term.is_some() {
                self.schedule.make_due();
            }
        }
        rises
    }

    fn adopt(
        &mut self,
        entry: &Entry,
        block: BlockRef,
        member_list_hash: Hash,
        members: &[MemberKey],
    ) -> Result<(), Violation> {
        let is_sorted = members.is_sorted_by(|a, b| a.token < b.token);
        // The fence compared only the hash with the chain, so the list has to match the hash.
        if members.is_empty()
            || !is_sorted
            || MemberKey::member_list_hash(members) != member_list_hash
        {
            return Err(Violation::BadMembers);
        }
        let current = self.members.as_ref();
        // A replaced session never signs again, whichever block the entry names.
        let is_replaced = |m: &MemberKey| {
            let highest = self.incarnations.get(&m.token);
            highest.is_some_and(|highest| m.incarnation < *highest)
        };
        if current.is_some_and(|current| block.number < current.block.number)
            || members.iter().any(is_replaced)
        {
            return Err(Violation::MemberListWentBack);
        }
        let index = self.applied_index;
        if current.is_none_or(|current| current.member_list_hash != member_list_hash) {
            self.history.adopt(index, entry);
        }
        let keeps_snapshot =
            self.level >= FeatureLevel::V4 && self.schedule.has_recent_large_snapshot();
        for member in members {
            let known = self.incarnations.insert(member.token, member.incarnation);
            if known.is_none() && !keeps_snapshot {
                self.schedule.newcomer();
            }
        }
        let members = members.to_vec();
        self.members = Some(MembersRecord {
            block,
            member_list_hash,
            members,
            index,
        });
        Ok(())
    }
}
