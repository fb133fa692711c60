//! Counts what the HTTP servers of this process refuse because of a limit.

use std::sync::atomic::{AtomicU64, Ordering};

/// The labels in metrics, in the order of the variants.
const LABELS: [&str; 4] = [
    "rate",
    "connections",
    "anonymous_connections",
    "anonymous_requests",
];

static COUNTS: [AtomicU64; LABELS.len()] = [const { AtomicU64::new(0) }; LABELS.len()];

#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    Rate,
    Connections,
    AnonymousConnections,
    AnonymousRequests,
}

impl Refusal {
    /// It logs at each power of two, so that a flood cannot fill the log.
    pub(crate) fn count(self) {
        let total = COUNTS[self as usize].fetch_add(1, Ordering::Relaxed) + 1;
        let message = match self {
            Self::Rate => return,
            Self::Connections => {
                "a client has too many API connections or unread responses. Use fewer, or give the node more memory and open files"
            }
            Self::AnonymousConnections => {
                "too many API connections have shown no credential, so the oldest was closed"
            }
            Self::AnonymousRequests => {
                "too many API requests without a credential are in progress. Send one, or raise --http-rate"
            }
        };
        if total.is_power_of_two() {
            tracing::warn!(total, "{message}");
        }
    }
}

pub(crate) fn totals() -> impl Iterator<Item = (&'static str, u64)> {
    LABELS
        .into_iter()
        .zip(COUNTS.iter().map(|count| count.load(Ordering::Relaxed)))
}
