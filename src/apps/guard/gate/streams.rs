//! The descriptors that the program inherits. Its standard output and errors pass through the gate.

use super::barrier::Barrier;
use anyhow::{Result, bail, ensure};
use rustix::fs::{FileType, OFlags, fstat};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::task::{Context, Poll};
use synod_command::runtime::spawn;
use tokio::io::AsyncWrite;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::watch;

/// Fails if the program would inherit a way out, such as the socket of a service manager.
pub(super) fn refuse_inherited() -> Result<()> {
    ensure!(
        FileType::from_raw_mode(fstat(io::stdin())?.st_mode) != FileType::Socket,
        "standard input is a socket. Redirect it from /dev/null"
    );
    for entry in fs::read_dir("/proc/self/fdinfo")? {
        let entry = entry?;
        let info = fs::read_to_string(entry.path()).unwrap_or_default();
        let flags = info.lines().find_map(|it| it.strip_prefix("flags:"));
        let flags = flags.and_then(|it| u32::from_str_radix(it.trim(), 8).ok());
        let is_way_out = |it: OFlags| {
            !it.contains(OFlags::CLOEXEC) && it.intersects(OFlags::WRONLY | OFlags::RDWR)
        };
        let number = entry.file_name().to_string_lossy().parse::<u32>()?;
        if number > 2 && flags.map(OFlags::from_bits_retain).is_some_and(is_way_out) {
            let target = fs::read_link(format!("/proc/self/fd/{number}"))?;
            bail!(
                "the program would inherit the writable descriptor {number}, which is {target:?}. Close it for guard, \
                 as with {number}>&- in bash"
            );
        }
    }
    Ok(())
}

/// Gives the command pipes for its standard output and errors. If both go to one place, one pipe keeps their order.
/// Each has a receiver of `open` until it has ended.
pub(super) fn hold(
    command: &mut Command,
    barrier: &Arc<Barrier>,
    open: &watch::Sender<()>,
) -> io::Result<()> {
    let (output, errors) = (fstat(io::stdout())?, fstat(io::stderr())?);
    let pipe = held_pipe(io::stdout().as_fd(), barrier, open.subscribe())?;
    match (output.st_dev, output.st_ino) == (errors.st_dev, errors.st_ino) {
        true => command.stderr(pipe.try_clone()?),
        false => command.stderr(held_pipe(io::stderr().as_fd(), barrier, open.subscribe())?),
    };
    command.stdout(pipe);
    Ok(())
}

fn held_pipe(
    to: BorrowedFd<'_>,
    barrier: &Arc<Barrier>,
    open: watch::Receiver<()>,
) -> io::Result<io::PipeWriter> {
    let ((reader, writer), barrier) = (io::pipe()?, Arc::clone(barrier));
    let from = Receiver::from_owned_fd(reader.into())?;
    let to = tokio::fs::File::from_std(File::from(to.try_clone_to_owned()?));
    spawn(async move {
        drop(barrier.copy(from, Log(to)).await);
        drop(open);
    });
    Ok(writer)
}

/// Guard's own standard output or errors. A full disk costs some lines, but must not end the program with SIGPIPE.
struct Log(tokio::fs::File);

fn unless_closed<T>(result: io::Result<T>, otherwise: T) -> io::Result<T> {
    match result {
        Err(why) if why.kind() != ErrorKind::BrokenPipe => Ok(otherwise),
        result => result,
    }
}

impl AsyncWrite for Log {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0)
            .poll_write(cx, bytes)
            .map(|it| unless_closed(it, bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0)
            .poll_flush(cx)
            .map(|it| unless_closed(it, ()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
