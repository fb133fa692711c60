//! Counters of the links, for metrics.

use super::refusal::{REASONS, code};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Links that are open now, in both directions.
    pub open: u64,
    /// Handshakes with both hellos verified, as acceptor.
    pub accepted: u64,
    /// Handshakes with both hellos verified, as dialler.
    pub dialled: u64,
    /// Handshakes and messages refused, by reason; only reasons that have occurred.
    pub refused: BTreeMap<&'static str, u64>,
    /// Bytes of messages read.
    pub bytes_in: u64,
    /// Bytes of messages written.
    pub bytes_out: u64,
}

#[derive(Default)]
pub(super) struct Counters {
    pub accepted: AtomicU64,
    pub dialled: AtomicU64,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    refused: [AtomicU64; REASONS.len()],
}

impl Counters {
    pub(super) fn refuse(&self, reason: &'static str) {
        if let Some(n) = self.refused.get(usize::from(code(reason))) {
            n.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn read(&self, open: usize) -> LinkStats {
        let of = |n: &AtomicU64| n.load(Ordering::Relaxed);
        let refused = REASONS
            .iter()
            .zip(&self.refused)
            .map(|(reason, n)| (*reason, of(n)));
        LinkStats {
            open: open as u64,
            accepted: of(&self.accepted),
            dialled: of(&self.dialled),
            refused: refused.filter(|(_, n)| *n > 0).collect(),
            bytes_in: of(&self.bytes_in),
            bytes_out: of(&self.bytes_out),
        }
    }
}
