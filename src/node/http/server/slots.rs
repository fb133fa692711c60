//! Shares a listener's connections between callers, within the machine's memory and its limit on open files.
//!
//! A connection is anonymous until it shows a credential. It then counts against its caller's share, whatever its
//! address. While there are too many anonymous connections, new ones wait in the kernel, and old ones are closed.

use super::rate_limit::Subject;
use crate::lock;
use crate::observe::refusals::Refusal;
use crate::sizing;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use http_body_util::BodyExt;
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use synod_wire::Address;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The machine's memory for each trusted connection, each anonymous one, and each stream that a connection may open.
/// A connection can open more streams than the etcd API admits, so an excess one gets an error and blocks no call.
const BYTES_PER_TRUSTED: u64 = 256 << 10;
const BYTES_PER_ANONYMOUS: u64 = 2 << 20;
const BYTES_PER_STREAM: u64 = 32 << 10;
const ANONYMOUS_MAX: u64 = 1_024;
/// File descriptors for the log and the peer links.
const FILES_RESERVED: u64 = 256;
/// There are this many connections of each kind, however low the limits are.
const CONNECTIONS_MIN: u64 = 32;
/// A connection has this long, times the number of anonymous places, to show a credential before it may be closed.
const GRACE_PER_PLACE: Duration = Duration::from_millis(2);
/// etcd requests without a credential that one connection may have in progress.
const ANONYMOUS_REQUESTS_MAX: usize = 16;
/// When its session expires, a client may log in on many of its streams at once.
const TRUSTED_LOGINS_MAX: usize = 1_024;

pub(super) struct Slots {
    trusted: Arc<Shares>,
    /// Requests without a credential, outside the etcd API.
    requests: Arc<Shares>,
    /// By source, oldest first.
    anonymous: Mutex<BTreeMap<Subject, BTreeMap<u64, Weak<Slot>>>>,
    vacancies: Arc<Semaphore>,
    /// `None` if connections are never closed to make room.
    grace: Option<Duration>,
    next_number: AtomicU64,
    streams_max: u32,
}

/// What one connection holds.
pub(super) struct Slot {
    slots: Arc<Slots>,
    source: Subject,
    number: u64,
    accepted: Instant,
    vacancy: Mutex<Option<OwnedSemaphorePermit>>,
    trusted: OnceLock<Place>,
    /// The place of its last request.
    request: Mutex<Weak<Place>>,
    closed: Notify,
    anonymous_requests: Arc<Semaphore>,
}

/// The numbers of anonymous and of trusted connections.
fn sizes(memory_bytes: u64, files_max: u64) -> [usize; 2] {
    let files = files_max.saturating_sub(FILES_RESERVED);
    let anonymous = (memory_bytes / BYTES_PER_ANONYMOUS)
        .min(files / 3)
        .min(ANONYMOUS_MAX);
    let trusted = (memory_bytes / BYTES_PER_TRUSTED).min(files - anonymous);
    [anonymous, trusted].map(|it| usize::try_from(it.max(CONNECTIONS_MIN)).unwrap_or(usize::MAX))
}

fn machine_sizes() -> [usize; 2] {
    sizes(
        sizing::memory_bytes(),
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
    )
}

impl Slots {
    pub(super) fn for_machine(requests_max: u32) -> Self {
        Self::new(machine_sizes(), requests_max as usize)
    }

    pub(super) fn for_control_socket(connections_max: u32) -> Self {
        let [_, trusted_max] = machine_sizes();
        Self {
            grace: None,
            ..Self::new([connections_max as usize, trusted_max], 0)
        }
    }

    fn new([anonymous_max, trusted_max]: [usize; 2], requests_max: usize) -> Self {
        Self {
            trusted: Shares::new(trusted_max),
            // A connection is not closed during such a request, so they must leave room for new connections.
            requests: Shares::new(requests_max.min(anonymous_max / 2)),
            anonymous: Mutex::default(),
            vacancies: Arc::new(Semaphore::new(anonymous_max)),
            grace: u32::try_from(anonymous_max)
                .ok()
                .map(|places| places * GRACE_PER_PLACE),
            next_number: AtomicU64::new(0),
            streams_max: u32::try_from(sizing::memory_bytes() / BYTES_PER_STREAM)
                .unwrap_or(u32::MAX),
        }
    }

