//! Serves reads. A read whose pack is unreadable waits, because a program may take an error for the end of its data:
//! PostgreSQL then cuts its log. It holds no thread between its attempts, so other reads go on.

use super::fetches::Wanted;
use super::queue::Served;
use super::read_ahead::ReadAhead;
use super::workers::Workers;
use fuser::{Errno, ReplyData};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use std::{io, thread};
use synod_volume::{Error, Read};

/// Attempts that run at once, each on its own thread. Repeated attempts get only half of them.
const ATTEMPTS_MAX: usize = 512;
const TICK: Duration = Duration::from_millis(200);
const UNREADABLE: &str = "unreadable";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Repeated,
}

pub(super) struct Reads {
    served: Arc<Served>,
    running: AtomicUsize,
    /// They read the cache, and verify and decrypt its chunks.
    workers: Workers,
    read_ahead: Mutex<ReadAhead>,
}

impl Reads {
    /// Starts the thread that repeats reads. It ends when the result is dropped.
    pub(super) fn start(served: Arc<Served>) -> io::Result<Arc<Self>> {
        let reads = Arc::new(Self {
            served,
            running: AtomicUsize::new(0),
            workers: Workers::start("read")?,
            read_ahead: Mutex::default(),
        });
        let weak = Arc::downgrade(&reads);
        thread::Builder::new().name("retry".into()).spawn(move || {
            while let Some(reads) = Weak::upgrade(&weak) {
                reads.tick();
                drop(reads);
                thread::sleep(TICK);
            }
        })?;
        Ok(reads)
    }

    pub(super) fn read(self: &Arc<Self>, wanted: Wanted, reply: ReplyData) {
        let send = move |result: Result<Vec<u8>, Errno>| match result {
            Ok(data) => reply.data(&data),
            Err(why) => reply.error(why),
        };
        self.plan(wanted, move |this, planned| {
            let read = match planned {
                Ok(read) => read,
                Err(why) => return send(Err(why)),
            };
            let (needs_packs, reads) = (read.needs_packs(), Arc::clone(this));
            let serve = move || {
                if let Some(data) = read.run_cached(&*reads.served.bucket) {
                    return send(Ok(data));
                }
                reads.served.begin_fetch(wanted, Box::new(send));
                reads.spawn(wanted, read, Attempt::First);
            };
            match needs_packs {
                true => this.workers.run(serve),
                false => serve(),
            }
        });
        self.read_ahead(wanted);
    }

    /// Starts to download what a sequential reader needs next. It follows the file, whose blocks can be in any packs.
    fn read_ahead(&self, wanted: Wanted) {
        let (bucket, Wanted { ino, offset, .. }) = (&self.served.bucket, wanted);
        let read = offset..offset.saturating_add(wanted.len.into());
        let streams = self.read_ahead.lock();
        let mut streams = streams.unwrap_or_else(PoisonError::into_inner);
        if let Some(range) = streams.record(ino, read, bucket.read_ahead_bytes()) {
            let len = range.end - range.start;
            let planned = self
                .served
                .state(|it| it.volume.read(ino, range.start, len));
            bucket.read_ahead(planned.extents());
        }
    }

    /// Releases killed callers, and repeats the reads that are due.
    ///
    /// A killed process cannot exit before its request is answered, and fuser does not pass interrupts on. The error
    /// reaches nobody else: a process that waits for the same pages then sends its own request.
    fn tick(self: &Arc<Self>) {
        for (caller, requests) in self.served.fetches(|it| it.by_caller()) {
            if caller.is_killed_or_gone() {
                for request in requests {
                    self.served.end_fetch(request, Err(Errno::EINTR));
                }
            }
        }
        let free = (ATTEMPTS_MAX / 2).saturating_sub(self.running.load(Ordering::Relaxed));
        for wanted in self.served.fetches(|it| it.take_due(free)) {
            self.repeat(wanted);
        }
    }

    fn plan(
        self: &Arc<Self>,
        wanted: Wanted,
        then: impl FnOnce(&Arc<Self>, Result<Read, Errno>) + Send + 'static,
    ) {
        let this = Arc::clone(self);
        self.served.call(wanted.caller).run(
            move |it| Ok(it.read(wanted.ino, wanted.offset, wanted.len, wanted.is_for_cache)),
            move |planned| then(&this, planned),
        );
    }

    /// Plans the read again, because a checkpoint may have moved its blocks, or a write replaced them.
    fn repeat(self: &Arc<Self>, wanted: Wanted) {
        self.plan(wanted, move |this, planned| match planned {
            Ok(read) => this.spawn(wanted, read, Attempt::Repeated),
            Err(why) => this.served.end_fetch(wanted.request, Err(why)),
        });
    }

    fn spawn(self: &Arc<Self>, wanted: Wanted, read: Read, attempt: Attempt) {
        let this = Arc::clone(self);
        let run = move || {
            if attempt == Attempt::First {
                this.served.bucket.load(&read.extents());
            }
            let result = read.run(&*this.served.bucket);
            this.running.fetch_sub(1, Ordering::Relaxed);
            match result {
                Ok(data) => this.served.end_fetch(wanted.request, Ok(data)),
                Err(_) if attempt == Attempt::First => this.repeat(wanted),
                Err(why) => this.wait_or_fail(wanted, why),
            }
        };
        let has_started = self.running.fetch_add(1, Ordering::Relaxed) < ATTEMPTS_MAX
            && thread::Builder::new()
                .name("fetch".into())
                .spawn(run)
                .is_ok();
        if !has_started {
            self.running.fetch_sub(1, Ordering::Relaxed);
            self.served.fetches(|it| it.postpone(wanted.request, None));
        }
    }

    fn wait_or_fail(&self, wanted: Wanted, why: Error) {
        let served = &self.served;
        let Error::Damaged(pack) = why else {
            return served.fetches(|it| it.postpone(wanted.request, None));
        };
        if !served.state(|it| it.volume.is_loss_accepted(pack)) {
            return served.fetches(|it| it.postpone(wanted.request, Some(pack)));
        }
        let message = format!("a read of inode {} fails with EIO: {why}", wanted.ino.0);
        served.state(|it| it.warn_once(UNREADABLE, &message));
        served.end_fetch(wanted.request, Err(Errno::EIO));
    }
}
