//! The state machine that gives each attested application a store of its own.
//!
//! An application without a namespace sees an empty store. Its first write creates the namespace. A namespace is removed
//! only while it has no lease, volume or [`Admission`] and has never had a key, because a new one would repeat its revisions.

mod anchors;
mod command;
mod decisions;
mod volumes;

pub use command::NamespaceCommand;

use crate::admission::Admission;
use crate::error::Error;
use crate::machine::Kv;
use crate::moment::{Moment, Transition};
use crate::quotas::QuotaDecision;
use crate::request::Command;
use crate::response::Response;
use crate::signed_read;
use crate::snapshot::Snapshot;
use crate::txn;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use synod_index::Index;
use synod_log::{Context, Event, FeatureLevel, StateMachine};
use synod_proof::Series;
use synod_proof::volume::check_names;
use synod_wire::Address;

/// The quota of one namespace until a leader sets another one.
pub const DEFAULT_APP_QUOTA_BYTES: u64 = 16 << 20;
/// The quota of all namespaces together until a leader sets another one.
pub const DEFAULT_ALL_APPS_QUOTA_BYTES: u64 = 256 << 20;
pub(crate) const NAMESPACES_MAX: usize = 1_024;
/// A new term renews the leases of all namespaces in one step, so their number is bounded too.
pub(crate) const ALL_APPS_LEASES_MAX: u64 = 100_000;
pub(crate) const APP_LEASES_MAX: u64 = 10_000;

/// The stores of all applications.
pub struct Namespaces {
    /// The store of every application that has no namespace. It carries the quota for new ones.
    blank: Kv,
    quota_bytes: u64,
    quota_decision: Option<Arc<QuotaDecision>>,
    anchor_request: u64,
    /// Each store, and the number of its last change.
    stores: Index<Address, (Kv, u64)>,
    last_change: u64,
    /// This field and the following ones are derived from `stores`.
    by_change: Index<u64, Address>,
    by_expiry: Index<(u64, Address), ()>,
    used_bytes: u64,
    history_bytes: u64,
    leases: u64,
}

/// A view of the namespaces that later commands do not change.
#[derive(Serialize, Deserialize)]
pub struct NamespacesSnapshot {
    blank: Snapshot,
    quota_bytes: u64,
    last_change: u64,
    stores: Vec<(Address, u64, Snapshot)>,
}

impl Default for Namespaces {
    fn default() -> Self {
        let mut blank = Kv::default();
        blank.0.quota_bytes = DEFAULT_APP_QUOTA_BYTES;
        Self {
            blank,
            quota_bytes: DEFAULT_ALL_APPS_QUOTA_BYTES,
            quota_decision: None,
            anchor_request: 0,
            stores: Index::default(),
            last_change: 0,
            by_change: Index::default(),
            by_expiry: Index::default(),
            used_bytes: 0,
            history_bytes: 0,
            leases: 0,
        }
    }
}

impl StateMachine for Namespaces {
    const NAME: &'static str = "namespaces";
    const TAG: u8 = 10;

    type Command = NamespaceCommand;
    type Response = Result<Response, Error>;
    type Snapshot = NamespacesSnapshot;

    fn apply(&mut self, context: &mut Context, command: NamespaceCommand) -> Self::Response {
        match command {
            NamespaceCommand::App(app, Command::SignedRead(read)) => {
                signed_read::apply(&self.get(app).0.keyspace, context, Some(app), &read)
            }
            NamespaceCommand::Commit {
                commit,
                capacity_bytes,
            } => Ok(self.commit(context, &commit, &[], capacity_bytes)),
            NamespaceCommand::CommitStaged {
                commit,
                staged,
                capacity_bytes,
            } => Ok(self.commit(context, &commit, &staged, capacity_bytes)),
            NamespaceCommand::Stage {
                app,
                stage,
                capacity_bytes,
            } => {
                self.stage(context, app, &stage, capacity_bytes);
                Ok(Response::Done { revision: 0 })
            }
            other => self.execute(Moment::of(context), other, |kv, app, command| {
                kv.apply_as(context, Some(app), command)
            }),
        }
    }

