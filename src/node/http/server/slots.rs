//! Limits the number of connections. A new connection takes a general place, or waits in the overflow queue.
//!
//! etcd clients keep many connections open, and behind a gateway they share one address. So two more pools exist. An
//! HTTP/2 connection moves to the anonymous pool, where a new connection replaces the oldest. A connection that
//! presents an etcd credential moves to the trusted pool, and clients without a credential cannot displace it.

use super::rate_limit::Subject;
use crate::lock;
use axum::body::{Body, Bytes};
use axum::response::Response;
use http_body_util::BodyExt;
use rustix::process::{Resource, getrlimit};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use synod_wire::Address;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

const TRUSTED_MAX: usize = 4_096;
/// One attested app can take one in this many trusted places, and all apps together one in `ALL_APPS_SHARE`.
const APP_SHARE: usize = 8;
const ALL_APPS_SHARE: usize = 2;
const ANONYMOUS_MAX: usize = 512;
/// File descriptors that the two pools leave to the general places, the overflow queue, the log and the peer links.
const FILES_RESERVED: usize = 640;
/// Each pool has this many connections however low the limit on open files is.
const POOL_MIN: usize = 32;
/// etcd requests without a credential that one connection may have in progress.
const ANONYMOUS_REQUESTS_MAX: usize = 16;
/// Concurrent streams of one HTTP/2 connection.
pub(super) const STREAMS_MAX: u32 = 1_024;

/// The pools of one listener.
pub(super) struct Slots {
    general: Arc<Semaphore>,
    counts: Arc<ConnectionCounts>,
    trusted: Arc<Semaphore>,
    trusted_max: usize,
    /// The app of each trusted connection that has one. An entry is stale once its connection has dropped the `Arc`.
    apps: Mutex<Vec<Weak<Address>>>,
    /// Oldest first.
    anonymous: Mutex<VecDeque<Weak<Slot>>>,
    anonymous_max: usize,
}

/// A general place, which is held until it is dropped.
pub(super) struct Place {
    _permit: OwnedSemaphorePermit,
    _count: Option<ConnectionSlot>,
}

/// What one connection holds.
pub(super) struct Slot {
    slots: Arc<Slots>,
    held: Mutex<Held>,
    /// Mirrors `held`, so that a request takes no lock.
    trusted: AtomicBool,
    app: OnceLock<Arc<Address>>,
    evicted: Notify,
    anonymous_requests: Arc<Semaphore>,
}

enum Held {
    General { _place: Place },
    Overflow,
    Anonymous,
    Trusted { _permit: OwnedSemaphorePermit },
}

/// The sizes of the anonymous and the trusted pool under a limit on open files.
fn pool_sizes(files_max: usize) -> (usize, usize) {
    let spare = files_max.saturating_sub(FILES_RESERVED);
    let anonymous = (spare / 4).clamp(POOL_MIN, ANONYMOUS_MAX);
    let trusted = spare.saturating_sub(anonymous);
    (anonymous, trusted.clamp(POOL_MIN, TRUSTED_MAX))
}

impl Slots {
    pub(super) fn new(general_max: usize) -> Arc<Self> {
        let files_max = getrlimit(Resource::Nofile).current;
        let files_max = files_max.and_then(|files| usize::try_from(files).ok());
        Self::with_pools(general_max, pool_sizes(files_max.unwrap_or(usize::MAX)))
    }

    fn with_pools(general_max: usize, (anonymous_max, trusted_max): (usize, usize)) -> Arc<Self> {
        Arc::new(Self {
            general: Arc::new(Semaphore::new(general_max)),
            counts: Arc::new(ConnectionCounts(Mutex::default(), general_max / 2)),
            trusted: Arc::new(Semaphore::new(trusted_max)),
            trusted_max,
            apps: Mutex::default(),
            anonymous: Mutex::default(),
            anonymous_max,
        })
    }

    /// Waits until a general place is free.
    pub(super) async fn vacancy(&self) {
        drop(self.general.acquire().await);
    }

    /// The slot of a new connection.
    pub(super) fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> Arc<Slot> {
        let general = self.place(address).map(|_place| Held::General { _place });
        Arc::new(Slot {
            slots: Arc::clone(self),
            held: Mutex::new(general.unwrap_or(Held::Overflow)),
            trusted: AtomicBool::new(false),
            app: OnceLock::new(),
            evicted: Notify::new(),
            anonymous_requests: Arc::new(Semaphore::new(ANONYMOUS_REQUESTS_MAX)),
        })
    }

