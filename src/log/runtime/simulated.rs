//! Lets a simulation stand in for the machine. It has no effect on a thread that has not called [`enter`].

use futures_util::future::BoxFuture;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// One simulated process.
pub trait Host {
    /// Adds a task, which pauses and dies with the process.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// The system clock in Unix milliseconds.
    fn system_ms(&self) -> u64;
    /// Reads this process's [`super::SteadyClock`].
    fn steady_ms(&self, witness_ms: Option<u64>) -> u64;
    /// Bytes that depend only on the seed.
    fn random_bytes(&self) -> [u8; 32];
    /// How long the next write to the disk takes.
    fn disk_latency(&self) -> Duration;
}

thread_local! {
    static HOST: RefCell<Option<Rc<dyn Host>>> = const { RefCell::new(None) };
}

/// Sets the process whose code this thread runs, and returns the previous one.
pub fn enter(host: Option<Rc<dyn Host>>) -> Option<Rc<dyn Host>> {
    HOST.replace(host)
}

pub(crate) fn host() -> Option<Rc<dyn Host>> {
    HOST.with_borrow(Clone::clone)
}

/// The host runs the task. Tokio only relays its result or its cancellation, so callers keep their type of handle.
pub(super) fn spawn<T: Send + 'static>(
    host: &dyn Host,
    task: BoxFuture<'static, T>,
) -> JoinHandle<T> {
    let (mut sender, result) = oneshot::channel();
    host.spawn(Box::pin(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            output = task => drop(sender.send(output)),
        }
    }));
    tokio::spawn(async {
        match result.await {
            Ok(output) => output,
            // The process has died, and the owner of the handle with it.
            Err(_) => std::future::pending().await,
        }
    })
}
