//! Everything that a replica takes from its machine besides files and links: tasks, the wall clock and randomness.
//!
//! The simulation replaces them, so `log` and `etcd` must not get them elsewhere. For the same reason both use
//! `tokio::time::Instant`, and every `select!` is `biased`. See `docs/design/simulation.md`.

#[cfg(feature = "simulation")]
pub mod simulated;

use rand_core::{OsRng, RngCore};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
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

/// The time since the Unix epoch. The machine's host can set it to anything.
pub(crate) fn system_time() -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(host) = simulated::host() {
        return host.system_time();
    }
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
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
