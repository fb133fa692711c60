//! Bounds the node's resources. The shared keyspace has one set of pools, and the namespaces have another, so neither
//! can starve the other. Each application can take only a share of the second set.

use crate::settings::Settings;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Reads that scan many keys at one time. Each occupies a thread, and keeps an old version of the store alive.
const SCANS_MAX: u32 = 2;
/// The namespaces together get the limits of the settings divided by this.
const ALL_APPS_DIVISOR: u32 = 2;
/// One application gets the limits of all namespaces divided by this.
const APP_DIVISOR: u32 = 4;

/// One pool for each resource.
pub struct Pools {
    pub streams: Pool,
    pub watchers: Pool,
    pub request_bytes: Pool,
    pub response_bytes: Pool,
    /// Events that a watcher has read. They wait for `response_bytes`, so one pool for both could deadlock.
    pub event_bytes: Pool,
    pub scans: Pool,
}

impl Pools {
    pub fn for_shared_keyspace(settings: &Settings) -> Self {
        Self::new(settings, 1)
    }

    pub fn for_all_apps(settings: &Settings) -> Self {
        Self::new(settings, ALL_APPS_DIVISOR)
    }

    fn new(settings: &Settings, divisor: u32) -> Self {
        let pool = |size: u32| Pool {
            own: Limit::new(size),
            parent: None,
            timeout: settings.request_timeout,
        };
        Self {
            streams: pool(settings.streams_max / divisor),
            watchers: pool(settings.watchers_max / divisor),
            request_bytes: pool(settings.request_bytes_max / divisor),
            response_bytes: pool(settings.response_bytes_max / divisor),
            event_bytes: pool(settings.event_bytes_max / divisor),
            scans: pool(SCANS_MAX),
        }
    }

    /// One application's share of these pools.
    pub fn share(&self) -> Self {
        Self {
            streams: self.streams.share(),
            watchers: self.watchers.share(),
            request_bytes: self.request_bytes.share(),
            response_bytes: self.response_bytes.share(),
            event_bytes: self.event_bytes.share(),
            scans: self.scans.share(),
        }
    }
}

/// A bounded amount of one resource. What is taken from a share is taken from its parent too.
#[derive(Clone)]
pub struct Pool {
    own: Limit,
    parent: Option<Limit>,
    timeout: Duration,
}

#[derive(Clone)]
struct Limit {
    free: Arc<Semaphore>,
    size: u32,
}

impl Limit {
    fn new(size: u32) -> Self {
        let free = Arc::new(Semaphore::new(size as usize));
        Self { free, size }
    }

    async fn take(&self, amount: usize) -> Option<OwnedSemaphorePermit> {
        let amount = u32::try_from(amount).map_or(self.size, |it| it.min(self.size));
        Arc::clone(&self.free).acquire_many_owned(amount).await.ok()
    }
}

impl Pool {
    fn share(&self) -> Self {
        Self {
            own: Limit::new(self.own.size.div_ceil(APP_DIVISOR)),
            parent: Some(self.own.clone()),
            timeout: self.timeout,
        }
    }

    pub fn used(&self) -> u64 {
        u64::from(self.own.size) - self.own.free.available_permits() as u64
    }

    pub fn is_share(&self) -> bool {
        self.parent.is_some()
    }

    /// Whether one application would hold more than half of what all applications have.
    pub fn is_excessive(&self, amount: usize) -> bool {
        (self.parent.as_ref()).is_some_and(|parent| amount > parent.size as usize / 2)
    }

    pub fn try_take(&self, amount: usize) -> Option<Permit> {
        let parent = self.parent.as_ref().map(|parent| &parent.free);
        Permit::try_new(&self.own.free, parent, amount)
    }

    /// Waits for at most the request timeout. An amount that exceeds the pool takes all of it, but one application never
    /// takes more than half of the parent.
    pub async fn take(&self, amount: usize) -> Option<Permit> {
        let taking = async {
            let own = self.own.take(amount).await?;
            let parent = match &self.parent {
                Some(parent) => Some(parent.take(amount.min(parent.size as usize / 2)).await?),
                None => None,
            };
            Some(Permit { own, parent })
        };
        tokio::time::timeout(self.timeout, taking).await.ok()?
    }
}

/// An amount that returns to its pool when it is dropped.
pub struct Permit {
    own: OwnedSemaphorePermit,
    parent: Option<OwnedSemaphorePermit>,
}

impl Permit {
    fn try_new(
        own: &Arc<Semaphore>,
        parent: Option<&Arc<Semaphore>>,
        amount: usize,
    ) -> Option<Self> {
        let amount = u32::try_from(amount).ok()?;
        let take = |free: &Arc<Semaphore>| Arc::clone(free).try_acquire_many_owned(amount);
        let own = take(own).ok()?;
        let parent = parent.map(take).transpose().ok()?;
        Some(Self { own, parent })
    }

    /// Takes more until it holds `amount`. Returns `false` if the pool has too little.
    #[must_use]
    pub fn try_grow_to(&mut self, amount: usize) -> bool {
        let missing = amount.saturating_sub(self.own.num_permits());
        if missing == 0 {
            return true;
        }
        let parent = self.parent.as_ref().map(OwnedSemaphorePermit::semaphore);
        let Some(more) = Self::try_new(self.own.semaphore(), parent, missing) else {
            return false;
        };
        self.own.merge(more.own);
        if let (Some(parent), Some(more)) = (&mut self.parent, more.parent) {
            parent.merge(more);
        }
        true
    }

    /// Returns what it holds beyond `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        for permit in std::iter::once(&mut self.own).chain(&mut self.parent) {
            drop(permit.split(permit.num_permits().saturating_sub(amount)));
        }
    }
}
