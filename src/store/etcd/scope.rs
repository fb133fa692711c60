//! What a node keeps for each keyspace, outside the replicated state: its parked watchers.

use crate::lock;
use crate::store::Stores;
use crate::watchers::{Hub, wait_for_entry};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_wire::Address;
use tokio::sync::Notify;

/// The shared keyspace, or one application's namespace.
pub(crate) struct Scope {
    pub app: Option<Address>,
    pub hub: Hub,
    /// The highest revision that a write through this node has returned. A follower may not have applied it yet.
    pub acknowledged: AtomicI64,
}

impl Scope {
    /// `watchers` counts the watchers of all scopes.
    pub(crate) fn new(app: Option<Address>, watchers: Arc<AtomicU64>) -> Self {
        Self {
            app,
            hub: Hub::new(watchers),
            acknowledged: AtomicI64::new(0),
        }
    }
}

/// The scopes of the applications that have a call in progress on this node, or have just had one.
pub(crate) struct AppScopes {
    watchers: Arc<AtomicU64>,
    scopes: Mutex<BTreeMap<Address, Arc<Scope>>>,
    /// Notified when a scope is added.
    added: Notify,
}

impl AppScopes {
    pub(crate) fn new(watchers: Arc<AtomicU64>) -> Self {
        Self {
            watchers,
            scopes: Mutex::default(),
            added: Notify::new(),
        }
    }

    pub(crate) fn open(&self, app: Address) -> Arc<Scope> {
        let mut scopes = lock(&self.scopes);
        Arc::clone(scopes.entry(app).or_insert_with(|| {
            self.added.notify_one();
            let watchers = Arc::clone(&self.watchers);
            Arc::new(Scope::new(Some(app), watchers))
        }))
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.scopes).is_empty()
    }

    /// Drops each scope that a new one could replace.
    pub(crate) fn close_idle(&self, stores: Option<&Stores>) {
        lock(&self.scopes).retain(|app, scope| {
            let revision = |stores: &Stores| stores.of(Some(*app)).read_local(|kv| kv.revision());
            Arc::strong_count(scope) > 1
                || scope.acknowledged.load(Ordering::Relaxed) > stores.map_or(0, revision)
        });
    }

    /// Follows the log for ever, and wakes the watchers of the namespaces that change. It sleeps while there is no scope.
    pub(crate) async fn wake_watchers(&self, stores: &Stores) {
        let mut seen = 0;
        loop {
            let (applied, changed) = stores.namespaces.read_local(|all| {
                let changed = all.changed_after(std::mem::replace(&mut seen, all.last_change()));
                let changed = changed.map(|app| (app, all.get(app).revision()));
                (all.log.applied_index, Vec::from_iter(changed))
            });
            for (app, revision) in changed {
                let scope = lock(&self.scopes).get(&app).cloned();
                if let Some(scope) = scope {
                    scope.hub.scan_to(stores.of(Some(app)), revision).await;
                }
            }
            tokio::select! {
                biased;
                () = self.added.notified() => {}
                () = wait_for_entry(&stores.shared, applied + 1), if !self.is_empty() => {}
            }
        }
    }
}
