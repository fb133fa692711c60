//! The voters' signatures of this node's snapshots, and the older files that it keeps because they are signed.
//!
//! A signature stands in for the confirmation of a voter that is down. It counts only under the key that this node's own
//! view of the chain shows for that voter, so it lapses when the voter restarts.

use super::file::SnapshotFile;
use crate::format::rpc::{Compact, SnapshotSignatures};
use crate::format::snapshot::SnapshotId;
use sha3::{Digest, Keccak256};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use synod_wire::{ClusterId, Hash, SessionPublic, Token};

/// The number of recent snapshots that this node can sign.
const RECORDS_MAX: usize = 64;
/// A signed file, and the entries after it, are given up once this many newer snapshots exist.
pub(crate) const KEPT_FOR_SNAPSHOTS: u64 = 4;

/// The session key of each voter on the chain.
pub(crate) type VoterKeys = BTreeMap<Token, SessionPublic>;
/// Verified signatures, each with the key that made it.
pub(crate) type Verified = BTreeMap<Token, (SessionPublic, Compact)>;

/// What a voter signs.
pub(crate) fn digest(cluster: ClusterId, log_id: Hash, id: SnapshotId) -> [u8; 32] {
    let digest = Keccak256::new().chain_update("synod/snapshot/v1");
    let digest = digest.chain_update(cluster.0.0).chain_update(log_id.0);
    let digest = digest.chain_update(id.index.to_be_bytes());
    let digest = digest.chain_update(id.len.to_be_bytes());
    digest.chain_update(id.hash.0).finalize().into()
}

/// The valid signatures of a peer's list. It checks one for each voter at most.
pub(crate) fn verify(
    (cluster, log_id): (ClusterId, Hash),
    list: &SnapshotSignatures,
    keys: &VoterKeys,
) -> Verified {
    let digest = digest(cluster, log_id, list.id);
    let check = |(token, key): (&Token, &SessionPublic)| {
        let signature = *list.signatures.get(token)?;
        let is_valid = key.verify_compact(&digest, &signature.into());
        is_valid.then_some((*token, (*key, signature)))
    };
    keys.iter().filter_map(check).collect()
}

/// One of this node's snapshots.
pub(crate) struct Record {
    pub id: SnapshotId,
    /// This process has encoded it. A file that it has loaded or received is only as good as its source.
    is_computed: bool,
    pub signatures: Verified,
    /// The file while it is kept, and the number of snapshots up to it.
    file: Option<(Arc<SnapshotFile>, u64)>,
}

impl Record {
    /// The voters whose signatures still count.
    pub(crate) fn signers(&self, keys: &VoterKeys) -> BTreeSet<Token> {
        let signatures = self.signatures.iter();
        let current = signatures.filter(|(token, (key, _))| keys.get(token) == Some(key));
        current.map(|(token, _)| *token).collect()
    }

    /// Whether more than half of the voters other than `receiver` vouch for it. A sender does so by sending it.
    fn convinces(&self, receiver: Token, sender: Option<Token>, keys: &VoterKeys) -> bool {
        let signers = self.signers(keys);
        let others = || keys.keys().filter(move |token| **token != receiver);
        let vouches = |token: &&Token| signers.contains(token) || sender == Some(**token);
        2 * others().filter(vouches).count() > others().count()
    }

    /// A node signs what it has computed. It signs another file only once that has enough signatures to be installed, so
    /// its signature adds no trust, but replaces the one that its restart has made void.
    pub(crate) fn may_sign(&self, me: Token, keys: &VoterKeys) -> bool {
        self.is_computed || self.convinces(me, None, keys)
    }
}

/// The records, oldest first.
#[derive(Default)]
pub(crate) struct Signatures(VecDeque<Record>);

impl Signatures {
    pub(crate) fn at(&mut self, index: u64) -> Option<&mut Record> {
        self.0.iter_mut().find(|record| record.id.index == index)
    }

    fn entry(&mut self, id: SnapshotId) -> &mut Record {
        let is_other = |it: &Record| it.id.index == id.index && it.id != id;
        self.0.retain(|record| !is_other(record));
        if self.at(id.index).is_none() {
            if self.0.len() == RECORDS_MAX {
                self.0.pop_front();
            }
            self.0.push_back(Record {
                id,
                is_computed: false,
                signatures: Verified::new(),
                file: None,
            });
        }
        self.at(id.index).expect("it was there, or has been added")
    }

    /// This process has encoded a snapshot of its own state.
    pub(crate) fn computed(&mut self, id: SnapshotId) {
        self.entry(id).is_computed = true;
    }

    /// Keeps the newest file, which is snapshot number `count` of this process.
    pub(crate) fn keep(&mut self, file: Arc<SnapshotFile>, count: u64) {
        let record = self.entry(file.id);
        record.file = Some((file, count));
    }

    fn kept(&self) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(|record| record.file.is_some())
    }

    fn best_for(&self, receiver: Token, me: Token, keys: &VoterKeys) -> Option<&Record> {
        let convinces = |record: &&Record| record.convinces(receiver, Some(me), keys);
        self.kept().filter(convinces).max_by_key(|it| it.id.index)
    }

    /// The newest kept file that `receiver` would accept without asking anybody else.
    pub(crate) fn offer(
        &self,
        receiver: Token,
        me: Token,
        keys: &VoterKeys,
    ) -> Option<Arc<SnapshotFile>> {
        let (file, _) = self.best_for(receiver, me, keys)?.file.as_ref()?;
        Some(Arc::clone(file))
    }

    /// The index of the newest kept file that a majority has signed, or 0.
    pub(crate) fn signed_index(&self, keys: &VoterKeys) -> u64 {
        let is_signed = |record: &&Record| 2 * record.signers(keys).len() > keys.len();
        let indexes = self.kept().filter(is_signed).map(|record| record.id.index);
        indexes.max().unwrap_or(0)
    }

    /// Releases the files before entry `first` and those that are too old. Of the others it keeps the newest, and the
    /// best one for each voter. Returns the lowest index of those, up to which the log may be compacted.
    pub(crate) fn prune(
        &mut self,
        first: u64,
        count: u64,
        me: Token,
        keys: &VoterKeys,
    ) -> Option<u64> {
        for record in &mut self.0 {
            let is_behind = record.id.index < first;
            record
                .file
                .take_if(|(_, number)| is_behind || *number + KEPT_FOR_SNAPSHOTS <= count);
        }
        let others = keys.keys().filter(|token| **token != me);
        let best = others.filter_map(|token| self.best_for(*token, me, keys));
        let best: BTreeSet<u64> = best.map(|record| record.id.index).collect();
        for record in &mut self.0 {
            let is_best = best.contains(&record.id.index);
            record
                .file
                .take_if(|(_, number)| !is_best && *number < count);
        }
        best.first().copied()
    }

    pub(crate) fn file_with_hash(&self, hash: Hash) -> Option<Arc<SnapshotFile>> {
        let (file, _) = self.kept().find(|it| it.id.hash == hash)?.file.as_ref()?;
        Some(Arc::clone(file))
    }

    /// Releases a file that is damaged, so that it is not offered again.
    pub(crate) fn release_damaged(&mut self, file: &Arc<SnapshotFile>) {
        for record in &mut self.0 {
            record.file.take_if(|(kept, _)| Arc::ptr_eq(kept, file));
        }
    }

    /// Releases every file.
    pub(crate) fn release(&mut self) {
        self.0.iter_mut().for_each(|record| record.file = None);
    }
}
