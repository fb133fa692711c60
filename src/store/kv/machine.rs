//! The state machine: it applies commands under the quota, and answers reads.

mod alarm;
mod importing;
mod undoing;
mod users;

use crate::budget::Budget;
use crate::check::{check_key, check_txn};
use crate::error::{AuthError, Error};
use crate::leases::LEASE_BYTES;
use crate::moment::{Moment, Transition};
use crate::operations;
use crate::request::auth::Identity;
use crate::request::{Command, PutRequest, RangeRequest, Txn};
use crate::response::{LeaseStatus, PutResponse, RangeResponse, Response, TxnResponse};
use crate::signed_read;
use crate::snapshot::{Contents, Snapshot};
use crate::timeline::Timeline;
use crate::txn::{self, Plan};
use crate::version::Version;
use crate::watch::{self, Pulled, WatchCursor, WatchEvent};
use bytes::Bytes;
use std::ops::Range;
use synod_log::{Context, Event, FeatureLevel, StateMachine};
use synod_proof::{KvOperation, Operation, ReadEntry, ReadOperation, Series};
use synod_wire::Address;

/// The quota until a leader sets another one.
pub const DEFAULT_QUOTA_BYTES: u64 = 512 << 20;
/// One `Expire` ends with the lease at which it reaches either limit.
const EXPIRE_LEASES_MAX: usize = 1_000;
const EXPIRE_KEYS_MAX: usize = 4_096;

/// A write that needs space drops this fraction of the revisions at a time.
const DROP_DIVISOR: i64 = 16;

/// The key-value store. A clone takes O(1), and later commands do not change it.
#[derive(Clone)]
pub struct Kv(pub(crate) Contents);

impl Default for Kv {
    fn default() -> Self {
        Self(Contents {
            quota_bytes: DEFAULT_QUOTA_BYTES,
            ..Contents::default()
        })
    }
}

impl StateMachine for Kv {
    const NAME: &'static str = "kv";
    const TAG: u8 = 8;

    type Command = Command;
    type Response = Result<Response, Error>;
    type Snapshot = Snapshot;

    fn apply(&mut self, context: &mut Context, command: Command) -> Self::Response {
        self.apply_shared(command, |kv, command| kv.apply_as(context, None, command))
    }

    fn serials(&self, series: Series) -> Option<Range<u64>> {
        (series == Series::Revisions(None)).then(|| self.revisions())
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot(Ok(self.0.clone()))
    }

    fn restore(snapshot: Snapshot) -> Result<Self, &'static str> {
        snapshot.0.map(Self)
    }

    fn validate(command: &Command) -> Result<(), &'static str> {
        command.check_limits().map_err(Error::message)
    }

    fn observe(&mut self, context: &mut Context, event: Event) {
        if let Some(transition) = Transition::of(context, event) {
            self.pass(Moment::of(context), transition);
        }
    }

    fn level(command: &Command) -> FeatureLevel {
        match command {
            Command::Undo(_) => FeatureLevel::V5,
            Command::As(request) if matches!(request.0, Identity::Login { .. }) => FeatureLevel::V4,
            Command::ExpireLeases { .. }
            | Command::Auth(_)
            | Command::As(_)
            | Command::KeepHistory(_)
            | Command::SetMemberAlarm { .. }
            | Command::Import { .. }
            | Command::Defragment
            | Command::SignedRead(_) => FeatureLevel::V3,
            _ => Self::LEVEL,
        }
    }

    fn size_bytes(&self) -> u64 {
        self.used_bytes() + self.unfinished_import().map_or(0, |it| it.keyspace.bytes())
    }
}

/// Commands.
impl Kv {
    /// Runs a command, and records each revision that it makes as an operation in the namespace of `app`.
    pub(crate) fn apply_as(
        &mut self,
        context: &mut Context,
        app: Option<Address>,
        command: Command,
    ) -> Result<Response, Error> {
        if let Command::SignedRead(read) = &command {
            self.check_not_importing()?;
            return signed_read::apply(&self.0.keyspace, context, app, read);
        }
        let before = self.revision();
        let response = self.execute(Moment::of(context), &command)?;
        if matches!(command, Command::Defragment) {
            context.erase_log();
        }
        if matches!(command, Command::Import { .. }) {
            // Another store made these revisions, so they get no receipts.
            return Ok(response);
        }
        let (entry, keyspace) = (context.entry(), &self.0.keyspace);
        for revision in before + 1..=self.revision() {
            context.record(&Operation::Kv(KvOperation {
                app,
                revision: revision.cast_unsigned(),
                changes: operations::changes(entry, keyspace, revision, &command, &response),
            }));
        }
        Ok(response)
    }

