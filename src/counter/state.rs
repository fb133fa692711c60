//! What is true: a function of the log alone, evaluated when entries are applied, on every node alike.
//! An entry that does not fit changes nothing and raises an alarm. No clock, no view of the chain.

mod charter;
mod keys;
mod records;
mod terms;
#[cfg(test)]
mod tests;

pub use charter::Charter;
pub use keys::{KEYS_LEN_MAX, Keys};
pub use records::{
    Added, Alarm, AlarmKind, Decided, MembersRecord, Operation, Outcome, PROOF_LEN_MAX, TermRecord,
    Written,
};

use crate::entry::{ADDS_LEN_MAX, Add, Body, COUNT_MAX, Entry, MemberKey};
use crate::snapshot::Pace;
use crate::tree::{Leaf, Tree};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use synod_ledger::{Accounts, Judgement, Session, Settlement};
use synod_wire::{Address, Anchor, BlockRef, ClusterId, Hash, Incarnation, Term, Token, Wh};

/// The newest alarms are kept, older ones are dropped.
const ALARMS_LEN_MAX: usize = 256;
/// The newest operations are kept for people, older ones are counted.
pub const OPERATIONS_LEN_MAX: usize = 10_000;

/// All that the log says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Hash of Genesis.
    pub log_id: Option<Hash>,
    /// The cluster that Genesis names.
    pub cluster: Option<ClusterId>,
    /// The counter.
    pub value: u64,
    /// The newest increments, oldest first.
    pub operations: VecDeque<Operation>,
    /// How many there were.
    pub operations_total: u64,
    /// Writes that may be asked for again.
    pub keys: Keys,
    /// The term in force.
    pub term: Option<TermRecord>,
    /// Earlier terms, oldest first, without the one in force; not all (`terms`).
    pub terms: Vec<TermRecord>,
    /// The roster in force.
    pub members: Option<MembersRecord>,
    /// Whose signatures counted since when.
    pub charter: Charter,
    /// The highest registration of each token that any roster has listed.
    pub incarnations: BTreeMap<Token, Incarnation>,
    /// The newest alarms.
    pub alarms: VecDeque<Alarm>,
    /// Last index applied, the engine's own entries included; 0 = none.
    pub applied_index: u64,
    /// Highest time of any entry.
    pub log_time_ms: u64,
    /// Terms whose leader was elected with muted voters.
    pub cold_starts: u64,
    /// Terms that owners let begin although something was lost.
    pub recoveries: u64,
    /// The log anchor that the newest of them gave up; anchors count on from there, since the contract keeps only higher ones.
    pub let_go: Option<Anchor>,
    /// Credits, and the trades that moved them.
    pub accounts: Accounts,
    /// Over every entry so far.
    pub tree: Tree,
    /// When all this is written down next.
    pub pace: Pace,
}

impl State {
    /// Something stands at `index`; with the engine's own entries that is all.
    pub fn skip(&mut self, index: u64, entry: Leaf) {
        self.applied_index = index;
        let len = self.tree.applied(index, entry);
        self.pace.applied(len);
    }