    /// Waits until there is room for a new connection.
    pub(super) async fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> Arc<Slot> {
        let vacancy = loop {
            tokio::select! {
                biased;
                vacancy = Arc::clone(&self.vacancies).acquire_owned() => break vacancy.ok(),
                () = self.make_room() => {}
            }
        };
        let slot = Arc::new(Slot {
            slots: Arc::clone(self),
            source: Subject::of(address),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            accepted: Instant::now(),
            vacancy: Mutex::new(vacancy),
            trusted: OnceLock::new(),
            request: Mutex::default(),
            closed: Notify::new(),
            anonymous_requests: Arc::new(Semaphore::new(ANONYMOUS_REQUESTS_MAX)),
        });
        lock(&self.anonymous)
            .entry(slot.source)
            .or_default()
            .insert(slot.number, Arc::downgrade(&slot));
        slot
    }

    /// Closes the oldest idle connection of the source that has the most, or waits until that may be possible.
    async fn make_room(&self) {
        // Tokio may suspend a busy task although the semaphore has a permit.
        let Some(grace) = self
            .grace
            .filter(|_| self.vacancies.available_permits() == 0)
        else {
            return std::future::pending().await;
        };
        let mut sources = Vec::from_iter(lock(&self.anonymous).values().cloned());
        sources.sort_by_key(|slots| (std::cmp::Reverse(slots.len()), slots.keys().next().copied()));
        let mut slots = sources
            .iter()
            .flat_map(BTreeMap::values)
            .filter_map(Weak::upgrade);
        let until = match slots.find(|slot| lock(&slot.request).strong_count() == 0) {
            Some(slot) if slot.accepted.elapsed() >= grace => {
                if slot.leave_anonymous() {
                    Refusal::AnonymousConnections.count();
                    slot.close();
                }
                return;
            }
            other => other.map_or_else(Instant::now, |slot| slot.accepted) + grace,
        };
        tokio::time::sleep_until(until).await;
    }
}

impl Slot {
    pub(super) fn streams_max(&self) -> u32 {
        self.slots.streams_max
    }

    pub(super) fn is_trusted(&self) -> bool {
        self.trusted.get().is_some()
    }

    /// Counts the connection as an operator's. If their share is used up, it stays anonymous.
    pub(super) fn trust(&self) {
        self.trust_as(Subject::Operator);
    }

    pub(super) fn trust_app(&self, app: Address) -> bool {
        self.trust_as(Subject::App(app))
    }

    /// Returns whether the connection is trusted.
    pub(super) fn trust_as(&self, caller: Subject) -> bool {
        if !self.is_trusted()
            && let Some(place) = self.trusted_place(caller)
            && self.trusted.set(place).is_ok()
        {
            self.leave_anonymous();
            self.anonymous_requests.add_permits(TRUSTED_LOGINS_MAX);
        }
        self.is_trusted()
    }

    /// One of a caller's connections. An HTTP/2 request outside the etcd API counts as one too.
    pub(super) fn trusted_place(&self, caller: Subject) -> Option<Place> {
        let place = self
            .slots
            .trusted
            .take(caller, !matches!(caller, Subject::App(_)));
        place.ok_or_else(|| Refusal::Connections.count()).ok()
    }

    /// Returns whether the connection was anonymous.
    fn leave_anonymous(&self) -> bool {
        let mut anonymous = lock(&self.slots.anonymous);
        if let Some(slots) = anonymous.get_mut(&self.source) {
            slots.remove(&self.number);
            if slots.is_empty() {
                anonymous.remove(&self.source);
            }
        }
        lock(&self.vacancy).take().is_some()
    }

    pub(super) fn close(&self) {
        self.closed.notify_one();
    }

    pub(super) async fn closed(&self) {
        self.closed.notified().await;
    }

    /// A place for a request without a credential, outside the etcd API.
    pub(super) fn anonymous_place(&self, is_local: bool) -> Option<Arc<Place>> {
        let place = self.slots.requests.take(self.source, is_local);
        let place = Arc::new(
            place
                .ok_or_else(|| Refusal::AnonymousRequests.count())
                .ok()?,
        );
        *lock(&self.request) = Arc::downgrade(&place);
        Some(place)
    }

    pub(super) fn anonymous_request(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.anonymous_requests)
            .try_acquire_owned()
            .ok()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.leave_anonymous();
    }
}

/// Places that callers share. A privileged caller leaves an eighth. Each other caller gets half of what the rest leave,
/// and together they leave a quarter.
struct Shares {
    size: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    by_caller: BTreeMap<Subject, usize>,
    all: usize,
    unprivileged: usize,
}

