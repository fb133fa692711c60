//! Serves writes. Dropping their cached pages can block, and so runs on a thread of its own.

use super::queue::Served;
use super::state::Write;
use fuser::{Errno, INodeNo, ReplyWrite};
use std::sync::{Arc, mpsc};
use std::{io, thread};

type Task = Box<dyn FnOnce() + Send>;

pub(super) struct Writes {
    served: Arc<Served>,
    invalidations: mpsc::Sender<Task>,
}

impl Writes {
    /// Starts the thread. It ends when the result is dropped.
    pub(super) fn start(served: Arc<Served>) -> io::Result<Self> {
        let (invalidations, tasks) = mpsc::channel::<Task>();
        let work = move || tasks.into_iter().for_each(|task| task());
        thread::Builder::new()
            .name("invalidate".into())
            .spawn(work)?;
        Ok(Self {
            served,
            invalidations,
        })
    }

    /// Older kernels drop the cached pages only before a direct write. A mapping can read the old bytes back in before the
    /// write arrives here, and would keep them for ever. So the pages are dropped again before the write returns.
    pub(super) fn write(&self, write: Write, reply: ReplyWrite) {
        let (ino, offset, len) = (INodeNo(write.ino.0), write.offset, write.data.len() as u32);
        let invalidations = self.invalidations.clone();
        self.served.run(
            move |it| it.write(&write),
            move |result| match result {
                Ok(None) => reply.written(len),
                // A task that is dropped answers its request with `EIO`.
                Ok(Some(notifier)) => drop(invalidations.send(Box::new(move || {
                    match notifier.inval_inode(ino, offset.cast_signed(), len.into()) {
                        Ok(()) => reply.written(len),
                        Err(_) => reply.error(Errno::EIO),
                    }
                }))),
                Err(why) => reply.error(why),
            },
        );
    }
}
