//! Keeps a node from waiting for its log. A thread writes each output, so a full pipe or a hung disk blocks only that
//! thread. When its queue is full, the oldest lines are dropped and counted, and the last words before an exit remain.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// The most that waits for one output, besides the lines that its thread has taken.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// The longest time by which a stalled output delays an exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// A panic may abort the process, so its message gets this long to be written.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

static STDERR: OnceLock<Arc<LogQueue>> = OnceLock::new();
static FILE: OnceLock<Arc<LogQueue>> = OnceLock::new();

#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<State>,
    filled: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    /// Some lines are queued, or are being written.
    is_busy: bool,
}

impl LogQueue {
    fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let (reader, thread) = (Arc::clone(&queue), std::thread::Builder::new());
        let thread = thread.name("log".to_owned());
        thread.spawn(move || reader.copy_to(output))?;
        Ok(queue)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: Vec<u8>) {
        let mut state = self.state();
        state.bytes += line.len();
        while state.bytes > QUEUED_BYTES_MAX
            && let Some(oldest) = state.lines.pop_front()
        {
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.lines.push_back(line);
        if !std::mem::replace(&mut state.is_busy, true) {
            self.filled.notify_one();
        }
    }

    /// Waits for lines. Also returns how many were dropped before them.
    fn take(&self) -> (VecDeque<Vec<u8>>, u64) {
        let mut state = self.state();
        while state.lines.is_empty() {
            state.is_busy = false;
            self.drained.notify_all();
            let woken = self.filled.wait(state);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
        let State { lines, dropped, .. } = std::mem::take(&mut *state);
        state.is_busy = true;
        (lines, dropped)
    }

    fn copy_to(&self, mut output: impl Write) {
        loop {
            let (lines, dropped) = self.take();
            if dropped > 0 {
                tracing::error!(
                    dropped,
                    "dropped log lines, because their reader was too slow"
                );
            }
            for line in lines {
                // There is nowhere to report a closed or full output.
                let _ = output.write_all(&line);
            }
        }
    }

    fn drain(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_busy;
        drop(
            self.drained
                .wait_timeout_while(self.state(), timeout, is_busy),
        );
    }
}

/// Each write is one whole event.
impl Write for &LogQueue {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.push(event.to_vec());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The queue of standard error. From the first call on, [`warn`] and panics use it too.
pub(crate) fn stderr() -> io::Result<Arc<LogQueue>> {
    if let Some(queue) = STDERR.get() {
        return Ok(Arc::clone(queue));
    }
    let started = LogQueue::start(io::stderr())?;
    let queue = STDERR.get_or_init(|| started);
    std::panic::set_hook(Box::new(|panic| {
        let (thread, trace) = (std::thread::current(), Backtrace::capture());
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("unnamed"));
        if trace.status() == BacktraceStatus::Captured {
            text += &trace.to_string();
        }
        queue.push(text.into_bytes());
        queue.drain(PANIC_FLUSH_TIMEOUT);
    }));
    Ok(Arc::clone(queue))
}

/// The queue of the process's one log file.
pub(crate) fn file(file: impl Write + Send + 'static) -> io::Result<Arc<LogQueue>> {
    let started = LogQueue::start(file)?;
    Ok(Arc::clone(FILE.get_or_init(|| started)))
}

/// Prints a line on standard error, through its queue if there is one.
pub(crate) fn warn(line: &str) {
    match STDERR.get() {
        Some(queue) => queue.push(format!("{line}\n").into_bytes()),
        None => synod_command::output::warn(line),
    }
}

/// Gives the queued lines time to be written, before the process exits or replaces itself.
pub(crate) fn flush() {
    for queue in [&FILE, &STDERR].into_iter().filter_map(OnceLock::get) {
        queue.drain(FLUSH_TIMEOUT);
    }
}

/// Flushes when it is dropped, also by a panic.
pub(crate) struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_and_counts_its_oldest_lines() {
        let queue = LogQueue::default();
        for number in 0..10 {
            queue.push(vec![number; QUEUED_BYTES_MAX / 4]);
        }
        let (lines, dropped) = queue.take();
        let numbers = Vec::from_iter(lines.iter().map(|line| line[0]));
        assert_eq!((numbers, dropped), (vec![6, 7, 8, 9], 6));
        queue.push(vec![1; QUEUED_BYTES_MAX + 1]);
        let (lines, dropped) = queue.take();
        assert_eq!((lines.len(), dropped), (1, 0));
    }
}
