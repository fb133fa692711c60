//! Runs a call, and sends its result as one of the kernel's kinds of reply.

use super::queue::Call;
use super::state::{Handle, Outcome, State};
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, Generation, INodeNo, ReplyAttr, ReplyCreate, ReplyEmpty,
    ReplyEntry, ReplyXattr,
};
use std::time::Duration;
use synod_volume::Ino;
use synod_volume::files::New;

/// How long the kernel may cache names and attributes. Every change passes through it.
const TTL: Duration = Duration::from_secs(3_600);

/// A closure that sends a result.
macro_rules! answer {
    ($reply:ident, $value:pat => $send:expr) => {
        move |result| match result {
            Ok($value) => $send,
            Err(why) => $reply.error(why),
        }
    };
}
pub(super) use answer;

pub(super) trait Work<T>: FnMut(&mut State) -> Outcome<T> + Send + 'static {}
impl<T, F: FnMut(&mut State) -> Outcome<T> + Send + 'static> Work<T> for F {}

/// Adds to a result how long the kernel may cache it.
fn with_ttl<T>(mut work: impl Work<T>) -> impl Work<(T, Duration)> {
    move |it: &mut State| {
        let value = work(it)?;
        Ok((
            value,
            if it.may_cache_reply() {
                TTL
            } else {
                Duration::ZERO
            },
        ))
    }
}

impl Call<'_> {
    pub(super) fn make(
        &self,
        reply: ReplyEntry,
        parent: INodeNo,
        name: Bytes,
        new: New,
        target: Bytes,
    ) {
        self.entry(reply, move |it| it.make(Ino(parent.0), &name, new, &target));
    }

    pub(super) fn created(
        &self,
        reply: ReplyCreate,
        parent: INodeNo,
        name: Option<Bytes>,
        new: New,
        flags: i32,
    ) {
        self.run(
            with_ttl(move |it: &mut State| it.create(Ino(parent.0), name.as_ref(), new, flags)),
            answer!(reply, ((found, (Handle(handle), caching)), ttl) => {
                reply.created(&ttl, &found, Generation(0), FileHandle(handle), caching);
            }),
        );
    }

    pub(super) fn done(&self, reply: ReplyEmpty, work: impl Work<()>) {
        self.run(work, answer!(reply, () => reply.ok()));
    }

    pub(super) fn entry(&self, reply: ReplyEntry, work: impl Work<FileAttr>) {
        self.run(
            with_ttl(work),
            answer!(reply, (it, ttl) => reply.entry(&ttl, &it, Generation(0))),
        );
    }

    pub(super) fn attr(&self, reply: ReplyAttr, work: impl Work<FileAttr>) {
        self.run(
            with_ttl(work),
            answer!(reply, (it, ttl) => reply.attr(&ttl, &it)),
        );
    }

    /// A `room` of 0 asks for the size.
    pub(super) fn xattr(&self, reply: ReplyXattr, room: u32, work: impl Work<Bytes>) {
        let send = answer!(reply, value => match Bytes::len(&value) as u32 {
            len if room == 0 => reply.size(len),
            len if len > room => reply.error(Errno::ERANGE),
            _ => reply.data(&value),
        });
        self.run(work, send);
    }
}
