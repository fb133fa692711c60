//! The program's network namespace. A socket or a child stays in the namespace in which it was created, so guard enters
//! only for that moment.

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

const CURRENT: &str = "/proc/thread-self/ns/net";

pub(super) struct Namespace {
    inside: File,
    outside: File,
}

impl Namespace {
    pub(super) fn create() -> io::Result<Self> {
        // If the way back is refused, only this thread is lost.
        let create = || {
            let outside = File::open(CURRENT)?;
            unshare(UnshareFlags::NEWNET)?;
            let inside = File::open(CURRENT)?;
            enter(&outside).map(|()| Self { inside, outside })
        };
        let thread = std::thread::Builder::new().spawn(create)?;
        thread.join().expect("creating a namespace does not panic")
    }

    /// Runs `work` on this thread, inside the namespace. It must not start a thread.
    pub(super) fn within<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        enter(&self.inside)?;
        let result = work();
        enter(&self.outside).expect("a thread has returned to this namespace before");
        result
    }
}

fn enter(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}

#[expect(deprecated, reason = "it is unsound only for the table of descriptors")]
pub(super) fn unshare(namespace: UnshareFlags) -> io::Result<()> {
    assert!(!namespace.contains(UnshareFlags::FILES));
    Ok(rustix::thread::unshare(namespace)?)
}
