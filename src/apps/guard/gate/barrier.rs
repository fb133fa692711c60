//! Decides when a piece of output may leave.

use crate::processes;
use crate::relay::Permit;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};
use synod_mount::{GateRules, OutputGate, Served};
use synod_volume::Op;
use tokio::sync::{Semaphore, watch};

/// What all streams together may hold while they wait for commits.
const SHARED_BYTES_MAX: usize = 64 << 20;
pub(super) const LEASE_POLL: Duration = Duration::from_millis(20);
/// How long a thread's place is remembered. The kernel takes far longer to use an id again.
const CALLERS_LIFETIME: Duration = Duration::from_secs(1);

/// The last operation on which a piece of output may depend.
#[derive(Clone, Copy)]
pub(crate) struct Mark(Op);

pub(crate) struct Barrier {
    rules: GateRules,
    /// The last operation for which a call of the program would have waited.
    awaited: AtomicU64,
    /// `None` once the volume has stopped.
    committed: watch::Sender<Option<Op>>,
    has_lease: Box<Permit>,
    volume: OnceLock<Weak<Served>>,
    /// The program has a way out that the gate does not cover, so its calls wait.
    is_bypassed: AtomicBool,
    has_clients: AtomicBool,
    pub(super) shared_bytes: Semaphore,
    /// Each open stream has a receiver.
    pub(super) streams: watch::Sender<()>,
    /// Whether each recent caller of the mount is behind the gate, and when that list was begun.
    callers: Mutex<(BTreeMap<u32, bool>, Instant)>,
}

impl OutputGate for Barrier {
    fn rules(&self) -> GateRules {
        self.rules
    }

    fn holds_output_of(&self, thread: u32) -> bool {
        if self.is_bypassed.load(Ordering::SeqCst) {
            return false;
        }
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        if callers.1.elapsed() > CALLERS_LIFETIME {
            *callers = (BTreeMap::new(), Instant::now());
        }
        *callers
            .0
            .entry(thread)
            .or_insert_with(|| processes::is_descendant(thread))
    }

    fn has_clients(&self) -> bool {
        self.has_clients.load(Ordering::Relaxed)
    }

    fn hold_until(&self, op: Op) {
        self.awaited.fetch_max(op.0, Ordering::SeqCst);
    }

    fn release_up_to(&self, op: Op) {
        self.committed.send_modify(|it| *it = it.and(Some(op)));
    }

    fn close(&self) {
        self.committed.send_replace(None);
    }
}

impl Barrier {
    pub(super) fn new(has_lease: Box<Permit>, rules: GateRules) -> Self {
        Self {
            rules,
            awaited: AtomicU64::new(0),
            committed: watch::Sender::new(Some(Op::default())),
            has_lease,
            volume: OnceLock::new(),
            is_bypassed: AtomicBool::new(false),
            has_clients: AtomicBool::new(true),
            shared_bytes: Semaphore::new(SHARED_BYTES_MAX),
            streams: watch::Sender::new(()),
            callers: Mutex::new((BTreeMap::new(), Instant::now())),
        }
    }

    /// Joins the gate and the volume. Call it before the volume is mounted.
    pub(crate) fn attach(self: &Arc<Self>, served: &Arc<Served>) {
        let is_first = self.volume.set(Arc::downgrade(served)).is_ok();
        assert!(is_first, "a copy mounts only once");
        served.set_output_gate(self.clone());
    }

    fn is_attached(&self) -> bool {
        self.volume.get().is_some()
    }

    #[cfg(test)]
    pub(super) fn attach_nothing(&self) {
        self.volume.get_or_init(Weak::new);
    }

    /// Returns whether this is a change.
    pub(super) fn set_bypassed(&self, is_bypassed: bool) -> bool {
        self.is_bypassed.swap(is_bypassed, Ordering::SeqCst) != is_bypassed
    }

    pub(crate) fn set_has_clients(&self, has_clients: bool) {
        self.has_clients.store(has_clients, Ordering::Relaxed);
    }

    /// Marks output. Call it *after* the output has been taken from the program.
    pub(crate) fn mark(&self) -> Mark {
        Mark(Op(self.awaited.load(Ordering::SeqCst)))
    }

    pub(crate) fn is_committed(&self, Mark(op): Mark) -> bool {
        self.committed.borrow().is_some_and(|it| it >= op)
    }

    /// Starts the commit that output with this mark needs, unless it is done.
    pub(crate) fn request(&self, mark: Mark) {
        if !self.is_committed(mark)
            && let Some(served) = self.volume.get().and_then(Weak::upgrade)
        {
            served.request_for_output(mark.0);
        }
    }

    /// Waits until output with this mark may leave. It fails if the volume stops first.
    pub(super) async fn pass(&self, mark: Mark) -> io::Result<()> {
        let mut changes = self.committed.subscribe();
        self.request(mark);
        while changes.borrow_and_update().is_some() {
            match self.is_committed(mark) {
                // Before the mount, only a standby's engine runs, and its errors must be seen.
                true if (self.has_lease)() || !self.is_attached() => return Ok(()),
                true => tokio::time::sleep(LEASE_POLL).await,
                false => changes.changed().await.map_err(io::Error::other)?,
            }
        }
        Err(ErrorKind::ConnectionAborted.into())
    }

    /// Waits until whatever the program has done so far may become visible.
    pub(crate) async fn settle(&self) -> io::Result<()> {
        self.pass(self.mark()).await
    }
}
