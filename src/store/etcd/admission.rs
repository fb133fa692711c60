//! Divides [`Settings::memory_bytes`] between callers. Work that does not fit waits for its turn. It is refused, at
//! once, only if there is no memory to wait in, or if it would hold its memory without end.
//!
//! Each stage of a call has its own part of the memory, because a call holds one part while it waits for the next.

mod pool;
mod ticket;
mod unread;

pub(crate) use pool::{Class, Permit, Pool};
pub(crate) use ticket::Ticket;
pub(crate) use unread::{Pieces, Unread};

use crate::error::Error;
use crate::metrics::Counter;
use crate::settings::Settings;
use std::sync::atomic::{AtomicUsize, Ordering};
use tonic::Code;

/// The HTTP/2 stream window that a server should use. A request that waits for memory is charged this much.
pub const STREAM_WINDOW_BYTES: u32 = 64 << 10;
/// The cost of a call. It covers a request and a response of up to this size, so these never wait for memory.
pub(crate) const CALL_BYTES: usize = 4 << 10;
/// The cost of a stream, or of a call that waits for a lock.
const STREAM_BYTES: usize = 8 << 10;
const WATCHER_BYTES: usize = 512;
/// Reads that scan many keys at one time. Each occupies a thread, and keeps an old version of the store alive.
const SCANS_MAX: usize = 2;

/// A reason to refuse work.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    Calls,
    Streams,
    Watchers,
    ResponseSize,
    SlowReader,
}

impl Limit {
    /// The labels in metrics, in the order of the variants.
    const LABELS: [&str; 5] = [
        "calls",
        "streams",
        "watchers",
        "response_size",
        "slow_reader",
    ];

    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Calls => {
                "synod: too many calls in progress for this client's share of the node's memory; send fewer at once"
            }
            Self::Streams => {
                "synod: too many streams and waiting locks for this client's share of the node's memory; close some"
            }
            Self::Watchers => "synod: too many watchers; cancel some, or watch a prefix",
            Self::ResponseSize => {
                "synod: the response has too many keys for this client's share of the node's memory; use a limit"
            }
            Self::SlowReader => {
                "synod: the client read too slowly while the node needed the memory; resume from the last revision received"
            }
        }
    }
}

pub(crate) struct Admission {
    pub calls: Pool,
    pub streams: Pool,
    pub watchers: Pool,
    pub request_bytes: Pool,
    pub event_bytes: Pool,
    pub response_bytes: Pool,
    pub scans: Pool,
    memory_bytes: AtomicUsize,
    unread: unread::Registry,
    refused: [Counter; Limit::LABELS.len()],
}

impl Admission {
    pub(crate) fn new(settings: &Settings) -> Self {
        let admission = Self {
            calls: Pool::new(0),
            streams: Pool::new(0),
            watchers: Pool::new(0),
            request_bytes: Pool::new(0),
            event_bytes: Pool::new(0),
            response_bytes: Pool::new(0),
            scans: Pool::new(SCANS_MAX),
            memory_bytes: AtomicUsize::new(0),
            unread: unread::Registry::default(),
            refused: Default::default(),
        };
        admission.resize(settings, settings.memory_bytes);
        admission
    }

    /// Divides this much memory. Work that is under way keeps what it holds.
    pub(crate) fn resize(&self, settings: &Settings, memory_bytes: u64) {
        let bytes = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        // A setting bounds the shared keyspace, which gets seven eighths of a pool.
        let resize = |pool: &Pool, size: usize, max: u32| {
            pool.resize(size.min((max as usize).saturating_add(max as usize / 7)));
        };
        self.calls.resize(bytes / 4);
        resize(
            &self.streams,
            bytes / 4 / STREAM_BYTES,
            settings.streams_max,
        );
        resize(
            &self.watchers,
            bytes / 8 / WATCHER_BYTES,
            settings.watchers_max,
        );
        resize(&self.request_bytes, bytes / 16, settings.request_bytes_max);
        resize(&self.event_bytes, bytes / 16, settings.event_bytes_max);
        resize(&self.response_bytes, bytes / 4, settings.response_bytes_max);
        self.memory_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// Counts a refusal, and returns its error.
    pub(crate) fn refuse(&self, limit: Limit) -> Error {
        self.refused[limit as usize].add(1);
        let code = match limit {
            Limit::Calls | Limit::Streams | Limit::Watchers | Limit::ResponseSize => {
                Code::ResourceExhausted
            }
            // This code makes clients resume a watch.
            Limit::SlowReader => Code::Unavailable,
        };
        Error::new(code, limit.message())
    }

    pub(crate) fn refused(&self, limit: Limit) -> u64 {
        self.refused[limit as usize].get()
    }

    pub(crate) fn refusals(&self) -> Vec<(&'static str, u64)> {
        Limit::LABELS
            .into_iter()
            .zip(self.refused.iter().map(Counter::get))
            .collect()
    }

    /// Calls and streams that wait for their turn.
    pub(crate) fn waiting(&self) -> u64 {
        let pools = [
            &self.request_bytes,
            &self.event_bytes,
            &self.response_bytes,
            &self.scans,
        ];
        pools.into_iter().map(Pool::waiting).sum()
    }
}
