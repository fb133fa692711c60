//! Sizes bulk transfers by the delay that they cause. Heartbeats queue behind the bytes in flight, so the window grows
//! only while they arrive almost as soon as a small message does. It settles at what the link carries in a round trip and
//! [`DELAY_TARGET`].

use std::time::Duration;
use tokio::time::Instant;

/// 66 ms at 1 Mbit/s.
const CHUNK_LEN_MIN: usize = 8 << 10;
/// A quarter of what a link message can hold.
const CHUNK_LEN_MAX: usize = 1 << 20;
/// 80 MB/s at a round trip of 50 ms.
const WINDOW_LEN_MAX: usize = 4 << 20;
/// How much longer than the fastest recent chunk a chunk should take.
const DELAY_TARGET: Duration = Duration::from_millis(100);
/// A size that no transfer has confirmed for this long is discarded.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// The state of one transfer, or of one replication stream.
#[derive(Default)]
pub(super) struct Pacer {
    /// The window, and when it was measured.
    measured: Option<(usize, Instant)>,
    /// The part of a transfer's time that does not depend on its size: distance and fsync.
    latency: Option<Duration>,
}

impl Pacer {
    /// The size of the next chunk in bytes.
    pub(super) fn chunk_len(&self, now: Instant) -> usize {
        self.window_len(now).min(CHUNK_LEN_MAX)
    }

    /// The size of the next chunk of a stream that has `used` bytes in flight, or `None` while it has to wait. Short
    /// chunks keep the window full, because at a long distance it grows only slowly from the bytes in flight.
    pub(super) fn next_len(&self, used: usize, now: Instant) -> Option<usize> {
        let window = self.window_len(now);
        let len = (window / 4).clamp(CHUNK_LEN_MIN, CHUNK_LEN_MAX);
        let len = len.min(window.saturating_sub(used));
        (len >= window / 32).then_some(len)
    }

    /// Whether `len` bytes may follow the `used` ones that are in flight. On a fast link they may overrun the window.
    /// It grows only from the bytes in flight, so it would otherwise never get room for a second large entry.
    pub(super) fn has_room(&self, used: usize, len: usize, now: Instant) -> bool {
        let window = self.window_len(now);
        used + len <= window || used < window && window >= CHUNK_LEN_MAX
    }

    /// The bytes that may be in flight.
    pub(super) fn window_len(&self, now: Instant) -> usize {
        let fresh = |(_, at): &(usize, Instant)| now.duration_since(*at) < STALE_AFTER;
        let measured = self.measured.filter(fresh);
        measured.map_or(CHUNK_LEN_MIN, |(len, _)| len)
    }

    /// A chunk of `len` bytes, sent at `sent`, was acknowledged at `now`.
    pub(super) fn delivered(&mut self, len: usize, sent: Instant, now: Instant) {
        let (took, allowed) = (now.duration_since(sent), self.window_len(sent));
        // The smallest chunks measure the latency anew, because the route may have changed.
        let latency = match len <= CHUNK_LEN_MIN {
            true => took,
            false => self.latency.unwrap_or_default().min(took),
        };
        self.latency = Some(latency);
        let delay = took.saturating_sub(latency);
        if len < self.chunk_len(sent) / 2 && delay <= DELAY_TARGET {
            return;
        }
        let fits = len as u128 * (latency + DELAY_TARGET).as_micros() / took.as_micros().max(1);
        let fits = usize::try_from(fits)
            .unwrap_or(usize::MAX)
            .min(2 * allowed.max(len))
            .min(4 * len);
        self.measured = Some((fits.clamp(CHUNK_LEN_MIN, WINDOW_LEN_MAX), now));
    }

    /// Sets the latency, for a sender that may never have a small chunk to measure it with.
    pub(super) fn set_latency(&mut self, latency: Option<Duration>) {
        self.latency = latency;
    }