    /// Upon a committed entry, do what it says or raise an alarm.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        self.skip(index, Leaf::Entry(entry));
        self.log_time_ms = self.log_time_ms.max(entry.time_ms);
        let done = match &entry.body {
            Body::Genesis {
                cluster,
                initial_credit,
                snapshot_after_bytes,
                ..
            } => {
                let done = self.genesis(*cluster, *initial_credit, entry);
                if done.is_ok() {
                    self.pace.set(*snapshot_after_bytes);
                    self.charter.begin(index, entry);
                }
                done
            }
            _ if self.log_id.is_none() => Err(AlarmKind::BeforeGenesis),
            Body::TermStart { .. } => self.term_start(index, entry),
            Body::Members {
                block,
                roster_hash,
                members,
            } => {
                let before = self.members.as_ref().map(|known| known.roster_hash);
                let done = self.roster(index, *block, *roster_hash, members);
                // the same again changes nobody's signature
                if done.is_ok() && before != Some(*roster_hash) {
                    self.charter.adopt(index, entry);
                }
                done
            }
            Body::Increment { leader, adds } => self.increment(index, *leader, adds),
            Body::Settle(settlement) => self.settle(index, settlement),
            Body::Close {
                token,
                incarnation,
                last,
            } => self.close(*token, *incarnation, *last),
        };
        // whatever the entry was about: nobody is answered from accounts that do not add up
        self.accounts.assert_conserved();
        match done {
            Ok(outcome) => outcome,
            Err(kind) => {
                let mut bytes = entry.encode();
                if bytes.len() > PROOF_LEN_MAX {
                    bytes = Vec::new();
                }
                let alarm = self.alarm(index, entry.body.name(), kind, bytes);
                // a second leader of a term is reported twice: as a no-op to its author, as an alarm to all
                if kind == AlarmKind::SecondLeader {
                    Outcome::TermStarted(false)
                } else {
                    Outcome::Refused(alarm)
                }
            }
        }
    }

    fn alarm(&mut self, index: u64, entry: &str, kind: AlarmKind, bytes: Vec<u8>) -> Alarm {
        let alarm = Alarm {
            index,
            entry: entry.to_owned(),
            kind,
            bytes,
        };
        if self.alarms.len() == ALARMS_LEN_MAX {
            self.alarms.pop_front();
        }
        self.alarms.push_back(alarm.clone());
        alarm
    }

    fn genesis(
        &mut self,
        cluster: ClusterId,
        initial_credit: Wh,
        entry: &Entry,
    ) -> Result<Outcome, AlarmKind> {
        if self.log_id.is_some() {
            return Err(AlarmKind::SecondGenesis);
        }
        self.log_id = Some(entry.hash());
        self.cluster = Some(cluster);
        self.accounts.genesis(cluster, initial_credit);
        Ok(Outcome::Genesis)
    }

    fn term_start(&mut self, index: u64, entry: &Entry) -> Result<Outcome, AlarmKind> {
        let Body::TermStart {
            term,
            leader,
            incarnation,
            tx,
            block,
            voted_muted,
            recovery,
        } = &entry.body
        else {
            unreachable!("apply matched TermStart");
        };
        if let Some(known) = &self.term {
            if *term < known.term {
                return Err(AlarmKind::TermWentBack);
            }
            if *term == known.term {
                let same = known.leader == *leader && known.incarnation == *incarnation;
                return if same {
                    Ok(Outcome::TermStarted(false))
                } else {
                    Err(AlarmKind::SecondLeader)
                };
            }
        }
        if !voted_muted.is_empty() {
            self.cold_starts += 1;
        }
        let let_go = recovery.as_ref().map(|r| r.let_go);
        let recovery = recovery.as_ref().filter(|r| !r.by.is_empty());
        if let Some(recovery) = recovery {
            self.recoveries += 1;
            self.let_go = Some(recovery.let_go);
        }
        let record = TermRecord {
            term: *term,
            leader: *leader,
            incarnation: *incarnation,
            tx: *tx,
            block: *block,
            index,
            anchor: Anchor {
                index: self.let_go.map_or(0, |a| a.index).saturating_add(index),
                root: self.tree.root(),
            },
            voted_muted: voted_muted.clone(),
            recovered: recovery.map_or_else(Vec::new, |r| r.by.clone()),
            let_go,
            time_ms: entry.time_ms,
            author: None,
        };
        self.begin_term(record);
        Ok(Outcome::TermStarted(true))
    }

    fn roster(
        &mut self,
        index: u64,
        block: BlockRef,
        roster_hash: Hash,
        members: &[MemberKey],
    ) -> Result<Outcome, AlarmKind> {
        let ascending = members
            .iter()
            .zip(members.iter().skip(1))
            .all(|(a, b)| a.token < b.token);
        // the gate compared the hash with its own view of the chain: the list must be the one that was hashed
        let honest = MemberKey::roster_hash(members) == roster_hash;
        if members.is_empty() || !ascending || !honest {
            return Err(AlarmKind::BadRoster);
        }
        if self
            .members
            .as_ref()
            .is_some_and(|known| block.number < known.block.number)
        {
            return Err(AlarmKind::RosterWentBack);
        }
        // a session that was replaced signs nothing ever again, whatever block the roster claims to be of
        let replaced = |m: &MemberKey| {
            let highest = self.incarnations.get(&m.token);
            highest.is_some_and(|highest| m.incarnation < *highest)
        };
        if members.iter().any(replaced) {
            return Err(AlarmKind::RosterWentBack);
        }
        let is_new = |m: &MemberKey| !self.incarnations.contains_key(&m.token);
        if members.iter().any(is_new) {
            self.pace.newcomer();
        }
        for m in members {
            self.incarnations.insert(m.token, m.incarnation);
        }
        self.members = Some(MembersRecord {
            block,
            roster_hash,
            members: members.to_vec(),
            index,
        });
        let listed = members.iter().map(|m| {
            let (incarnation, key) = (m.incarnation, m.session);
            (m.token, Session { incarnation, key })
        });
        if !self.accounts.members(listed) {
            self.alarm(index, "Members", AlarmKind::CreditFull, Vec::new());
        }
        Ok(Outcome::Members)
    }

    /// A trade is decided by the first entry that names it; a later one repeats the decision and is no fault.
    fn settle(&mut self, index: u64, settlement: &Settlement) -> Result<Outcome, AlarmKind> {
        let judgement = self.accounts.settle(index, self.log_time_ms, settlement);
        self.accounts.mark(index, self.tree.root());
        match judgement {
            Judgement::Decided(decision) => Ok(Outcome::Settled(decision.into())),
            Judgement::Void => Ok(Outcome::Void),
            Judgement::Wrong(why) => Err(AlarmKind::WrongTrade(why)),
        }
    }

    /// A roster that ended this session may have come in between: then nothing waits for its messages any more, and whoever wrote this is honest.
    fn close(
        &mut self,
        token: Token,
        incarnation: Incarnation,
        last: u64,
    ) -> Result<Outcome, AlarmKind> {
        let highest = self.incarnations.get(&token);
        if highest.is_none_or(|highest| incarnation > *highest) {
            return Err(AlarmKind::ForeignClose);
        }
        let session = self.accounts.session(token);
        if session.is_none_or(|known| incarnation < known.incarnation) {
            return Ok(Outcome::Void);
        }
        self.accounts.close(token, incarnation, last);
        Ok(Outcome::Closed)
    }

    fn increment(
        &mut self,
        index: u64,
        leader: Address,
        adds: &[Add],
    ) -> Result<Outcome, AlarmKind> {
        let term = self.term.as_mut().ok_or(AlarmKind::NoTerm)?;
        let fits = |add: &Add| (1..=COUNT_MAX).contains(&add.count);
        if !(1..=ADDS_LEN_MAX).contains(&adds.len()) || !adds.iter().all(fits) {
            return Err(AlarmKind::BadIncrement);
        }
        if *term.author.get_or_insert(leader) != leader {
            return Err(AlarmKind::ForeignAuthor);
        }
        let term = term.term;
        self.keys.advance(self.log_time_ms);
        let added = adds.iter().map(|add| self.add(index, term, leader, add));
        Ok(Outcome::Incremented(added.collect()))
    }

    /// One client's increment: once for each key, whoever writes it into the log again.
    fn add(&mut self, index: u64, term: Term, leader: Address, add: &Add) -> Added {
        if let Some(added) = self.known(add) {
            return added;
        }
        let Some(value) = self.value.checked_add(u64::from(add.count)) else {
            self.alarm(index, "Increment", AlarmKind::CounterFull, Vec::new());
            return Added::Full;
        };
        self.value = value;
        self.operations_total += 1;
        if self.operations.len() == OPERATIONS_LEN_MAX {
            self.operations.pop_front();
        }
        self.operations.push_back(Operation {
            timestamp_ms: self.log_time_ms,
            new_value: value,
            leader,
            index,
            count: add.count,
        });
        let written = Written {
            count: add.count,
            new_value: value,
            operation_id: self.operations_total,
            index,
            term,
        };
        if let Some(key) = add.key {
            self.keys.remember(self.log_time_ms, key, written);
        }
        Added::Now(written)
    }

    /// What the answer of an entry with this time is already; none = it has to be written to know.
    pub fn answer(&self, add: &Add, time_ms: u64) -> Option<Added> {
        // keys are forgotten by entries alone: refusing them all would keep them for ever
        self.known(add)
            .filter(|added| *added != Added::NoRoom || !self.keys.will_have_room(time_ms))
    }

    fn known(&self, add: &Add) -> Option<Added> {
        match self.keys.find(add.key.as_ref()?) {
            Some(known) if known.count == add.count => Some(Added::Before(*known)),
            Some(known) => Some(Added::OtherCount(known.count)),
            None => (!self.keys.has_room()).then_some(Added::NoRoom),
        }
    }
}
