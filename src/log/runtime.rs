//! Everything that a replica takes from its machine besides files and links: tasks, the wall clock and randomness.
//!
//! The simulation replaces them, so `log`, `replica` and `etcd` must not get them elsewhere. For the same reason they
//! use `tokio::time::Instant`, and every `select!` is `biased`. See `docs/design/simulation.md`.

mod clock;
#[cfg(all(feature = "simulation", debug_assertions))]
pub mod simulated;

pub use clock::SteadyClock;

use crate::util::{lock, millis};
use futures_util::future::BoxFuture;
use rand_core::{OsRng, RngCore};
use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{LazyLock, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use tokio::task::{JoinError, JoinHandle};

/// As [`tokio::spawn`]. It boxes the future, because tokio compiles some 20 KB of code for each type of task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_boxed(Box::pin(task))
}

fn spawn_boxed<T: Send + 'static>(task: BoxFuture<'static, T>) -> JoinHandle<T> {
    #[cfg(all(feature = "simulation", debug_assertions))]
    if let Some(host) = simulated::host() {
        return simulated::spawn(&*host, task);
    }
    tokio::spawn(task)
}

/// As [`tokio::task::spawn_blocking`]. It boxes the closure and its result, so that all calls share one type of task.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let task = spawn_blocking_boxed(Box::new(|| Box::new(work())));
    Blocking(task, PhantomData)
}

/// Runs disk work on a blocking thread, and reports a panic as an error.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    spawn_blocking(work).await.map_err(std::io::Error::other)?
}

type Output = Box<dyn Any + Send>;

fn spawn_blocking_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    #[cfg(all(feature = "simulation", debug_assertions))]
    if let Some(host) = simulated::host() {
        return simulated::spawn(&*host, Box::pin(async { work() }));
    }
    tokio::task::spawn_blocking(work)
}

/// The result of [`spawn_blocking`]. The work goes on if this is dropped.
pub struct Blocking<T>(JoinHandle<Output>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.0).poll(context))?;
        Poll::Ready(Ok(*output.downcast().expect("the work returns a T")))
    }
}

/// Runs long disk work on a thread of its own, at a low priority.
pub(crate) fn spawn_background(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<()> {
    #[cfg(all(feature = "simulation", debug_assertions))]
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

/// Starts a thread for work that waits for other tasks. Returns `None` if the system has no thread to spare, and in the
/// simulation, which could not schedule it.
pub(crate) fn try_spawn_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<std::thread::JoinHandle<T>> {
    #[cfg(all(feature = "simulation", debug_assertions))]
    if simulated::host().is_some() {
        return None;
    }
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(work).ok()
}

/// The system clock in Unix milliseconds. The machine's host can set it to anything.
pub(crate) fn system_ms() -> u64 {
    #[cfg(all(feature = "simulation", debug_assertions))]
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
    #[cfg(all(feature = "simulation", debug_assertions))]
    if let Some(host) = simulated::host() {
        return host.steady_ms(witness_ms);
    }
    lock(&CLOCK.1).read(millis(CLOCK.0.elapsed()), system_ms(), witness_ms)
}

pub(crate) fn random_bytes() -> [u8; 32] {
    #[cfg(all(feature = "simulation", debug_assertions))]
    if let Some(host) = simulated::host() {
        return host.random_bytes();
    }
    let mut bytes = [0; 32];
    OsRng.fill_bytes(&mut bytes);
    bytes
}
