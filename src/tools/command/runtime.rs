//! The Tokio runtimes of the commands. In both, the future runs on the calling thread.

use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::task::JoinHandle;

/// How long blocking tasks, such as a read from the terminal, may delay the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A second worker serves the links while the first applies a large entry.
const WORKERS_MIN: usize = 2;

/// Runs a command that needs no other thread.
pub fn block_on<F: Future>(work: F) -> io::Result<F::Output> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(erased(work, |work| runtime.block_on(work)))
}

/// Runs a server, with a worker thread for each core that the process may use.
pub fn serve<F: Future>(work: F) -> io::Result<F::Output> {
    let mut builder = Builder::new_multi_thread();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let runtime = builder
        .enable_all()
        .worker_threads(cores.max(WORKERS_MIN))
        .build()?;
    let output = erased(work, |work| runtime.block_on(work));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(output)
}

/// Passes `work` to a runtime's `block_on` as a trait object, because tokio compiles that again for each type of future.
pub fn erased<F: Future>(
    work: F,
    block_on: impl FnOnce(Pin<&mut dyn Future<Output = ()>>),
) -> F::Output {
    let (work, mut output) = (Box::pin(work), None);
    block_on(pin!(async { output = Some(work.await) }));
    output.expect("the future has ended")
}

/// As [`tokio::spawn`]. It boxes the future, so that all tasks with one type of result share tokio's code.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as Pin<Box<dyn Future<Output = T> + Send>>)
}