    fn place(&self, address: Option<IpAddr>) -> Option<Place> {
        let _permit = Arc::clone(&self.general).try_acquire_owned().ok()?;
        self.counts.has_room_for(address).then(|| Place {
            _permit,
            _count: self.counts.enter(address),
        })
    }
}

impl Slot {
    pub(super) fn is_overflow(&self) -> bool {
        matches!(*lock(&self.held), Held::Overflow)
    }

    pub(super) fn is_trusted(&self) -> bool {
        self.trusted.load(Ordering::Relaxed)
    }

    /// Moves the connection to the trusted pool. If that is full, the connection stays where it is.
    pub(super) fn trust(&self) {
        if !self.is_trusted()
            && let Ok(_permit) = Arc::clone(&self.slots.trusted).try_acquire_owned()
        {
            *lock(&self.held) = Held::Trusted { _permit };
            self.trusted.store(true, Ordering::Relaxed);
            // When its session expires, a client may log in on all of its streams at once.
            self.anonymous_requests.add_permits(STREAMS_MAX as usize);
        }
    }

    /// Like [`Self::trust`], within the app's share of the pool. Returns whether the connection is trusted.
    pub(super) fn trust_app(&self, app: Address) -> bool {
        if self.is_trusted() {
            return true;
        }
        let (mut apps, trusted_max) = (lock(&self.slots.apps), self.slots.trusted_max);
        apps.retain(|it| it.strong_count() > 0);
        let own = apps
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|it| **it == app);
        if own.count() < trusted_max / APP_SHARE && apps.len() < trusted_max / ALL_APPS_SHARE {
            self.trust();
        }
        if self.is_trusted() {
            apps.push(Arc::downgrade(self.app.get_or_init(|| Arc::new(app))));
        }
        self.is_trusted()
    }

    /// Moves a new HTTP/2 connection to the anonymous pool.
    pub(super) fn enter_anonymous_pool(self: &Arc<Self>) {
        *lock(&self.held) = Held::Anonymous;
        let mut pool = lock(&self.slots.anonymous);
        pool.retain(|slot| slot.upgrade().is_some_and(|slot| !slot.is_trusted()));
        if pool.len() >= self.slots.anonymous_max
            && let Some(oldest) = pool.pop_front().and_then(|slot| slot.upgrade())
        {
            oldest.evicted.notify_one();
        }
        pool.push_back(Arc::downgrade(self));
    }

    /// Completes when a newer connection replaces this one in the anonymous pool.
    pub(super) async fn evicted(&self) {
        self.evicted.notified().await;
    }

    /// A general place for one HTTP/2 request, which would need a connection of its own over HTTP/1.1.
    pub(super) fn place(&self, address: Option<IpAddr>) -> Option<Place> {
        self.slots.place(address)
    }

    pub(super) fn anonymous_request(&self) -> Option<OwnedSemaphorePermit> {
        let requests = Arc::clone(&self.anonymous_requests);
        requests.try_acquire_owned().ok()
    }
}

/// Keeps `permit` until the response's last byte has left the process. An HTTP/2 client that grants no flow-control
/// window could otherwise make the server buffer a response on each of its streams.
pub(super) fn hold_until_sent(response: Response, permit: impl Send + Sync + 'static) -> Response {
    struct Chunk<T> {
        data: Bytes,
        _permit: Arc<T>,
    }

    impl<T> AsRef<[u8]> for Chunk<T> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }

    let permit = Arc::new(permit);
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _permit = Arc::clone(&permit);
            frame.map_data(|data| Bytes::from_owner(Chunk { data, _permit }))
        }))
    })
}

/// Open connections by address, and the limit for one address, which is half of all connections.
struct ConnectionCounts(Mutex<BTreeMap<IpAddr, u32>>, usize);

/// One in this many of an address's connections is reserved for local clients, such as `synod health`.
const HERE_SHARE: usize = 4;

/// Like the rate limiter, this counts an IPv6 /64 as one address.
fn network(address: IpAddr) -> IpAddr {
    match Subject::of(Some(address)) {
        Subject::Network(whole) if !address.is_loopback() => whole,
        _ => address,
    }
}

/// Counts one connection until it is dropped.
struct ConnectionSlot(Arc<ConnectionCounts>, IpAddr);

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = lock(&self.0.0);
        match counts.get_mut(&self.1) {
            Some(open) if *open > 1 => *open -= 1,
            _ => drop(counts.remove(&self.1)),
        }
    }
}