    /// The revisions that writes have made. An empty store has revision 1.
    pub(crate) fn revisions(&self) -> Range<u64> {
        2..self.revision().cast_unsigned() + 1
    }

    pub(crate) fn pass(&mut self, at: Moment, transition: Transition) {
        match transition {
            // No client could renew a lease while there was no leader. Deadlines in memory allow for that by themselves.
            Transition::NewTerm => self.0.leases.renew_all(Moment { index: 0, ..at }),
            Transition::PossibleLoss => {
                self.0.leases.renew_all(at);
                self.0.keyspace.skip_revisions(at.term);
                self.0.timeline = Timeline::default();
                self.0.timeline.record(at, self.0.keyspace.revision());
            }
            Transition::Level3 => {
                self.0.leases.renew_all(at);
                // Existing history stays until the leader has replicated its setting.
                self.0.keeps_history = self.history_bytes() > 0;
            }
        }
    }

    pub(crate) fn execute(
        &mut self,
        at: impl Into<Moment>,
        command: &Command,
    ) -> Result<Response, Error> {
        command.check_fields()?;
        self.check_import_allows(command)?;
        let (at, before) = (at.into(), self.revision());
        let response = self.dispatch(at, command);
        if self.revision() != before {
            self.0.timeline.record(at, self.0.keyspace.revision());
        }
        response
    }

    fn dispatch(&mut self, at: Moment, command: &Command) -> Result<Response, Error> {
        let budget = &mut Budget::for_write(self.used_bytes());
        let revision = self.revision();
        match *command {
            Command::Put(ref put) => return self.put(at, put, budget).map(Response::Put),
            Command::Delete(ref delete) => {
                let writer = &mut self.0.keyspace.writer();
                return txn::delete(writer, delete, budget).map(Response::Delete);
            }
            Command::Txn(ref txn) => return self.txn(at, txn, budget).map(Response::Txn),
            Command::Grant { id, ttl } => {
                self.reserve(at, LEASE_BYTES)?;
                let (id, ttl) = self.0.leases.grant(at, id, ttl)?;
                return Ok(Response::Lease { revision, id, ttl });
            }
            Command::KeepAlive { id } => {
                let ttl = self.0.leases.renew(at, id).unwrap_or(0);
                return Ok(Response::Lease { revision, id, ttl });
            }
            Command::SetAlarm { active } => return self.set_alarm(None, active),
            Command::SetMemberAlarm { member, active } => {
                return self.set_alarm(Some(member), active);
            }
            Command::Import {
                session,
                number,
                ref step,
            } => self.import(at, session, number, step)?,
            Command::Expire => {
                let due = self
                    .0
                    .leases
                    .by_deadline()
                    .take_while(|(deadline_ms, _)| *deadline_ms <= at.time_ms);
                let ids = Vec::from_iter(due.map(|(_, id)| id).take(EXPIRE_LEASES_MAX));
                return self.expire(&ids, u64::MAX);
            }
            Command::ExpireLeases {
                term,
                as_of,
                ref ids,
            } => return self.expire(if term == at.leadership { ids } else { &[] }, as_of),
            Command::Compact { revision } => self.compact(revision)?,
            Command::KeepHistory(keeps) => self.0.keeps_history = keeps,
            Command::Defragment | Command::SignedRead(_) => {}
            Command::Revoke { id } => _ = self.revoke(id)?,
            Command::Auth(_) | Command::As(_) | Command::Undo(_) => {
                return Err(AuthError::PermissionDenied.into());
            }
            Command::Sweep => self.0.keyspace.sweep(),
            Command::RenewLeases => self.0.leases.renew_all(at),
            Command::SetQuota { bytes } => self.0.quota_bytes = bytes,
        }
        let revision = self.revision();
        Ok(Response::Done { revision })
    }

    fn compact(&mut self, revision: i64) -> Result<(), Error> {
        self.0.keyspace.compact(revision)?;
        self.0.keyspace.sweep();
        self.0.timeline.forget_up_to(revision);
        Ok(())
    }

    /// Whether [`Self::drop_history`] makes progress.
    pub(crate) fn can_drop_history(&self) -> bool {
        self.is_sweeping()
            || !self.0.keeps_history
                && self.history_bytes() > 0
                && self.compacted_revision() < self.revision()
    }

    /// Frees a bounded part of the oldest history.
    pub(crate) fn drop_history(&mut self) {
        if self.is_sweeping() {
            return self.0.keyspace.sweep();
        }
        let oldest = self.compacted_revision().max(1);
        let step = ((self.revision() - oldest) / DROP_DIVISOR).max(1);
        self.compact(oldest + step)
            .expect("there is history to drop");
    }

