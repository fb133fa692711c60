//! A fixed number of threads for work that would keep the FUSE thread from other requests.

use std::sync::{Arc, Mutex, mpsc};
use std::{io, thread};

const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;

type Task = Box<dyn FnOnce() + Send>;

/// The threads end when it is dropped. The kernel bounds the queue, because each task is one of its requests.
pub(super) struct Workers(mpsc::Sender<Task>);

impl Workers {
    pub(super) fn start(name: &str) -> io::Result<Self> {
        let (sender, tasks) = mpsc::channel::<Task>();
        let tasks = Arc::new(Mutex::new(tasks));
        let cores = thread::available_parallelism().map_or(0, usize::from);
        for _ in 0..cores.clamp(THREADS_MIN, THREADS_MAX) {
            let tasks = Arc::clone(&tasks);
            let next = move || tasks.lock().ok()?.recv().ok();
            let work = move || std::iter::from_fn(next).for_each(|task| task());
            thread::Builder::new().name(name.into()).spawn(work)?;
        }
        Ok(Self(sender))
    }

    pub(super) fn run(&self, task: impl FnOnce() + Send + 'static) {
        // This fails only if every thread has panicked. A task that is dropped answers its request with `EIO`.
        let _ = self.0.send(Box::new(task));
    }
}