impl ConnectionCounts {
    fn has_room_for(&self, address: Option<IpAddr>) -> bool {
        let Some(address) = address.map(network) else {
            return true;
        };
        let (counts, half) = (lock(&self.0), self.1);
        let own = counts.get(&address).copied().unwrap_or(0) as usize;
        let strangers = counts.iter().filter(|(at, _)| !at.is_loopback());
        let strangers: usize = strangers.map(|(_, count)| *count as usize).sum();
        own < half && (address.is_loopback() || strangers < 2 * half - half / HERE_SHARE)
    }

    fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> Option<ConnectionSlot> {
        let address = network(address?);
        *lock(&self.0).entry(address).or_default() += 1;
        Some(ConnectionSlot(Arc::clone(self), address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever of these gets a place, one after the other, and keeps it.
    fn entered(
        counts: &Arc<ConnectionCounts>,
        addresses: impl IntoIterator<Item = impl Into<IpAddr>>,
    ) -> Vec<ConnectionSlot> {
        let callers = addresses.into_iter().map(|at| Some(at.into()));
        let mut inside = Vec::new();
        for caller in callers {
            if counts.has_room_for(caller) {
                inside.extend(counts.enter(caller));
            }
        }
        inside
    }

    #[test]
    fn one_customers_network_gets_half_of_all_places_and_strangers_leave_some_to_this_machine() {
        let counts = Arc::new(ConnectionCounts(Mutex::default(), 64));
        let network = (1..=128_u16).map(|last| [0x2001, 0xdb8, 0, 1, 0, 0, 0, last]);
        assert_eq!(entered(&counts, network).len(), 64);
        assert!(lock(&counts.0).is_empty(), "all have gone");
        let strangers = entered(&counts, (0..=255_u8).map(|last| [198, 51, 100, last]));
        assert_eq!(strangers.len(), 112);
        // `synod health`, by which somebody may decide whether this node is started again
        assert_eq!(entered(&counts, [[127, 0, 0, 1_u8]; 20]).len(), 20);
        let here = [[0, 0, 0, 0, 0, 0, 0, 1_u16]; 20];
        assert_eq!(entered(&counts, here).len(), 20);
        drop(strangers);
        assert_eq!(entered(&counts, [[198, 51, 100, 1_u8]; 128]).len(), 64);
    }

    #[test]
    fn anonymous_connections_replace_each_other_but_never_a_trusted_one() {
        use futures_util::FutureExt;
        let slots = Slots::with_pools(2, (2, 1));
        let connect = || {
            let slot = slots.enter(Some([10, 0, 0, 1].into()));
            assert!(!slot.is_overflow(), "HTTP/2 frees the general place");
            slot.enter_anonymous_pool();
            slot
        };
        let (trusted, late) = (connect(), connect());
        trusted.trust();
        late.trust();
        assert!(trusted.is_trusted() && !late.is_trusted());
        let newer = [connect(), connect()];
        let is_evicted = |slot: &Slot| slot.evicted().now_or_never().is_some();
        assert!(is_evicted(&late) && !is_evicted(&trusted));
        assert!(!newer.iter().any(|slot| is_evicted(slot)));
        drop(trusted);
        newer[0].trust();
        assert!(newer[0].is_trusted());
    }

    #[test]
    fn apps_get_a_share_of_the_trusted_connections() {
        let slots = Slots::with_pools(64, (2, 16));
        let connect =
            |app: u8| Some(slots.enter(None)).filter(|slot| slot.trust_app(Address([app; 20])));
        let mut open = Vec::from_iter([1, 1, 1].into_iter().filter_map(connect));
        assert_eq!(open.len(), 2);
        open.extend((2..20).filter_map(connect));
        assert_eq!(open.len(), 8);
        let operator = slots.enter(None);
        operator.trust();
        assert!(operator.is_trusted());
        open.swap_remove(0);
        assert!(connect(1).is_some());
    }

    #[test]
    fn the_pools_fit_the_limit_on_open_files() {
        assert_eq!(pool_sizes(usize::MAX), (ANONYMOUS_MAX, TRUSTED_MAX));
        assert_eq!(pool_sizes(1_024), (96, 288));
        assert_eq!(pool_sizes(256), (POOL_MIN, POOL_MIN));
    }
}