    /// A chunk got no answer.
    pub(super) fn lost(&mut self) {
        self.measured = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 20 chunks, and returns their sizes.
    fn run(pacer: &mut Pacer, now: &mut Instant, latency_ms: u64, mbit_s: u64) -> Vec<usize> {
        let send = |_| {
            let (len, sent) = (pacer.chunk_len(*now), *now);
            *now += Duration::from_micros(1_000 * latency_ms + 8 * len as u64 / mbit_s);
            pacer.delivered(len, sent, *now);
            len
        };
        (0..20).map(send).collect()
    }

    #[test]
    fn a_chunk_occupies_one_megabit_for_at_most_200_ms_at_any_distance() {
        for latency_ms in [0, 400] {
            let lens = run(&mut Pacer::default(), &mut Instant::now(), latency_ms, 1);
            assert!(lens.iter().all(|len| *len <= 25_000), "{lens:?}");
        }
    }

    #[test]
    fn the_window_follows_bandwidth_and_delay() {
        for (latency_ms, bytes_per_ms) in [(1, 1_250), (200, 1_250), (50, 12_500), (50, 125_000)] {
            let (mut pacer, mut now) = (Pacer::default(), Instant::now());
            for _ in 0..30 {
                // In a steady stream, only the bytes beyond the bandwidth-delay product wait.
                let (len, sent) = (pacer.window_len(now), now);
                now += Duration::from_millis(usize::max(latency_ms, len / bytes_per_ms) as u64);
                pacer.delivered(len, sent, now);
            }
            let (len, product) = (pacer.window_len(now), latency_ms * bytes_per_ms);
            let expected = product.min(WINDOW_LEN_MAX)..=product + 110 * bytes_per_ms;
            assert!(expected.contains(&len), "{len} is not in {expected:?}");
        }
    }

    /// Streams for a minute. Returns the bytes in flight at the end, and the longest time that the link was busy ahead.
    fn stream(latency_ms: u64, bytes_per_ms: usize) -> (usize, Duration) {
        let (mut pacer, mut now) = (Pacer::default(), Instant::now());
        let (end, mut free_at, mut queued) = (now + Duration::from_secs(60), now, Duration::ZERO);
        let (mut in_flight, mut used) = (std::collections::VecDeque::new(), 0);
        loop {
            while let Some(len) = pacer.next_len(used, now) {
                let transit = Duration::from_micros((1_000 * len / bytes_per_ms) as u64);
                (used, free_at) = (used + len, free_at.max(now) + transit);
                queued = queued.max(free_at - now);
                in_flight.push_back((len, used, now, free_at + Duration::from_millis(latency_ms)));
            }
            if now >= end {
                return (used, queued);
            }
            let (len, window_len, sent, answered) = in_flight.pop_front().unwrap();
            (used, now) = (used - len, answered);
            pacer.delivered(window_len, sent, now);
        }
    }

    #[test]
    fn a_stream_fills_a_fast_link_and_delays_heartbeats_only_briefly_on_a_slow_one() {
        for latency_ms in [1, 20, 200, 800] {
            let (used, _) = stream(latency_ms, 125_000);
            assert!(used > WINDOW_LEN_MAX * 3 / 4, "{latency_ms} ms: {used}");
            for bytes_per_ms in [125, 1_250] {
                let (_, queued) = stream(latency_ms, bytes_per_ms);
                assert!(queued.as_millis() <= 300, "{latency_ms} ms: {queued:?}");
            }
        }
    }

    #[test]
    fn entries_of_a_megabyte_share_a_round_trip_only_on_a_fast_link() {
        const LEN: usize = CHUNK_LEN_MAX + 100;
        for (bytes_per_ms, expected) in [(1_250, [1, 1, 1, 1]), (125_000, [1, 2, 3, 4])] {
            let (mut pacer, mut now) = (Pacer::default(), Instant::now());
            pacer.set_latency(Some(Duration::from_millis(100)));
            let counts = expected.map(|_| {
                let count = (1..)
                    .find(|it| !pacer.has_room(it * LEN, LEN, now))
                    .unwrap();
                let sent = now;
                now += Duration::from_millis((120 + count * LEN / bytes_per_ms) as u64);
                pacer.delivered(count * LEN, sent, now);
                count
            });
            assert_eq!(counts, expected);
        }
    }

    #[test]
    fn chunks_grow_on_a_fast_link_and_follow_a_change_of_route() {
        let (mut pacer, mut now) = (Pacer::default(), Instant::now());
        assert_eq!(run(&mut pacer, &mut now, 1, 1_000)[19], CHUNK_LEN_MAX);
        assert!(run(&mut pacer, &mut now, 1, 1)[1] <= 25_000);
        run(&mut pacer, &mut now, 400, 1_000);
        assert_eq!(run(&mut pacer, &mut now, 400, 1_000)[19], CHUNK_LEN_MAX);
        assert_eq!(pacer.chunk_len(now + STALE_AFTER), CHUNK_LEN_MIN);
        pacer.lost();
        assert_eq!(pacer.chunk_len(now), CHUNK_LEN_MIN);
    }
}