    fn snapshot(&self) -> NamespacesSnapshot {
        let stores = self.stores.iter();
        let stores = stores.map(|(app, (kv, change))| (*app, *change, kv.snapshot()));
        let mut blank = self.blank.clone();
        blank.0.quota_decision.clone_from(&self.quota_decision);
        blank.0.anchor_request = self.anchor_request;
        NamespacesSnapshot {
            blank: blank.snapshot(),
            quota_bytes: self.quota_bytes,
            last_change: self.last_change,
            stores: stores.collect(),
        }
    }

    fn restore(snapshot: NamespacesSnapshot) -> Result<Self, &'static str> {
        let mut all = Self {
            blank: Kv::restore(snapshot.blank)?,
            quota_bytes: snapshot.quota_bytes,
            last_change: snapshot.last_change,
            ..Self::default()
        };
        all.quota_decision = all.blank.0.quota_decision.take();
        all.anchor_request = std::mem::take(&mut all.blank.0.anchor_request);
        let is_sorted = snapshot.stores.is_sorted_by(|a, b| a.0 < b.0);
        if !is_unused(&all.blank, &all.blank)
            || !is_sorted
            || snapshot.stores.len() > NAMESPACES_MAX
        {
            return Err("the list of namespaces is inconsistent");
        }
        for (app, change, store) in snapshot.stores {
            if !(1..=all.last_change).contains(&change) || all.by_change.get(&change).is_some() {
                return Err("the order of the namespaces' changes is inconsistent");
            }
            all.insert(app, Kv::restore(store)?, change);
        }
        Ok(all)
    }

    fn validate(command: &NamespaceCommand) -> Result<(), &'static str> {
        match command {
            NamespaceCommand::App(_, Command::Auth(_) | Command::As(_)) => {
                Err("a namespace has no users")
            }
            NamespaceCommand::App(_, Command::SetQuota { .. }) => {
                Err("a namespace cannot set its own quota")
            }
            NamespaceCommand::App(
                _,
                Command::KeepHistory(_) | Command::Defragment | Command::Undo(_),
            ) => Err("the command is not for a single namespace"),
            NamespaceCommand::App(_, Command::Import { .. } | Command::SetMemberAlarm { .. }) => {
                Err("the command is only for the shared keyspace")
            }
            NamespaceCommand::App(_, command) => Kv::validate(command),
            NamespaceCommand::Commit { commit, .. } => commit.check(),
            NamespaceCommand::CommitStaged { commit, staged, .. } => {
                commit.check().and(check_names(staged.iter()))
            }
            NamespaceCommand::Stage { stage, .. } => stage.check(),
            NamespaceCommand::DecideWithKms(.., kms) if kms.len() > Admission::KMS_LEN_MAX => {
                Err("the name of the KMS is too long")
            }
            NamespaceCommand::Decide(_, Admission { signature, .. })
            | NamespaceCommand::DecideWithKms(_, Admission { signature, .. }, _)
            | NamespaceCommand::DecideQuotas(QuotaDecision { signature, .. })
                if signature.len() > Admission::SIGNATURE_LEN_MAX =>
            {
                Err("the signature is too long")
            }
            NamespaceCommand::RenewLeases
            | NamespaceCommand::Decide(..)
            | NamespaceCommand::DecideWithKms(..)
            | NamespaceCommand::DecideQuotas(_)
            | NamespaceCommand::SetQuotas { .. }
            | NamespaceCommand::RequestAnchor(_)
            | NamespaceCommand::RequestAnchorFor(..)
            | NamespaceCommand::KeepHistory(_) => Ok(()),
        }
    }

    fn observe(&mut self, context: &mut Context, event: Event) {
        if let Some(transition) = Transition::of(context, event) {
            self.pass(Moment::of(context), transition);
        }
    }

    fn level(command: &NamespaceCommand) -> FeatureLevel {
        match command {
            NamespaceCommand::App(_, command) => Kv::level(command),
            NamespaceCommand::KeepHistory(_) | NamespaceCommand::Decide(..) => FeatureLevel::V3,
            NamespaceCommand::DecideQuotas(_)
            | NamespaceCommand::Commit { .. }
            | NamespaceCommand::RequestAnchor(_) => FeatureLevel::V4,
            NamespaceCommand::DecideWithKms(..)
            | NamespaceCommand::RequestAnchorFor(..)
            | NamespaceCommand::Stage { .. }
            | NamespaceCommand::CommitStaged { .. } => FeatureLevel::V5,
            NamespaceCommand::RenewLeases | NamespaceCommand::SetQuotas { .. } => Self::LEVEL,
        }
    }

    fn serials(&self, series: Series) -> Option<Range<u64>> {
        match series {
            Series::Revisions(Some(app)) => Some(self.get(app).revisions()),
            _ => None,
        }
    }

    fn size_bytes(&self) -> u64 {
        self.used_bytes
    }
}

