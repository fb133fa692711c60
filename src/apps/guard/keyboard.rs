//! Tells Ctrl-C and Ctrl-\ from the same signals sent with `kill`.
//!
//! A terminal signals its whole foreground process group. If guard forwarded that signal, the program would get it
//! twice, and many programs skip their cleanup on a second one. Only a signalfd shows the sender without `unsafe`.

use nix::sys::signal::{SIGINT, SIGQUIT, SigSet};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::Signal;
use std::io::{self, ErrorKind};
use tokio::io::{Interest, unix::AsyncFd};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Sender {
    Terminal,
    Other,
}

/// Receives the signals after [`block`]. In a thread that does not block them, they reach the ordinary handlers.
pub(crate) struct Keyboard(AsyncFd<SignalFd>);

impl Keyboard {
    #[allow(
        deprecated,
        reason = "`SignalFd` owns its descriptor, and the replacement is `unsafe`"
    )]
    pub(crate) fn listen() -> io::Result<Self> {
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        AsyncFd::new(SignalFd::with_flags(&signals(), flags)?).map(Self)
    }

    pub(crate) async fn next(&self) -> Option<(Signal, Sender)> {
        let read = |file: &SignalFd| {
            file.read_signal()?
                .ok_or_else(|| io::Error::from(ErrorKind::WouldBlock))
        };
        let info = self.0.async_io(Interest::READABLE, read).await.ok()?;
        let sender = match info.ssi_code {
            nix::libc::SI_KERNEL => Sender::Terminal,
            _ => Sender::Other,
        };
        Some((
            Signal::from_named_raw(info.ssi_signo.cast_signed())?,
            sender,
        ))
    }
}

/// Call it before the runtime starts, because threads inherit the mask.
pub(crate) fn block() {
    // Changing the mask fails only for invalid arguments.
    let _ = signals().thread_block();
}

/// A child inherits the mask too. A signal from before its start goes to the ordinary handler, and so is forwarded.
pub(crate) fn unblocked<T>(spawn: impl FnOnce() -> T) -> T {
    let _ = signals().thread_unblock();
    let child = spawn();
    block();
    child
}

fn signals() -> SigSet {
    SIGINT | SIGQUIT
}
