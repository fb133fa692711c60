//! Everything that a replica takes from its machine besides files and links: tasks, the wall clock and randomness.
//!
//! The simulation replaces them, so `log` and `etcd` must not get them elsewhere. For the same reason both use
//! `tokio::time::Instant`, and every `select!` is `biased`. See `docs/design/simulation.md`.

mod clock;
#[cfg(feature = "simulation")]
pub mod simulated;

pub use clock::SteadyClock;

use crate::util::{lock, millis};
use rand_core::{OsRng, RngCore};
use std::sync::{LazyLock, Mutex};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use tokio::task::JoinHandle;

/// As [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        return simulated::spawn(&*host, Box::pin(task));
    }
    tokio::spawn(task)
}

/// As [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        return simulated::spawn(&*host, Box::pin(async { work() }));
    }
    tokio::task::spawn_blocking(work)
}

/// Runs long disk work on a thread of its own, at a low priority.
pub(crate) fn spawn_background(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        let latency = host.disk_latency();
        host.spawn(Box::pin(async move {
            tokio::time::sleep(latency).await;
            work();
        }));
        return Ok(());
    }
    let thread = std::thread::Builder::new().name(name.to_owned());
    let run = || {
        // Linux keeps a nice value for each thread. Without it, the work merely competes with requests.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(5);
        work();
    };
    thread.spawn(run).map(drop)
}

/// The system clock in Unix milliseconds. The machine's host can set it to anything.
pub(crate) fn system_ms() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        return host.system_ms();
    }
    millis(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

/// The clock that entries are stamped with, in Unix milliseconds. It follows a step of the system clock gradually.
pub fn wall_ms() -> u64 {
    steady_ms(None)
}

/// Takes the time of a new block, which can confirm that a step of the system clock was a correction.
pub fn witness_time(unix_s: u64) {
    steady_ms(Some(unix_s.saturating_mul(1_000)));
}

fn steady_ms(witness_ms: Option<u64>) -> u64 {
    static CLOCK: LazyLock<(Instant, Mutex<SteadyClock>)> =
        LazyLock::new(|| (Instant::now(), SteadyClock::new(system_ms()).into()));
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        return host.steady_ms(witness_ms);
    }
    lock(&CLOCK.1).read(millis(CLOCK.0.elapsed()), system_ms(), witness_ms)
}

pub(crate) fn random_bytes() -> [u8; 32] {
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        return host.random_bytes();
    }
    let mut bytes = [0; 32];
    OsRng.fill_bytes(&mut bytes);
    bytes
}
