//! Responses that their clients have yet to read. A client may take any time, until somebody else needs the memory.

use super::pool::{Class, Permit};
use super::{Admission, Limit, Ticket};
use crate::error::{Error, Result};
use crate::lock;
use crate::store::Stores;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_kv::Kv;
use tokio::sync::Notify;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The parts of an encoded message. They are encoded on demand.
pub(crate) type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

#[derive(Default)]
pub(super) struct Registry {
    /// Oldest first.
    all: Mutex<BTreeMap<u64, Weak<Unread>>>,
    next_number: AtomicU64,
    added: Notify,
}

pub(crate) struct Unread {
    ticket: Arc<Ticket>,
    number: u64,
    /// The bytes that the response shares with the store.
    shared_bytes: usize,
    state: Mutex<State>,
}

struct State {
    pieces: std::result::Result<Pieces, Error>,
    read_at: Instant,
    memory: Permit,
    /// The store's revision and freed bytes at the first check.
    start: Option<(i64, u64)>,
    /// Covers the values that compaction may have freed, but that this response keeps alive.
    retained: Option<Permit>,
}

impl Unread {
    pub(crate) fn new(
        ticket: &Arc<Ticket>,
        pieces: Pieces,
        memory: Permit,
        shared_bytes: usize,
    ) -> Arc<Self> {
        let registry = &ticket.admission.unread;
        let unread = Arc::new(Self {
            ticket: Arc::clone(ticket),
            number: registry.next_number.fetch_add(1, Ordering::Relaxed),
            shared_bytes,
            state: Mutex::new(State {
                pieces: Ok(pieces),
                read_at: Instant::now(),
                memory,
                start: None,
                retained: None,
            }),
        });
        lock(&registry.all).insert(unread.number, Arc::downgrade(&unread));
        registry.added.notify_one();
        unread
    }

    /// The next piece. It fails once the response has been abandoned.
    pub(crate) fn next(&self) -> Result<Option<Bytes>> {
        let mut state = lock(&self.state);
        state.read_at = Instant::now();
        Ok(state.pieces.as_mut().map_err(|why| why.clone())?.next())
    }

    fn check(&self, kv: &Kv, stall_timeout: Duration) {
        let (
            Ticket {
                admission,
                caller,
                connection,
                ..
            },
            mut state,
        ) = (&*self.ticket, lock(&self.state));
        if state.pieces.is_err() {
            return;
        }
        let (revision, freed_before) =
            *state.start.get_or_insert((kv.revision(), kv.freed_bytes()));
        let freed = match kv.freed_bytes().checked_sub(freed_before) {
            Some(freed) if kv.compacted_revision() >= revision || self.ticket.is_historical() => {
                freed
            }
            Some(_) => 0,
            // A snapshot from the leader has replaced the whole store.
            None => u64::MAX,
        };
        let retained = self
            .shared_bytes
            .min(usize::try_from(freed).unwrap_or(usize::MAX));
        let is_covered = retained == 0 || {
            let pool = &admission.response_bytes;
            state
                .retained
                .get_or_insert_with(|| pool.empty(*caller, Class::Bulk))
                .try_grow_to(retained)
        };
        let is_stalled = state.read_at.elapsed() >= stall_timeout;
        if is_covered
            && !(is_stalled
                && state
                    .retained
                    .iter()
                    .chain([&state.memory])
                    .any(Permit::is_wanted))
        {
            return;
        }
        (state.pieces, state.retained) = (Err(admission.refuse(Limit::SlowReader)), None);
        if let Some(connection) = connection {
            connection.close();
            // Waiters get the memory now, so that no more connections are closed than they need.
            state.memory.resize(0);
        }
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        lock(&self.ticket.admission.unread.all).remove(&self.number);
    }
}

impl Admission {
    /// Abandons the responses whose memory is needed, for ever.
    pub(crate) async fn reclaim(&self, stores: &Stores, stall_timeout: Duration) {
        loop {
            let all = Vec::from_iter(lock(&self.unread.all).values().cloned());
            for unread in all.iter().filter_map(Weak::upgrade) {
                let kv = stores.of(unread.ticket.caller).read_local(Kv::clone);
                unread.check(&kv, stall_timeout);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            if all.is_empty() {
                self.unread.added.notified().await;
            }
        }
    }
}