/// Whether no client could tell the store from a new one.
fn is_unused(kv: &Kv, blank: &Kv) -> bool {
    let revisions = |kv: &Kv| (kv.revision(), kv.compacted_revision());
    revisions(kv) == revisions(blank)
        && kv.used_bytes() == 0
        && !kv.alarm()
        && kv.0.volumes.is_empty()
        && kv.0.admission.is_none()
}

/// Commands.
impl Namespaces {
    /// `run` applies a command to one store.
    pub(crate) fn execute(
        &mut self,
        at: impl Into<Moment>,
        command: NamespaceCommand,
        run: impl FnOnce(&mut Kv, Address, Command) -> Result<Response, Error>,
    ) -> Result<Response, Error> {
        let at = at.into();
        match command {
            NamespaceCommand::App(app, command) => {
                if at.has_level_3() {
                    self.make_room();
                }
                self.check_room(app, &command)?;
                return self.change(app, |kv| run(kv, app, command));
            }
            NamespaceCommand::RenewLeases => self.change_leased(|kv| kv.0.leases.renew_all(at)),
            NamespaceCommand::KeepHistory(keeps) => {
                self.change_all(|kv| kv.0.keeps_history = keeps)
            }
            NamespaceCommand::SetQuotas {
                app_bytes,
                all_apps_bytes,
            } => self.set_configured_quotas(app_bytes, all_apps_bytes),
            NamespaceCommand::DecideQuotas(decision) => self.decide_quotas(decision)?,
            NamespaceCommand::Decide(app, admission) => self.decide(app, admission, None)?,
            NamespaceCommand::DecideWithKms(app, it, kms) => self.decide(app, it, Some(kms))?,
            NamespaceCommand::RequestAnchor(index) => self.request_anchor(None, index, at),
            NamespaceCommand::RequestAnchorFor(app, it) => self.request_anchor(Some(app), it, at),
            NamespaceCommand::Commit { .. }
            | NamespaceCommand::CommitStaged { .. }
            | NamespaceCommand::Stage { .. } => unreachable!("`apply` has run it"),
        }
        Ok(Response::Done { revision: 0 })
    }

    fn has_no_room_for(&self, app: Address) -> bool {
        self.stores.len() >= NAMESPACES_MAX && self.stores.get(&app).is_none()
    }

    /// Checks the limits that the namespaces share. They raise no alarm, because the caller may not be the cause.
    fn check_room(&self, app: Address, command: &Command) -> Result<(), Error> {
        let is_grant = matches!(command, Command::Grant { .. });
        let may_grow = match command {
            Command::Put(_) => true,
            Command::Txn(txn) => txn::may_put(txn),
            _ => is_grant,
        };
        let may_create = may_grow
            || matches!(
                command,
                Command::Compact { .. } | Command::SetAlarm { active: true }
            );
        if may_create && self.has_no_room_for(app) {
            return Err(Error::TooManyNamespaces);
        }
        if may_grow && self.used_bytes >= self.quota_bytes {
            return Err(Error::NamespacesFull);
        }
        if is_grant
            && (self.leases >= ALL_APPS_LEASES_MAX || self.get(app).lease_count() >= APP_LEASES_MAX)
        {
            return Err(Error::TooManyLeases);
        }
        Ok(())
    }

    /// Drops the largest histories while they are what fills the total quota.
    fn make_room(&mut self) {
        while self.used_bytes >= self.quota_bytes
            && self.used_bytes - self.history_bytes < self.quota_bytes
            && self.drop_largest_history()
        {}
    }

    /// Returns whether there was any to drop.
    fn drop_largest_history(&mut self) -> bool {
        let stores = self.stores.iter();
        let droppable = stores.filter(|(_, (kv, _))| kv.can_drop_history());
        let Some((&app, _)) = droppable.max_by_key(|(_, (kv, _))| kv.history_bytes()) else {
            return false;
        };
        self.change(app, Kv::drop_history);
        true
    }

