//! The state that all calls and background tasks of a node share.

use crate::metrics::Counter;
use crate::node::Node;
use crate::pb::ResponseHeader;
use crate::settings::Settings;
use crate::transport::Writer;
use crate::watchers::Hub;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use synod_kv::Kv;
use synod_log::{Handle, StateRef};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Reads that scan many keys at one time. Each occupies a thread, and keeps an old version of the store alive.
const SCANS_MAX: usize = 2;
/// The interval at which the node's health and the leader's duties are checked.
pub const TICK: Duration = Duration::from_millis(250);

pub struct Shared {
    pub settings: Settings,
    pub node: Arc<dyn Node>,
    pub log: OnceLock<Handle<Kv>>,
    pub health: watch::Sender<Health>,
    pub hub: Hub,
    pub writer: Writer,
    pub request_memory: Arc<Semaphore>,
    pub streams: Arc<Semaphore>,
    pub scans: Arc<Semaphore>,
    /// The highest revision that a write through this node has returned. A follower may not have applied it yet.
    pub acknowledged: AtomicI64,
    pub events_sent: Counter,
    pub slow_watchers: Counter,
    pub leases_expired: Counter,
    pub compactions: Counter,
}

/// The conditions that end streams and waiting calls.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Health {
    pub is_stopping: bool,
    /// The state was unreadable at the last check.
    pub is_unreadable: bool,
    /// There has been no leader for [`Settings::leader_timeout`].
    pub is_leaderless: bool,
}

impl Shared {
    pub fn new(settings: Settings, node: Arc<dyn Node>) -> Self {
        Self {
            node,
            log: OnceLock::new(),
            health: watch::Sender::default(),
            hub: Hub::new(settings.watchers_max),
            writer: Writer::new(settings.response_bytes_max, settings.request_timeout),
            request_memory: Arc::new(Semaphore::new(settings.request_bytes_max as usize)),
            streams: Arc::new(Semaphore::new(settings.streams_max as usize)),
            scans: Arc::new(Semaphore::new(SCANS_MAX)),
            acknowledged: AtomicI64::new(0),
            events_sent: Counter::default(),
            slow_watchers: Counter::default(),
            leases_expired: Counter::default(),
            compactions: Counter::default(),
            settings,
        }
    }

    /// The log, unless its state may have been rolled back.
    pub fn readable_log(&self) -> Option<&Handle<Kv>> {
        self.log.get().filter(|_| self.node.readable().is_ok())
    }

    /// The contract's term as the log has recorded it, which never goes down. It is 0, and so absent from responses,
    /// until the node has caught up.
    pub fn term(&self) -> u64 {
        let term = |log: &Handle<Kv>| log.with_state(|state| Some(state.log.term.as_ref()?.term.0));
        self.readable_log().and_then(term).unwrap_or(0)
    }

    /// It takes the state lock, so the caller must not hold it.
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let [a, b, c, d, e, f, g, h, ..] = self.settings.cluster.0.0;
        Some(ResponseHeader {
            cluster_id: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            member_id: self.settings.token.0,
            revision,
            raft_term: self.term(),
        })
    }

    /// Keeps [`Self::health`] up to date for ever.
    pub async fn monitor(&self) {
        let mut had_leader = Instant::now();
        loop {
            if self.node.leader().is_some() {
                had_leader = Instant::now();
            }
            let is_readable = self.node.readable().is_ok();
            self.health.send_if_modified(|health| {
                let before = *health;
                health.is_unreadable = !is_readable;
                health.is_leaderless = had_leader.elapsed() >= self.settings.leader_timeout;
                *health != before
            });
            tokio::time::sleep(TICK).await;
        }
    }
}

/// The time that an entry would get if this node wrote it now.
pub fn now_ms(kv: &StateRef<Kv>) -> u64 {
    synod_log::wall_ms().max(kv.log.log_time_ms)
}
