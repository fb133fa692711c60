//! Serves writes. Dropping their cached pages can block, and so runs on other threads.

use super::caller::Process;
use super::queue::Served;
use super::state::Write;
use fuser::{Errno, INodeNo, ReplyWrite};
use std::sync::{Arc, mpsc};
use std::{io, thread};

type Task = Box<dyn FnOnce() + Send>;

pub(super) struct Writes {
    served: Arc<Served>,
    /// Takes the invalidations for which no thread can be started.
    fallback: mpsc::Sender<Task>,
}

/// Starts a thread that runs tasks until the sender is dropped.
fn start_worker() -> io::Result<mpsc::Sender<Task>> {
    let (sender, tasks) = mpsc::channel::<Task>();
    let work = move || tasks.into_iter().for_each(|task| task());
    thread::Builder::new()
        .name("invalidate".into())
        .spawn(work)?;
    Ok(sender)
}

impl Writes {
    pub(super) fn start(served: Arc<Served>) -> io::Result<Self> {
        Ok(Self {
            served,
            fallback: start_worker()?,
        })
    }

    /// Older kernels drop the cached pages only before a direct write. A mapping can read the old bytes back in before the
    /// write arrives here, and would keep them for ever. So the pages are dropped again before the write returns.
    pub(super) fn write(&self, caller: Process, write: Write, reply: ReplyWrite) {
        let (ino, offset, len) = (INodeNo(write.ino.0), write.offset, write.data.len() as u32);
        let fallback = self.fallback.clone();
        self.served.call(caller).run(
            move |it| it.write(&write),
            move |result| match result {
                Ok(None) => reply.written(len),
                // Each gets its own thread, because a read that waits for a pack keeps its pages locked.
                // A task that is dropped answers its request with `EIO`.
                Ok(Some(notifier)) => {
                    drop(start_worker().unwrap_or(fallback).send(Box::new(move || {
                        match notifier.inval_inode(ino, offset.cast_signed(), len.into()) {
                            Ok(()) => reply.written(len),
                            Err(_) => reply.error(Errno::EIO),
                        }
                    })))
                }
                Err(why) => reply.error(why),
            },
        );
    }
}
