//! The Tokio runtimes of the commands. In both, the future runs on the calling thread.

use std::io;
use std::time::Duration;
use tokio::runtime::Builder;

/// How long blocking tasks, such as a read from the terminal, may delay the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a command that needs no other thread.
pub(crate) fn block_on<F: Future>(work: F) -> io::Result<F::Output> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(work))
}

/// Runs a server, with two worker threads for its tasks.
pub(crate) fn serve<F: Future>(work: F) -> io::Result<F::Output> {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.enable_all().worker_threads(2).build()?;
    let output = runtime.block_on(work);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(output)
}
