//! A naive store for comparison. It keeps a full copy of the keys at every revision.

use crate::*;
use bytes::Bytes;
use std::collections::BTreeMap;

#[derive(Clone, Default)]
struct Revision {
    keys: BTreeMap<Bytes, KeyValue>,
    events: Vec<(bool, KeyValue)>,
    /// The versions that this revision replaced or deleted.
    ended: Vec<KeyValue>,
}

#[derive(Clone)]
pub(super) struct Model {
    /// Indexed by revision.
    revisions: Vec<Revision>,
    compacted: i64,
    /// The time to live and the deadline of each lease.
    leases: BTreeMap<i64, (i64, u64)>,
    /// Whether the last revision still takes writes.
    is_open: bool,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            revisions: vec![Revision::default(); 2],
            compacted: -1,
            leases: BTreeMap::new(),
            is_open: false,
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revisions.len() as i64 - 1
    }

    fn keys(&self) -> &BTreeMap<Bytes, KeyValue> {
        &self.revisions.last().unwrap().keys
    }

    fn select(&self, range: &KeyRange, revision: i64) -> Vec<KeyValue> {
        let all = self.revisions[revision as usize].keys.values();
        all.filter(|kv| range.contains(&kv.key)).cloned().collect()
    }

    fn writable(&mut self) -> &mut Revision {
        if !std::mem::replace(&mut self.is_open, true) {
            self.revisions.push(Revision {
                keys: self.keys().clone(),
                ..Revision::default()
            });
        }
        self.revisions.last_mut().unwrap()
    }

    fn readable(&self, revision: i64) -> Result<(), Error> {
        match revision {
            _ if revision > self.revision() => Err(Error::FutureRevision),
            _ if revision < self.compacted => Err(Error::Compacted),
            _ => Ok(()),
        }
    }

    pub(super) fn range(&self, r: &RangeRequest) -> Result<RangeResponse, Error> {
        let revision = self.revision();
        let at = if r.revision > 0 { r.revision } else { revision };
        self.readable(at)?;
        let mut kvs = self.select(&r.range, at);
        let count = kvs.len() as i64;
        let lows = [r.min_mod_revision, r.min_create_revision];
        let highs = [r.max_mod_revision, r.max_create_revision];
        if r.count_only {
            kvs.clear();
        }
        if r.limit > 0 && r.sort_order == SortOrder::None && (lows, highs) == ([0; 2], [0; 2]) {
            kvs.truncate(r.limit as usize + 1);
        }
        for field in 0..2 {
            let of = |kv: &KeyValue| [kv.mod_revision, kv.create_revision][field];
            kvs.retain(|kv| lows[field] == 0 || of(kv) >= lows[field]);
            kvs.retain(|kv| highs[field] == 0 || of(kv) <= highs[field]);
        }
        let field = |kv: &KeyValue| match r.sort_target {
            SortTarget::Key => (0, kv.key.clone()),
            SortTarget::Value => (0, kv.value.clone()),
            SortTarget::Version => (kv.version, Bytes::new()),
            SortTarget::Create => (kv.create_revision, Bytes::new()),
            SortTarget::Mod => (kv.mod_revision, Bytes::new()),
        };
        match r.sort_order {
            SortOrder::Descend => kvs.sort_by_key(|kv| std::cmp::Reverse(field(kv))),
            _ => kvs.sort_by_key(field),
        }
        let more = r.limit > 0 && kvs.len() as i64 > r.limit;
        if more {
            kvs.truncate(r.limit as usize);
        }
        if r.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Ok(RangeResponse {
            revision,
            kvs,
            more,
            count,
        })
    }

    fn check_key(&self, put: &PutRequest) -> Result<(), Error> {
        let keeps = put.ignore_value || put.ignore_lease;
        let is_missing = keeps && !self.keys().contains_key(&put.key);
        (!is_missing).then_some(()).ok_or(Error::KeyNotFound)
    }

    fn check_lease(&self, put: &PutRequest) -> Result<(), Error> {
        let exists = put.lease == 0 || self.leases.contains_key(&put.lease);
        exists.then_some(()).ok_or(Error::LeaseNotFound)
    }

    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, Error> {
        self.check_lease(put)?;
        self.check_key(put)?;
        let previous = self.writable().keys.get(&put.key).cloned();
        let revision = self.revision();
        let mut kv = previous.clone().unwrap_or_else(|| KeyValue {
            key: put.key.clone(),
            create_revision: revision,
            ..KeyValue::default()
        });
        (kv.mod_revision, kv.version) = (revision, kv.version + 1);
        if !put.ignore_value {
            kv.value = put.value.clone();
        }
        if !put.ignore_lease {
            kv.lease = put.lease;
        }
        let open = self.writable();
        open.ended
            .extend(open.keys.insert(kv.key.clone(), kv.clone()));
        open.events.push((false, kv));
        let prev_kv = previous.filter(|_| put.prev_kv);
        Ok(PutResponse { revision, prev_kv })
    }

    fn remove(&mut self, key: &Bytes) {
        self.writable();
        let event = KeyValue {
            key: key.clone(),
            mod_revision: self.revision(),
            ..KeyValue::default()
        };
        let open = self.writable();
        open.ended.extend(open.keys.remove(key));
        open.events.push((true, event));
    }

    fn delete(&mut self, delete: &DeleteRequest) -> DeleteResponse {
        let kvs = self.select(&delete.range, self.revision());
        kvs.iter().for_each(|kv| self.remove(&kv.key));
        DeleteResponse {
            revision: self.revision(),
            deleted: kvs.len() as i64,
            prev_kvs: if delete.prev_kv { kvs } else { Vec::new() },
        }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let mut kvs = self.select(&compare.range, self.revision());
        if kvs.is_empty() {
            if matches!(compare.target, CompareTarget::Value(_)) {
                return false;
            }
            kvs.push(KeyValue::default());
        }
        kvs.iter().all(|kv| {
            let sign = match &compare.target {
                CompareTarget::Version(operand) => kv.version - operand,
                CompareTarget::Create(operand) => kv.create_revision - operand,
                CompareTarget::Mod(operand) => kv.mod_revision - operand,
                CompareTarget::Lease(operand) => kv.lease - operand,
                CompareTarget::Value(operand) => kv.value.cmp(operand) as i64,
            };
            match compare.result {
                CompareResult::Equal => sign == 0,
                CompareResult::NotEqual => sign != 0,
                CompareResult::Greater => sign > 0,
                CompareResult::Less => sign < 0,
            }
        })
    }

    fn branch<'a>(&self, txn: &'a Txn) -> (bool, &'a [Op]) {
        match txn.compare.iter().all(|compare| self.holds(compare)) {
            true => (true, &txn.success),
            false => (false, &txn.failure),
        }
    }

    fn check_ops(&self, txn: &Txn, check: &dyn Fn(&Op) -> Result<(), Error>) -> Result<(), Error> {
        self.branch(txn).1.iter().try_for_each(|op| match op {
            Op::Txn(nested) => self.check_ops(nested, check),
            op => check(op),
        })
    }

    fn txn(&mut self, before: &Self, txn: &Txn) -> Result<TxnResponse, Error> {
        before.check_ops(txn, &|op| match op {
            Op::Put(put) => before.check_key(put).and(before.check_lease(put)),
            _ => Ok(()),
        })?;
        before.check_ops(txn, &|op| match op {
            Op::Range(read) if read.revision != 0 => before.readable(read.revision),
            _ => Ok(()),
        })?;
        let (succeeded, ops) = before.branch(txn);
        let responses = ops.iter().map(|op| match op {
            Op::Range(read) => self.range(read).map(OpResponse::Range),
            Op::Put(put) => self.put(put).map(OpResponse::Put),
            Op::Delete(delete) => Ok(OpResponse::Delete(self.delete(delete))),
            Op::Txn(nested) => self.txn(before, nested).map(OpResponse::Txn),
        });
        Ok(TxnResponse {
            revision: 0,
            succeeded,
            responses: responses.collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn keys_of(&self, lease: i64) -> Vec<Bytes> {
        let leased = self.keys().values().filter(|kv| kv.lease == lease);
        leased.map(|kv| kv.key.clone()).collect()
    }

    /// The ids, earliest deadline first.
    pub(super) fn leases(&self) -> Vec<i64> {
        let mut ids: Vec<_> = self.leases.keys().copied().collect();
        ids.sort_by_key(|id| self.leases[id].1);
        ids
    }

    fn revoke(&mut self, id: i64) -> Result<(), Error> {
        self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        self.keys_of(id).iter().for_each(|key| self.remove(key));
        self.is_open = false;
        Ok(())
    }

    fn start_lease(&mut self, now_ms: u64, id: i64, ttl: i64) -> Response {
        if ttl > 0 {
            self.leases.insert(id, (ttl, now_ms + ttl as u64 * 1_000));
        }
        let revision = self.revision();
        Response::Lease { revision, id, ttl }
    }

    pub(super) fn execute(&mut self, now_ms: u64, command: &Command) -> Result<Response, Error> {
        command.check()?;
        let mut next = self.clone();
        let response = next.change(self, now_ms, command)?;
        next.is_open = false;
        *self = next;
        Ok(response)
    }

    fn change(&mut self, before: &Self, now_ms: u64, command: &Command) -> Result<Response, Error> {
        Ok(match *command {
            Command::Put(ref put) => Response::Put(self.put(put)?),
            Command::Delete(ref delete) => Response::Delete(self.delete(delete)),
            Command::Txn(ref txn) => {
                let mut response = self.txn(before, txn)?;
                response.revision = self.revision();
                Response::Txn(response)
            }
            Command::Compact { revision } if revision <= self.compacted => Err(Error::Compacted)?,
            Command::Compact { revision } => {
                self.readable(revision)?;
                self.compacted = revision;
                let revision = self.revision();
                Response::Done { revision }
            }
            Command::Grant { id, .. } if self.leases.contains_key(&id) => Err(Error::LeaseExists)?,
            Command::Grant { id, ttl } => self.start_lease(now_ms, id, ttl.max(2)),
            Command::KeepAlive { id } => {
                let ttl = self.leases.get(&id).map_or(0, |lease| lease.0);
                self.start_lease(now_ms, id, ttl)
            }
            Command::Revoke { id } => {
                self.revoke(id)?;
                let revision = self.revision();
                Response::Done { revision }
            }
            Command::Expire => {
                let mut due = self.leases();
                due.retain(|id| self.leases[id].1 <= now_ms);
                due.iter().try_for_each(|id| self.revoke(*id))?;
                let (revision, leases) = (self.revision(), due.len() as u64);
                Response::Expired { revision, leases }
            }
            _ => panic!("the model has no {command:?}"),
        })
    }

    pub(super) fn events(&self, cursor: &WatchCursor) -> Result<Vec<WatchEvent>, Error> {
        if cursor.next_revision < self.compacted {
            return Err(Error::Compacted);
        }
        let revisions = self.revisions.iter().skip(cursor.next_revision as usize);
        let events = revisions.flat_map(|revision| revision.events.iter().cloned());
        let wanted = events.filter(|(deleted, kv)| {
            let is_filtered = [cursor.no_put, cursor.no_delete][usize::from(*deleted)];
            !is_filtered && cursor.range.contains(&kv.key)
        });
        let complete = |(deleted, kv): (bool, KeyValue)| {
            let previous = self.revisions[kv.mod_revision as usize - 1]
                .keys
                .get(&kv.key);
            let is_shown = cursor.prev_kv && kv.version != 1 && kv.mod_revision > self.compacted;
            let prev_kv = previous.filter(|_| is_shown).cloned();
            WatchEvent {
                deleted,
                kv,
                prev_kv,
            }
        };
        Ok(wanted.map(complete).collect())
    }

    /// The bytes of the live keys and the leases, and those of the history once compaction has swept it.
    pub(super) fn bytes(&self) -> (u64, u64) {
        let cost = |kv: &KeyValue| 192 + (kv.key.len() + kv.value.len()) as u64;
        let live = self.keys().values().map(cost).sum::<u64>() + 128 * self.leases.len() as u64;
        let later = self.revisions.iter().skip((self.compacted + 1) as usize);
        let ended: u64 = later.flat_map(|revision| &revision.ended).map(cost).sum();
        let events = &self.revisions[self.compacted.max(0) as usize].events;
        let deletes = events.iter().filter(|(deleted, _)| *deleted);
        let tombstones: u64 = deletes.map(|(_, kv)| 128 + kv.key.len() as u64).sum();
        (live, ended + tombstones)
    }
}
