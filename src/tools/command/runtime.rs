//! The Tokio runtimes of the commands. In both, the future runs on the calling thread.

use std::io;
use std::time::Duration;
use tokio::runtime::Builder;

/// How long blocking tasks, such as a read from the terminal, may delay the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A second worker serves the links while the first applies a large entry.
const WORKERS_MIN: usize = 2;

/// Runs a command that needs no other thread.
pub fn block_on<F: Future>(work: F) -> io::Result<F::Output> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(work))
}

/// Runs a server, with a worker thread for each core that the process may use.
pub fn serve<F: Future>(work: F) -> io::Result<F::Output> {
    let mut builder = Builder::new_multi_thread();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let runtime = builder
        .enable_all()
        .worker_threads(cores.max(WORKERS_MIN))
        .build()?;
    let output = runtime.block_on(work);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(output)
}
