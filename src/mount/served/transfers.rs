//! The steps of reads and writes that can block, and so run on threads of their own.

use super::queue::Served;
use super::state::Write;
use fuser::{Errno, INodeNo, ReplyData, ReplyWrite};
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use synod_volume::{Error, Ino, Read};

const FETCH_THREADS: usize = 16;
const UNREADABLE: &str = "unreadable";

type Task = Box<dyn FnOnce() + Send>;

/// Its threads end when the last clone is dropped.
#[derive(Clone)]
struct Pool(mpsc::Sender<Task>);

impl Pool {
    fn new(name: &str, threads: usize) -> io::Result<Self> {
        let (sender, receiver) = mpsc::channel::<Task>();
        let receiver = Arc::new(Mutex::new(receiver));
        for _ in 0..threads {
            let receiver = receiver.clone();
            let next = move || receiver.lock().ok()?.recv().ok();
            let work = move || std::iter::from_fn(next).for_each(|task| task());
            std::thread::Builder::new().name(name.into()).spawn(work)?;
        }
        Ok(Self(sender))
    }

    fn run(&self, task: impl FnOnce() + Send + 'static) {
        // A task that is dropped answers its request with `EIO`.
        let _ = self.0.send(Box::new(task));
    }
}

#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// The kernel's number for the request.
    pub request: u64,
    pub ino: Ino,
    pub offset: u64,
    pub len: u32,
    /// The bytes go into the page cache.
    pub is_for_cache: bool,
}

#[derive(Clone)]
pub(super) struct Transfers {
    served: Arc<Served>,
    fetches: Pool,
    invalidations: Pool,
}

impl Transfers {
    pub(super) fn new(served: Arc<Served>) -> io::Result<Self> {
        Ok(Self {
            served,
            fetches: Pool::new("fetch", FETCH_THREADS)?,
            invalidations: Pool::new("invalidate", 1)?,
        })
    }

    pub(super) fn read(&self, wanted: Wanted, reply: ReplyData) {
        let send = move |result: Result<Vec<u8>, Errno>| match result {
            Ok(data) => reply.data(&data),
            Err(why) => reply.error(why),
        };
        self.plan(wanted, move |this, planned| {
            let read = match planned {
                Ok(read) => read,
                Err(why) => return send(Err(why)),
            };
            if let Some(data) = read.run_cached(&*this.served.bucket) {
                return send(Ok(data));
            }
            this.served.begin_fetch(wanted.request, Box::new(send));
            // A checkpoint may have moved the block since the plan.
            this.fetch(wanted, read, move |this, _| {
                this.plan(wanted, move |this, planned| match planned {
                    Ok(read) => this.fetch(wanted, read, move |this, why| this.fail(wanted, why)),
                    Err(why) => this.served.end_fetch(wanted.request, Err(why)),
                });
            });
        });
    }

    fn plan(&self, wanted: Wanted, then: impl FnOnce(&Self, Result<Read, Errno>) + Send + 'static) {
        let this = self.clone();
        self.served.run(
            move |it| Ok(it.read(wanted.ino, wanted.offset, wanted.len, wanted.is_for_cache)),
            move |planned| then(&this, planned),
        );
    }

    fn fetch(
        &self,
        wanted: Wanted,
        read: Read,
        otherwise: impl FnOnce(&Self, Error) + Send + 'static,
    ) {
        let this = self.clone();
        self.fetches
            .run(move || match read.run(&*this.served.bucket) {
                Ok(data) => this.served.end_fetch(wanted.request, Ok(data)),
                Err(why) => otherwise(&this, why),
            });
    }

    fn fail(&self, wanted: Wanted, why: Error) {
        if why != Error::Stopped {
            let message = format!("a read of inode {} fails with EIO: {why}", wanted.ino.0);
            self.served.state(|it| it.warn_once(UNREADABLE, &message));
        }
        self.served.end_fetch(wanted.request, Err(Errno::EIO));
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
                Ok(Some(notifier)) => invalidations.run(move || {
                    match notifier.inval_inode(ino, offset.cast_signed(), len.into()) {
                        Ok(()) => reply.written(len),
                        Err(_) => reply.error(Errno::EIO),
                    }
                }),
                Err(why) => reply.error(why),
            },
        );
    }
}
