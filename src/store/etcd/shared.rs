//! The state that all calls and background tasks of a node share.

use crate::admission::Admission;
use crate::capacity::Capacity;
use crate::leases::Lessor;
use crate::metrics::Counter;
use crate::node::Node;
use crate::passwords::Passwords;
use crate::pb::ResponseHeader;
use crate::scope::{AppScopes, Scope};
use crate::settings::Settings;
use crate::store::Stores;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use synod_log::LogState;
use synod_wire::Token;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval at which the node's health and the leader's duties are checked.
pub(crate) const TICK: Duration = Duration::from_millis(250);

pub(crate) struct Shared {
    pub settings: Settings,
    pub node: Arc<dyn Node>,
    pub log: OnceLock<Stores>,
    /// It is set before `log`.
    pub lessor: OnceLock<Arc<Lessor>>,
    pub health: watch::Sender<Health>,
    pub passwords: Passwords,
    /// The revision of the users and roles at the last check, and whether they were enforced.
    pub auth: watch::Sender<(u64, bool)>,
    /// The scope of the shared keyspace.
    pub scope: Scope,
    pub apps: AppScopes,
    pub watchers: Arc<AtomicU64>,
    pub events_sent: Counter,
    pub admission: Arc<Admission>,
    pub capacity: Arc<Capacity>,
    pub leases_expired: Counter,
    pub compactions: Counter,
    pub leader_changes: Counter,
    pub proposals_failed: Counter,
}

/// The conditions that end streams and waiting calls.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub is_stopping: bool,
    /// The state was unreadable at the last check.
    pub is_unreadable: bool,
    /// The node has caught up, but has not seen the cluster commit for [`Settings::leader_timeout`].
    pub is_leaderless: bool,
}

impl Shared {
    pub(crate) fn new(settings: Settings, node: Arc<dyn Node>) -> Self {
        let watchers = Arc::<AtomicU64>::default();
        Self {
            node,
            log: OnceLock::new(),
            lessor: OnceLock::new(),
            health: watch::Sender::default(),
            passwords: Passwords::default(),
            auth: watch::Sender::new((1, false)),
            scope: Scope::new(None, Arc::clone(&watchers)),
            apps: AppScopes::new(Arc::clone(&watchers)),
            watchers,
            events_sent: Counter::default(),
            admission: Arc::new(Admission::new(&settings)),
            capacity: Arc::new(Capacity::new(&settings)),
            leases_expired: Counter::default(),
            compactions: Counter::default(),
            leader_changes: Counter::default(),
            proposals_failed: Counter::default(),
            settings,
        }
    }

    /// The log, unless its state may have been rolled back.
    pub(crate) fn readable_log(&self) -> Option<&Stores> {
        self.log.get().filter(|_| self.node.is_readable())
    }

    /// The contract's term as the log has recorded it, which never goes down. It is 0, and so absent from responses,
    /// until the node has caught up.
    pub(crate) fn term(&self) -> u64 {
        self.readable_log().map_or(0, |it| it.shared.applied_term())
    }

    pub(crate) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let [a, b, c, d, e, f, g, h, ..] = self.settings.cluster.0.0;
        Some(ResponseHeader {
            cluster_id: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            member_id: self.settings.token.0,
            revision,
            raft_term: self.term(),
        })
    }

    /// [`Health::is_leaderless`], which this clears as soon as commits have resumed.
    pub(crate) fn is_leaderless(&self) -> bool {
        let was_leaderless = self.health.borrow().is_leaderless;
        if was_leaderless && self.node.sees_commits() {
            self.health.send_modify(|it| it.is_leaderless = false);
            return false;
        }
        was_leaderless
    }

    /// The leader that clients are told about.
    pub(crate) fn working_leader(&self) -> Option<Token> {
        self.node.leader().filter(|_| !self.is_leaderless())
    }

    fn follow_auth(&self) {
        let Some(log) = self.log.get() else { return };
        let kv = log.of(None).read_local(synod_kv::Kv::clone);
        let current = (kv.auth().revision(), kv.auth().is_enabled());
        if self
            .auth
            .send_if_modified(|known| std::mem::replace(known, current) != current)
        {
            self.passwords.forget_deleted_users(kv.auth());
        }
    }

    /// Keeps [`Self::health`] and [`Self::auth`] up to date, counts leaders and closes idle scopes, for ever.
    pub(crate) async fn monitor(&self) {
        let (mut stalled_since, mut leadership) = (None, None);
        loop {
            let began_at = |it: &Stores| {
                it.shared
                    .with_state(|state| Some(state.log.term.as_ref()?.index))
            };
            if let Some(index) = self.readable_log().and_then(began_at)
                && leadership.replace(index) != Some(index)
            {
                self.leader_changes.add(1);
            }
            let is_readable = self.node.is_readable();
            stalled_since = (is_readable && !self.node.sees_commits())
                .then(|| stalled_since.unwrap_or_else(Instant::now));
            self.health.send_if_modified(|health| {
                let before = *health;
                health.is_unreadable = !is_readable;
                health.is_leaderless =
                    stalled_since.is_some_and(|it| it.elapsed() >= self.settings.leader_timeout);
                *health != before
            });
            self.follow_auth();
            self.apps.close_idle(self.log.get());
            tokio::time::sleep(TICK).await;
        }
    }
}

/// The time that an entry would get if this node wrote it now.
pub(crate) fn now_ms(log: &LogState) -> u64 {
    synod_log::wall_ms().max(log.log_time_ms)
}
