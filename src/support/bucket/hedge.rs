//! Hedged requests: a request that takes unusually long is sent again, and the first answer wins.
//!
//! The original keeps running, with at most one copy beside it. A slow link therefore still finishes the request, and
//! its duration then delays the copies of later ones.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const DELAY_MIN: Duration = Duration::from_secs(3);
/// A transfer at this rate is never slow.
const FAST_BYTES_PER_MS: u64 = 2_000;
/// Each copy gets twice the time of the last one, up to this multiple of the first delay.
const BACKOFF_MAX: u32 = 8;
/// The limits between small, medium and large requests, in bytes.
const SIZE_CLASSES: [u64; 2] = [64 << 10, 2 << 20];

/// Hedges the requests of one direction.
#[derive(Debug, Default)]
pub(crate) struct Hedge {
    /// How long the recent requests of each size class took.
    recent_ms: [AtomicU64; SIZE_CLASSES.len() + 1],
}

impl Hedge {
    /// Returns the result of `original`, unless a copy returns `Some` first.
    pub(crate) async fn run<T, E, F: Future<Output = Option<T>>>(
        &self,
        size_bytes: u64,
        original: impl Future<Output = Result<T, E>>,
        copy: impl Fn() -> F,
    ) -> Result<T, E> {
        let recent_ms = &self.recent_ms[SIZE_CLASSES.partition_point(|it| *it < size_bytes)];
        let usual_ms = recent_ms.load(Ordering::Relaxed);
        let transfer_ms = (2 * usual_ms).max(size_bytes / FAST_BYTES_PER_MS);
        let delay = DELAY_MIN + Duration::from_millis(transfer_ms);
        let copies = async {
            sleep(delay).await;
            let mut limit = delay;
            loop {
                let began = Instant::now();
                if let Ok(Some(answer)) = timeout(limit, Box::pin(copy())).await {
                    return (answer, began);
                }
                sleep_until(began + limit).await;
                limit = (2 * limit).min(BACKOFF_MAX * delay);
            }
        };
        let began = Instant::now();
        let (answer, began) = tokio::select! {
            biased;
            answer = original => (answer?, began),
            won = copies => won,
        };
        let took_ms = began.elapsed().as_millis() as u64;
        recent_ms.store(took_ms.max(usual_ms / 2), Ordering::Relaxed);
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::sync::Mutex;

    /// Runs a request that needs a shared link for `seconds`, and whose first `lost` attempts get no answer. Returns the
    /// seconds that it took, and the number of attempts.
    async fn transfer(hedge: &Hedge, seconds: u64, lost: u32) -> (u64, u32) {
        let (link, attempts, began) = (Mutex::new(()), Cell::new(0), Instant::now());
        let attempt = || async {
            if attempts.replace(attempts.get() + 1) < lost {
                sleep(Duration::from_secs(3_600)).await;
            }
            for _ in 0..10 * seconds {
                let _turn = link.lock().await;
                sleep(Duration::from_millis(100)).await;
            }
            Some(())
        };
        let original = async { attempt().await.ok_or(()) };
        hedge.run(0, original, attempt).await.unwrap();
        (began.elapsed().as_secs(), attempts.get())
    }

    #[tokio::test(start_paused = true)]
    async fn lost_requests_are_repeated_with_a_bounded_backoff() {
        let hedge = Hedge::default();
        for (lost, seconds) in [(0, 0), (2, 6), (6, 72), (1, 3)] {
            assert_eq!(transfer(&hedge, 0, lost).await, (seconds, lost + 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_link_carries_copies_of_only_its_first_request() {
        let hedge = Hedge::default();
        assert!(transfer(&hedge, 60, 0).await.0 <= 120);
        for seconds in [60, 100, 40, 60].into_iter().chain([0; 8]) {
            assert_eq!(transfer(&hedge, seconds, 0).await, (seconds, 1));
        }
        assert_eq!(transfer(&hedge, 0, 1).await, (3, 2));
    }
}
