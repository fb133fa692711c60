//! One replica's copy of the chain, and the rules for changing it. Each change is on disk before the method returns.

use super::messages::{Append, Ballot, BlockId, Member, Members, Position, State};
use crate::block::Block;
use crate::ledger::Ledger;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const JOURNAL: &str = "chain.journal";
const SAVED: &str = "replica.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Saved {
    id: u64,
    promised: Ballot,
    accepted: Ballot,
    members: Members,
}

pub(super) struct Store {
    dir: PathBuf,
    me: Member,
    saved: Saved,
    ledger: Ledger,
    /// Not saved, so a restarted primary needs a new ballot.
    is_primary: bool,
}

impl Store {
    pub(super) fn open(dir: &Path, node: u64, address: SocketAddr, now: u64) -> io::Result<Self> {
        // Without its journal, a replica must not vote under its old id.
        let saved = match dir.join(JOURNAL).exists() && dir.join(SAVED).exists() {
            true => serde_json::from_slice(&std::fs::read(dir.join(SAVED))?)?,
            false => {
                let id = RandomState::new().hash_one(now);
                let saved = Saved {
                    id,
                    ..Saved::default()
                };
                write(dir, &saved)?;
                saved
            }
        };
        let ledger = Ledger::open(crate::DEV_CHAIN_ID, Some(&dir.join(JOURNAL)), now);
        let mut ledger = ledger.map_err(io::Error::other)?;
        ledger.sync()?;
        Ok(Self {
            dir: dir.to_owned(),
            me: Member {
                node,
                id: saved.id,
                address,
            },
            saved,
            ledger,
            is_primary: false,
        })
    }

    pub(super) fn state(&self) -> State {
        State {
            me: self.me,
            promised: self.saved.promised,
            accepted: self.saved.accepted,
            members: self.saved.members.clone(),
            head: id(self.ledger.head()),
            is_primary: self.is_primary,
        }
    }

    /// Makes this replica the only member of a new chain.
    pub(super) fn bootstrap(&mut self) -> io::Result<()> {
        assert!(self.saved.members.list.is_empty(), "the chain is new");
        let list = vec![self.me];
        self.save(|saved| saved.members = Members { version: 1, list })
    }

    pub(super) fn promise(&mut self, ballot: Ballot, candidate: Position) -> io::Result<()> {
        if ballot > self.saved.promised && candidate >= self.state().position() {
            self.is_primary = false;
            self.save(|saved| saved.promised = ballot)?;
        }
        Ok(())
    }

    /// Becomes the primary after a majority has promised `ballot`, unless a higher ballot has arrived since.
    pub(super) fn lead(&mut self, ballot: Ballot) -> io::Result<()> {
        if ballot == self.saved.promised {
            self.save(|saved| saved.accepted = ballot)?;
            self.is_primary = true;
        }
        Ok(())
    }

    pub(super) fn resign(&mut self) {
        self.is_primary = false;
    }

    /// Runs `work`, which may add blocks. Fails unless this replica is the primary.
    pub(super) fn extend<T>(&mut self, work: impl FnOnce(&mut Ledger) -> T) -> io::Result<T> {
        if !self.is_primary {
            return Err(super::no_majority());
        }
        let result = work(&mut self.ledger);
        // A primary that cannot write must let another replica take over.
        self.ledger.sync().inspect_err(|_| self.resign())?;
        Ok(result)
    }

    /// Sets or removes the member with this node number. Does nothing unless this replica is the primary.
    pub(super) fn set_member(&mut self, node: u64, member: Option<Member>) -> io::Result<()> {
        if !self.is_primary {
            return Ok(());
        }
        self.save(|Saved { members, .. }| {
            members.list.retain(|it| it.node != node);
            members.list.extend(member);
            members.version += 1;
        })
    }

    /// The primary's message for a replica whose newest block is `head`. It has the whole chain if `head` is not in it.
    pub(super) fn append_after(&self, head: BlockId) -> Option<Append> {
        let genesis = self.ledger.block(0).filter(|_| self.is_primary)?;
        let parent = if self.has(head) { head } else { id(genesis) };
        Some(Append {
            ballot: self.saved.accepted,
            members: self.saved.members.clone(),
            genesis_time: genesis.time,
            parent,
            records: self.ledger.records_after(parent.number),
        })
    }

    /// Copies the primary's blocks and members. If the blocks do not fit, the primary sees that in the reply.
    pub(super) fn append(&mut self, append: &Append) -> io::Result<()> {
        if append.ballot < self.saved.promised {
            return Ok(());
        }
        self.is_primary = false;
        self.save(|saved| saved.promised = append.ballot)?;
        // One primary only adds to its chain, so its messages can overlap, or arrive late, but never conflict.
        let is_same_primary = append.ballot == self.saved.accepted;
        let head = id(self.ledger.head());
        if head == append.parent || is_same_primary && self.has(append.parent) {
            for record in append.records.iter().filter(|it| it.number > head.number) {
                self.ledger.replay(record).map_err(io::Error::other)?;
            }
        } else if append.parent.number == 0 && !is_same_primary {
            self.replace_chain(append)?;
        } else {
            return Ok(());
        }
        // The reply counts in a majority, and the saved ballot claims that this copy has the primary's blocks.
        self.ledger.sync()?;
        self.save(|saved| {
            saved.accepted = append.ballot;
            if !is_same_primary || append.members.version > saved.members.version {
                saved.members = append.members.clone();
            }
        })
    }