    /// Raises the alarm if the store has no room for `bytes`, and fails while it is raised.
    fn reserve(&mut self, at: Moment, bytes: u64) -> Result<(), Error> {
        let quota_bytes = self.0.quota_bytes;
        if at.has_level_3()
            && !self.0.alarm
            && self.used_bytes() - self.history_bytes() + bytes <= quota_bytes
        {
            // The leader usually compacts in time. If writes outrun it, they do the work themselves.
            while self.used_bytes() + bytes > quota_bytes && self.can_drop_history() {
                self.drop_history();
            }
            // Only the keys that the newest revision deleted can be left, and the next compaction drops them.
            if !self.0.keeps_history {
                return Ok(());
            }
        }
        self.0.alarm |= self.used_bytes() + bytes > quota_bytes;
        match self.0.alarm {
            true => Err(Error::NoSpace),
            false => Ok(()),
        }
    }

    fn put(
        &mut self,
        at: Moment,
        put: &PutRequest,
        budget: &mut Budget,
    ) -> Result<PutResponse, Error> {
        self.reserve(at, txn::put_cost_bytes(&self.0.keyspace, put))?;
        txn::check_lease(&self.0.leases, put)?;
        txn::put(&mut self.0.keyspace.writer(), put, budget)
    }

    fn txn(&mut self, at: Moment, txn: &Txn, budget: &mut Budget) -> Result<TxnResponse, Error> {
        if self.0.alarm && txn::may_put(txn) {
            return Err(Error::NoSpace);
        }
        let keyspace = &self.0.keyspace;
        let plan = Plan::new(keyspace, txn, budget)?;
        let costs = plan.puts().map(|put| txn::put_cost_bytes(keyspace, put));
        let cost_bytes: u64 = costs.sum();
        if cost_bytes > 0 {
            self.reserve(at, cost_bytes)?;
        }
        plan.write(&mut self.0.keyspace, &self.0.leases, budget)
    }

    /// Returns the number of deleted keys.
    fn revoke(&mut self, id: i64) -> Result<usize, Error> {
        self.0.leases.remove(id)?;
        let versions: Vec<Version> = self.0.keyspace.leased_to(id).cloned().collect();
        self.0.keyspace.writer().delete(&versions);
        Ok(versions.len())
    }

    fn expire(&mut self, ids: &[i64], as_of: u64) -> Result<Response, Error> {
        let (mut leases, mut keys) = (0, 0);
        for id in ids.iter().take(EXPIRE_LEASES_MAX) {
            if keys < EXPIRE_KEYS_MAX && self.0.leases.get(*id).is_some_and(|it| it.index <= as_of)
            {
                keys += self.revoke(*id)?;
                leases += 1;
            }
        }
        let revision = self.revision();
        Ok(Response::Expired { revision, leases })
    }
}