    pub(crate) fn pass(&mut self, at: Moment, transition: Transition) {
        match transition {
            Transition::NewTerm => self.change_leased(|kv| kv.pass(at, transition)),
            // The lost writes may have created namespaces, so new ones skip revisions too.
            Transition::PossibleLoss => self.change_all(|kv| kv.pass(at, transition)),
            Transition::Level3 => {
                let has_history = self.history_bytes > 0;
                self.change_all(|kv| {
                    kv.pass(at, transition);
                    kv.0.keeps_history = has_history;
                });
            }
        }
    }

    fn change_leased(&mut self, change: impl Fn(&mut Kv)) {
        for app in Vec::from_iter(self.expiring_by(u64::MAX)) {
            self.change(app, &change);
        }
    }

    /// Changes every namespace, and those that will be created.
    fn change_all(&mut self, change: impl Fn(&mut Kv)) {
        change(&mut self.blank);
        for app in Vec::from_iter(self.changed_after(0)) {
            self.change(app, &change);
        }
    }

    pub(crate) fn change<R>(&mut self, app: Address, change: impl FnOnce(&mut Kv) -> R) -> R {
        let mut kv = self.remove(app).unwrap_or_else(|| self.blank.clone());
        let result = change(&mut kv);
        if is_unused(&kv, &self.blank) {
            // A later namespace of this application must not generate the same lease id again.
            let last_id = &mut self.blank.0.leases.last_generated_id;
            *last_id = kv.0.leases.last_generated_id.max(*last_id);
        } else {
            self.last_change += 1;
            self.insert(app, kv, self.last_change);
        }
        result
    }

    fn insert(&mut self, app: Address, kv: Kv, change: u64) {
        self.used_bytes += kv.used_bytes();
        self.history_bytes += kv.history_bytes();
        self.leases += kv.lease_count();
        if let Some(expiry_ms) = kv.next_expiry_ms() {
            self.by_expiry.insert((expiry_ms, app), ());
        }
        self.by_change.insert(change, app);
        self.stores.insert(app, (kv, change));
    }

    fn remove(&mut self, app: Address) -> Option<Kv> {
        let (kv, change) = self.stores.remove(&app)?;
        self.used_bytes -= kv.used_bytes();
        self.history_bytes -= kv.history_bytes();
        self.leases -= kv.lease_count();
        if let Some(expiry_ms) = kv.next_expiry_ms() {
            self.by_expiry.remove(&(expiry_ms, app));
        }
        self.by_change.remove(&change);
        Some(kv)
    }
}

/// Reads.
impl Namespaces {
    /// The store of an application. It is empty if the application has no namespace.
    pub fn get(&self, app: Address) -> &Kv {
        self.stores.get(&app).map_or(&self.blank, |(kv, _)| kv)
    }

    /// A number that rises with every command in any namespace. The first change is 1.
    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    /// The namespaces that may have changed since [`Self::last_change`] returned `change`. It visits no others.
    pub fn changed_after(&self, change: u64) -> impl Iterator<Item = Address> {
        self.by_change.seek(|it| *it <= change).map(|(_, app)| *app)
    }

    /// The namespaces with a lease that is due at this log time, earliest first. It visits no others.
    pub fn expiring_by(&self, time_ms: u64) -> impl Iterator<Item = Address> {
        let expiries = self.by_expiry.iter().map(|(entry, ())| *entry);
        let due = expiries.take_while(move |(expiry_ms, _)| *expiry_ms <= time_ms);
        due.map(|(_, app)| app)
    }

    /// As set by [`NamespaceCommand::KeepHistory`].
    pub fn keeps_history(&self) -> bool {
        self.blank.keeps_history()
    }

    /// The number of namespaces.
    pub fn count(&self) -> u64 {
        self.stores.len() as u64
    }

    /// The replicated quota of each namespace.
    pub fn app_quota_bytes(&self) -> u64 {
        self.blank.quota_bytes()
    }

    /// The replicated quota of all namespaces together. The write that reaches it still succeeds.
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// The sum of [`Kv::used_bytes`].
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// The sum of [`Kv::history_bytes`].
    pub fn history_bytes(&self) -> u64 {
        self.history_bytes
    }

    /// The number of leases in all namespaces.
    pub fn lease_count(&self) -> u64 {
        self.leases
    }
}