    /// Discards this copy for the primary's. That loses only blocks that no client has seen, because an elected primary
    /// has every block that a majority stored.
    fn replace_chain(&mut self, append: &Append) -> io::Result<()> {
        let temporary = self.dir.join(JOURNAL).with_extension("new");
        File::create(&temporary)?;
        let ledger = Ledger::open(crate::DEV_CHAIN_ID, Some(&temporary), append.genesis_time);
        let mut ledger = ledger.map_err(io::Error::other)?;
        for record in &append.records {
            ledger.replay(record).map_err(io::Error::other)?;
        }
        ledger.sync()?;
        std::fs::rename(&temporary, self.dir.join(JOURNAL))?;
        self.ledger = ledger;
        File::open(&self.dir)?.sync_all()
    }

    fn has(&self, block: BlockId) -> bool {
        self.ledger.block(block.number).map(id) == Some(block)
    }

    fn save(&mut self, change: impl FnOnce(&mut Saved)) -> io::Result<()> {
        let mut saved = self.saved.clone();
        change(&mut saved);
        if saved != self.saved {
            write(&self.dir, &saved)?;
            self.saved = saved;
        }
        Ok(())
    }
}

fn id(block: &Block) -> BlockId {
    BlockId {
        number: block.number,
        hash: block.hash,
    }
}

fn write(dir: &Path, saved: &Saved) -> io::Result<()> {
    let temporary = dir.join(SAVED).with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(saved)?)?;
    file.sync_all()?;
    std::fs::rename(&temporary, dir.join(SAVED))?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn open(dir: &TempDir) -> Store {
        Store::open(dir.path(), 1, ([127, 0, 0, 1], 1).into(), 1_000).unwrap()
    }

    fn elect(store: &mut Store, round: u64) -> Ballot {
        let ballot = Ballot {
            round,
            id: store.me.id,
        };
        store.promise(ballot, store.state().position()).unwrap();
        store.lead(ballot).unwrap();
        ballot
    }

    fn mine(store: &mut Store, time: u64) {
        store.extend(|it| it.refresh(time)).unwrap().unwrap();
    }

    fn copy(from: &Store, to: &mut Store) {
        to.append(&from.append_after(to.state().head).unwrap())
            .unwrap();
    }

    #[test]
    fn a_deposed_primary_is_ignored_and_its_extra_blocks_are_replaced() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [mut old, mut new] = dirs.each_ref().map(open);
        elect(&mut old, 1);
        mine(&mut old, 1_001);
        copy(&old, &mut new);
        mine(&mut old, 1_002);
        mine(&mut old, 1_003);
        elect(&mut new, 2);
        copy(&old, &mut new);
        assert_eq!(new.state().head.number, 1);

        mine(&mut new, 1_009);
        copy(&new, &mut old);
        assert!(old.extend(|_| ()).is_err());
        drop(old);
        let reopened = open(&dirs[0]).state();
        assert_eq!(reopened.head, new.state().head);
        assert_eq!(reopened.position(), new.state().position());
    }

    #[test]
    fn a_late_message_removes_nothing_and_an_older_copy_gets_no_promise() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [mut primary, mut backup] = dirs.each_ref().map(open);
        let ballot = elect(&mut primary, 1);
        mine(&mut primary, 1_001);
        let late = primary.append_after(backup.state().head).unwrap();
        let older = primary.state().position();
        mine(&mut primary, 1_002);
        primary.set_member(2, Some(backup.me)).unwrap();
        copy(&primary, &mut backup);
        backup.append(&late).unwrap();
        assert_eq!(backup.state().position(), primary.state().position());

        backup.promise(Ballot { round: 2, id: 0 }, older).unwrap();
        assert_eq!(backup.state().promised, ballot);
    }

    #[test]
    fn an_empty_block_survives_a_power_failure_of_the_primary_and_of_a_backup() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [mut primary, mut backup] = dirs.each_ref().map(open);
        elect(&mut primary, 1);
        mine(&mut primary, 1_001);
        copy(&primary, &mut backup);
        primary.ledger.lose_power();
        backup.ledger.lose_power();
        let heads = dirs.each_ref().map(|dir| open(dir).state().head.number);
        assert_eq!(heads, [1, 1]);
    }

    #[test]
    fn a_replica_that_lost_its_journal_is_no_member() {
        let dir = tempfile::tempdir().unwrap();
        open(&dir).bootstrap().unwrap();
        assert!(open(&dir).state().is_member());
        std::fs::remove_file(dir.path().join(JOURNAL)).unwrap();
        assert!(!open(&dir).state().is_member());
    }
}