/// Reads.
impl Kv {
    /// Reads keys. It may scan the whole store, so call it on a clone.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.range_within(request, &mut Budget::for_read(self.used_bytes()))
    }

    /// Like [`Self::range`], but gives up after about a thousand keys.
    pub fn range_if_small(&self, request: &RangeRequest) -> Option<Result<RangeResponse, Error>> {
        let result = self.range_within(request, &mut Budget::for_small_read());
        (!matches!(result, Err(Error::TooMuchWork))).then_some(result)
    }

    fn range_within(
        &self,
        request: &RangeRequest,
        budget: &mut Budget,
    ) -> Result<RangeResponse, Error> {
        check_key(&request.range.key)?;
        self.check_not_importing()?;
        crate::range::range(&self.0.keyspace, request, budget)
    }

    /// The keys and values of a signed read that this store has applied. It may scan the whole store, so call it on a clone.
    pub fn signed_result(&self, read: &ReadOperation) -> Result<Vec<ReadEntry>, Error> {
        signed_read::result(&self.0.keyspace, read)
    }

    /// Evaluates a read-only transaction. It may scan the whole store, so call it on a clone.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnResponse, Error> {
        self.read_txn_within(txn, &mut Budget::for_read(self.used_bytes()))
    }

    /// Like [`Self::read_txn`], but gives up after about a thousand keys.
    pub fn read_txn_if_small(&self, txn: &Txn) -> Option<Result<TxnResponse, Error>> {
        let result = self.read_txn_within(txn, &mut Budget::for_small_read());
        (!matches!(result, Err(Error::TooMuchWork))).then_some(result)
    }

    fn read_txn_within(&self, txn: &Txn, budget: &mut Budget) -> Result<TxnResponse, Error> {
        check_txn(txn)?;
        self.check_not_importing()?;
        Plan::new(&self.0.keyspace, txn, budget)?.read(&self.0.keyspace, budget)
    }

    /// Returns the events of some whole revisions, and advances the cursor past them. There may be more, even if it
    /// returns none, while `cursor.next_revision <= self.revision()`. It fails only with [`Error::Compacted`].
    pub fn events(&self, cursor: &mut WatchCursor) -> Result<Vec<WatchEvent>, Error> {
        match self.events_within(cursor, usize::MAX)? {
            Pulled::Events(events) => Ok(events),
            Pulled::TooLarge { .. } => unreachable!("no amount exceeds the largest one"),
        }
    }

    /// Like [`Self::events`], but only measures events that would take more than `memory_bytes_max`.
    pub fn events_within(
        &self,
        cursor: &mut WatchCursor,
        memory_bytes_max: usize,
    ) -> Result<Pulled, Error> {
        watch::pull(&self.0.keyspace, cursor, memory_bytes_max)
    }

    /// Hashes the history up to `revision`, or all of it for 0. Replicas with the same compacted revision agree. It reads
    /// the whole store, so call it on a clone.
    pub fn hash(&self, revision: i64) -> Result<u32, Error> {
        self.0.keyspace.hash(revision)
    }

    /// The state of a lease at `now_ms`. A lease exists until `Expire` revokes it.
    pub fn lease(&self, id: i64, now_ms: u64, with_keys: bool) -> Option<LeaseStatus> {
        let lease = self.0.leases.get(id)?;
        let left_s = lease.deadline_ms.saturating_sub(now_ms) / 1_000;
        let key = |version: &Version| -> Bytes { version.to_key_value().key };
        Some(LeaseStatus {
            ttl: lease.ttl_s.min(left_s.cast_signed()),
            granted_ttl: lease.ttl_s,
            keys: match with_keys {
                true => self.0.keyspace.leased_to(id).map(key).collect(),
                false => Vec::new(),
            },
        })
    }

    /// The ids of all leases, earliest deadline first.
    pub fn leases(&self) -> Vec<i64> {
        self.0.leases.by_deadline().map(|(_, id)| id).collect()
    }

    /// The id and the time to live of each lease that the log has granted or renewed after this index, at feature level 3.
    pub fn leases_after(&self, index: u64) -> impl Iterator<Item = (i64, i64)> {
        self.0.leases.after(index)
    }

    /// As set by [`Command::KeepHistory`].
    pub fn keeps_history(&self) -> bool {
        self.0.keeps_history
    }

    /// The log time from which `Expire` has work to do.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let earliest = self.0.leases.by_deadline().next();
        earliest.map(|(deadline_ms, _)| deadline_ms)
    }

    /// The current revision. It starts at 1.
    pub fn revision(&self) -> i64 {
        self.0.keyspace.revision()
    }

    /// The oldest readable revision, or -1 before the first compaction.
    pub fn compacted_revision(&self) -> i64 {
        self.0.keyspace.compacted()
    }

    /// A revision that had been reached by this log time. It is 0 if none is known, or may be if it is compacted.
    pub fn revision_at(&self, time_ms: u64) -> i64 {
        self.0.timeline.revision_at(time_ms)
    }

    /// Whether `Sweep` has work to do.
    pub fn is_sweeping(&self) -> bool {
        self.0.keyspace.is_sweeping()
    }

    /// Whether the NOSPACE alarm is raised.
    pub fn alarm(&self) -> bool {
        self.0.alarm
    }

    /// The replicated quota.
    pub fn quota_bytes(&self) -> u64 {
        self.0.quota_bytes
    }

    /// What counts against the quota: every stored version and lease, with its overhead, and a namespace's volumes.
    pub fn used_bytes(&self) -> u64 {
        self.0.keyspace.bytes() + self.lease_count() * LEASE_BYTES + self.0.volumes.charged_bytes()
    }

    /// The part of [`Self::used_bytes`] that replaced and deleted versions take.
    pub fn history_bytes(&self) -> u64 {
        self.0.keyspace.bytes() - self.0.keyspace.live_bytes()
    }

    /// The bytes that compaction has freed on this node since the store was loaded. Responses may still refer to them.
    pub fn freed_bytes(&self) -> u64 {
        self.0.keyspace.freed_bytes()
    }

    /// The number of keys at the current revision.
    pub fn key_count(&self) -> u64 {
        self.0.keyspace.live_keys()
    }

    /// The number of leases.
    pub fn lease_count(&self) -> u64 {
        self.0.leases.len() as u64
    }
}