/// It is held until it is dropped.
pub(super) struct Place {
    shares: Arc<Shares>,
    caller: Subject,
    is_privileged: bool,
}

impl Shares {
    fn new(size: usize) -> Arc<Self> {
        Arc::new(Self {
            size,
            held: Mutex::default(),
        })
    }

    fn take(self: &Arc<Self>, caller: Subject, is_privileged: bool) -> Option<Place> {
        let mut held = lock(&self.held);
        let (own, free) = (
            held.by_caller.get(&caller).copied().unwrap_or(0),
            self.size - held.all,
        );
        let fits = match is_privileged {
            true => free > 0 && own < self.size - self.size / 8,
            false => own < free.min(self.size - self.size / 4 - held.unprivileged),
        };
        fits.then(|| {
            held.by_caller.insert(caller, own + 1);
            held.all += 1;
            held.unprivileged += usize::from(!is_privileged);
            Place {
                shares: Arc::clone(self),
                caller,
                is_privileged,
            }
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut held = lock(&self.shares.held);
        held.all -= 1;
        held.unprivileged -= usize::from(!self.is_privileged);
        match held.by_caller.get_mut(&self.caller) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(held.by_caller.remove(&self.caller)),
        }
    }
}

/// Keeps `permit` until the response's last byte has left the process. An HTTP/2 client that grants no flow-control
/// window could otherwise make the server buffer a response on each of its streams.
pub(super) fn hold_until_sent(
    mut response: Response,
    permit: impl Send + Sync + 'static,
) -> Response {
    struct Chunk<T> {
        data: Bytes,
        _permit: Arc<T>,
    }

    impl<T> AsRef<[u8]> for Chunk<T> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }

    // The mapped body has no known length.
    if let Some(len @ 1..) = response.body().size_hint().exact() {
        response
            .headers_mut()
            .entry(CONTENT_LENGTH)
            .or_insert(len.into());
    }
    let permit = Arc::new(permit);
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _permit = Arc::clone(&permit);
            frame.map_data(|data| Bytes::from_owner(Chunk { data, _permit }))
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn from(last: u8) -> Option<IpAddr> {
        Some([10, 0, 0, last].into())
    }

    fn is_closed(slot: &Arc<Slot>) -> bool {
        slot.closed().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_from_one_address_waits_until_earlier_connections_have_logged_in() {
        let (slots, mut clients) = (Arc::new(Slots::new([100, 1_000], 4)), Vec::new());
        for _ in 0..500 {
            let slot = slots.enter(from(1)).await;
            clients.push(tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(150)).await;
                slot.trust();
                slot
            }));
        }
        let served = futures_util::future::try_join_all(clients).await.unwrap();
        assert!(
            served
                .iter()
                .all(|slot| slot.is_trusted() && !is_closed(slot))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_idle_connection_of_the_busiest_address_makes_room() {
        let (slots, mut open) = (Arc::new(Slots::new([4, 4], 2)), Vec::new());
        for last in [1, 2, 2, 2] {
            open.push(slots.enter(from(last)).await);
        }
        open[1].trust();
        let _request = open[2].anonymous_place(false).unwrap();
        for last in [2, 3] {
            open.push(slots.enter(from(last)).await);
        }
        assert_eq!(
            Vec::from_iter(open.iter().map(is_closed)),
            [false, false, false, true, false, false]
        );
    }

    #[test]
    fn applications_leave_room_for_each_other_and_for_operators() {
        let shares = Shares::new(64);
        let exhaust = |caller| {
            Vec::from_iter(std::iter::from_fn(|| {
                shares.take(caller, caller == Subject::Operator)
            }))
        };
        let apps = [1, 2, 3].map(|id| exhaust(Subject::App(Address([id; 20]))));
        assert_eq!(apps.each_ref().map(Vec::len), [24, 12, 6]);
        assert_eq!(exhaust(Subject::Operator).len(), 22);
        drop(apps);
        assert_eq!(exhaust(Subject::Operator).len(), 56);
    }

    #[test]
    fn connections_fit_the_memory_and_the_limit_on_open_files() {
        assert_eq!(sizes(1 << 30, u64::MAX), [512, 4_096]);
        assert_eq!(sizes(8 << 30, 1_024), [256, 512]);
        assert_eq!(sizes(8 << 30, 256), [32, 32]);
    }
}
