//! Limits concurrent incoming handshakes, in total and for each address.
//!
//! At a limit, a new handshake evicts the oldest. An honest handshake takes milliseconds, so the oldest has probably
//! stalled. Refusing the new one instead would lock out members that share its address, as behind a gateway.

use super::lock;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

pub(super) struct PendingHandshakes {
    total: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    next: u64,
    /// Oldest first. Dropping the sender evicts the handshake.
    by_age: BTreeMap<u64, (IpAddr, watch::Sender<()>)>,
}

/// Removes its entry when dropped.
pub(super) struct PendingHandshake {
    pending: Arc<PendingHandshakes>,
    number: u64,
    eviction: watch::Receiver<()>,
}

impl PendingHandshakes {
    pub(super) fn new(total: usize) -> Arc<Self> {
        let entries = Mutex::default();
        Arc::new(Self { total, entries })
    }

    pub(super) fn begin(self: &Arc<Self>, from: IpAddr, per_address: usize) -> PendingHandshake {
        let mut entries = lock(&self.entries);
        let Entries { next, by_age } = &mut *entries;
        let own = by_age.iter().filter(|(_, (address, _))| *address == from);
        let own: Vec<u64> = own.map(|(number, _)| *number).collect();
        let oldest = if own.len() >= per_address {
            own.first().copied()
        } else if by_age.len() >= self.total {
            by_age.keys().next().copied()
        } else {
            None
        };
        if let Some(oldest) = oldest {
            by_age.remove(&oldest);
        }
        let (evict, eviction) = watch::channel(());
        let number = *next;
        *next += 1;
        by_age.insert(number, (from, evict));
        PendingHandshake {
            pending: Arc::clone(self),
            number,
            eviction,
        }
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        lock(&self.entries).by_age.len()
    }
}

impl PendingHandshake {
    /// Completes when a newer handshake evicts this one.
    pub(super) async fn evicted(&mut self) {
        // Nothing is ever sent, so this waits for the sender to be dropped.
        let _ = self.eviction.changed().await;
    }
}

impl Drop for PendingHandshake {
    fn drop(&mut self) {
        lock(&self.pending.entries).by_age.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    /// The indexes of the evicted handshakes.
    fn taken(pending: &[PendingHandshake]) -> Vec<usize> {
        let all = pending.iter().enumerate();
        let taken = all.filter(|(_, one)| one.eviction.has_changed().is_err());
        taken.map(|(n, _)| n).collect()
    }

    #[test]
    fn new_handshake_evicts_the_oldest_of_its_own_address_first() {
        let pending = PendingHandshakes::new(5);
        let mut one: Vec<_> = [at(1), at(2), at(1), at(1)]
            .map(|from| pending.begin(from, 2))
            .into();
        assert_eq!(taken(&one), [0], "the first of address 1, not of 2");
        one.push(pending.begin(at(3), 2));
        one.push(pending.begin(at(3), 2));
        assert_eq!(pending.count(), 5);
        one.push(pending.begin(at(4), 2));
        assert_eq!(taken(&one), [0, 1], "all are taken: the oldest of all");
        drop(one);
        assert_eq!(pending.count(), 0, "nothing is kept of who left");
    }
}
