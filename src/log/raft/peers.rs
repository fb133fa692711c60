//! Measured round trips and acknowledgements of each peer. Timeouts and the leader's lease follow them.

use crate::util::lock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Time for a peer to handle a request, including its fsync.
const HANDLING: Duration = Duration::from_secs(2);
/// Upper bound on the estimate, so that a peer cannot stretch timeouts by answering late.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// Lower bound on the variance term (`G` in RFC 6298), and the estimate before the first sample.
const GRANULARITY: Duration = Duration::from_millis(10);
/// Upper bound on [`Peers::timeout`].
pub(super) const TIMEOUT_MAX: Duration = HANDLING.saturating_add(ROUND_TRIP_MAX);
/// Peers that have not answered for this long are forgotten when a new one is added.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// The fastest of so many samples measures a peer's distance. A busy CPU or disk delays the others.
const RECENT_LEN: usize = 16;

/// Indexed by token.
#[derive(Default)]
pub(super) struct Peers(Mutex<BTreeMap<u64, Peer>>);

#[derive(Clone, Copy)]
struct Peer {
    smoothed: Duration,
    variation: Duration,
    /// The newest samples, oldest first.
    recent: [Duration; RECENT_LEN],
    sampled_at: Instant,
    /// When it last accepted this node as leader.
    acknowledged_at: Option<Instant>,
}

impl Peer {
    fn round_trip(&self) -> Duration {
        (self.smoothed + GRANULARITY.max(4 * self.variation)).min(ROUND_TRIP_MAX)
    }
}

impl Peers {
    /// Records how long a small request took. The smoothing is that of RFC 6298, section 2.
    pub(super) fn sample(&self, id: u64, took: Duration, now: Instant) {
        let mut peers = lock(&self.0);
        if let Some(peer) = peers.get_mut(&id) {
            peer.variation = (3 * peer.variation + peer.smoothed.abs_diff(took)) / 4;
            peer.smoothed = (7 * peer.smoothed + took) / 8;
            peer.recent[0] = took;
            peer.recent.rotate_left(1);
            peer.sampled_at = now;
            return;
        }
        peers.retain(|_, peer| now.duration_since(peer.sampled_at) < FORGET_AFTER);
        let peer = Peer {
            smoothed: took,
            variation: took / 4,
            recent: [took; RECENT_LEN],
            sampled_at: now,
            acknowledged_at: None,
        };
        peers.insert(id, peer);
    }

    /// The peer answered an append without naming a higher vote.
    pub(super) fn acknowledged(&self, id: u64, now: Instant) {
        let mut peers = lock(&self.0);
        let peer = peers.entry(id).or_insert(Peer {
            smoothed: Duration::ZERO,
            variation: Duration::ZERO,
            recent: [Duration::ZERO; RECENT_LEN],
            sampled_at: now,
            acknowledged_at: None,
        });
        peer.acknowledged_at = Some(now);
    }

    /// A time within which nearly all round trips to this peer end.
    pub(super) fn round_trip(&self, id: u64) -> Duration {
        lock(&self.0).get(&id).map_or(GRANULARITY, Peer::round_trip)
    }

    /// The longest [`Self::round_trip`] of all peers.
    pub(super) fn longest_round_trip(&self) -> Duration {
        let longest = lock(&self.0).values().map(Peer::round_trip).max();
        longest.unwrap_or(GRANULARITY)
    }

    /// Deadline for a small request.
    pub(super) fn timeout(&self, id: u64) -> Duration {
        HANDLING + self.round_trip(id)
    }

    /// When a quorum of every voter set had last acknowledged `me`.
    pub(super) fn quorum_acknowledged(
        &self,
        me: u64,
        sets: &[BTreeSet<u64>],
        now: Instant,
    ) -> Option<Instant> {
        self.of_quorum(me, sets, now, |peer| peer.acknowledged_at)
    }

    /// Whether a quorum has acknowledged `me` within `lease`. The next acknowledgement may be a round trip away, so
    /// each peer's round trip is added.
    pub(super) fn has_lease(
        &self,
        me: u64,
        sets: &[BTreeSet<u64>],
        lease: Duration,
        now: Instant,
    ) -> bool {
        let expiry = |peer: &Peer| Some(peer.acknowledged_at? + lease + peer.round_trip());
        self.of_quorum(me, sets, now + lease, expiry) > Some(now)
    }

    /// The time that the network needs to bring `me` the replies of a quorum.
    pub(super) fn quorum_round_trip(&self, me: u64, sets: &[BTreeSet<u64>]) -> Option<Duration> {
        let fastest = |peer: &Peer| peer.recent.iter().min().copied().map(Reverse);
        let round_trip = self.of_quorum(me, sets, Reverse(Duration::ZERO), fastest)?;
        Some(round_trip.0.min(ROUND_TRIP_MAX))
    }

    /// The greatest value that a majority of every set has reached.
    fn of_quorum<T: Copy + Ord>(
        &self,
        me: u64,
        sets: &[BTreeSet<u64>],
        own: T,
        time: impl Fn(&Peer) -> Option<T>,
    ) -> Option<T> {
        let peers = lock(&self.0);
        let of_voter = |id: &u64| match *id == me {
            true => Some(own),
            false => peers.get(id).and_then(&time),
        };
        let of_set = |set: &BTreeSet<u64>| {
            let mut times: Vec<_> = set.iter().map(of_voter).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times.get(set.len() / 2).copied().flatten()
        };
        sets.iter().map(of_set).min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(300);

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn the_estimate_follows_samples_up_to_a_limit() {
        let (peers, now) = (Peers::default(), Instant::now());
        for (took, expected) in [(1, 11), (400, 410), (60_000, 2_000), (1, 11)] {
            (0..200).for_each(|_| peers.sample(2, ms(took), now));
            assert!(peers.round_trip(2).abs_diff(ms(expected)) < ms(1), "{took}");
        }
    }

    #[test]
    fn the_distance_of_a_quorum_ignores_slow_samples_and_a_distant_minority() {
        let (peers, now) = (Peers::default(), Instant::now());
        let distance = || peers.quorum_round_trip(1, &[BTreeSet::from([1, 2, 3])]);
        assert_eq!(distance(), None);
        peers.sample(3, ms(400), now);
        peers.sample(2, ms(1), now);
        (1..RECENT_LEN).for_each(|_| peers.sample(2, ms(50), now));
        assert_eq!(distance(), Some(ms(1)));
        peers.sample(2, ms(50), now);
        assert_eq!(distance(), Some(ms(50)));
    }

    #[test]
    fn the_lease_needs_a_majority_of_both_voter_sets_and_grows_with_distance() {
        let (peers, start) = (Peers::default(), Instant::now());
        let sets = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])];
        let holds = |sets, after| peers.has_lease(1, sets, LEASE, start + ms(after));
        assert!(!holds(&sets[..1], 0));
        peers.acknowledged(2, start);
        assert!(holds(&sets[..1], 300) && !holds(&sets[..1], 320));
        assert!(!holds(&sets, 0));
        assert_eq!(peers.quorum_acknowledged(1, &sets, start), None);
        (0..200).for_each(|_| peers.sample(3, ms(400), start));
        peers.acknowledged(3, start);
        assert!(holds(&sets, 700) && !holds(&sets, 720));
        let later = start + ms(50);
        assert_eq!(peers.quorum_acknowledged(1, &sets, later), Some(start));
    }
}
