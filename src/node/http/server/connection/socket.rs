//! Ends a connection whose client stops reading, unless something else accounts for its unread responses.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The client must accept a write within this time.
const WRITE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Writes {
    /// Turns the timeout off.
    pub may_stall: AtomicBool,
    /// Whether the last write had to wait.
    pub is_blocked: AtomicBool,
    /// Makes every further write fail.
    pub is_aborted: AtomicBool,
}

/// Says whether the connection may still send. It runs after a response has been produced, and before it is written.
pub(super) type WriteCheck = Box<dyn Fn() -> bool + Send>;

pub(super) struct Socket<S> {
    stream: S,
    pub writes: Arc<Writes>,
    pub check: Option<WriteCheck>,
    timeout: Option<Pin<Box<Sleep>>>,
}

impl<S: Unpin> Socket<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            writes: Arc::default(),
            check: None,
            timeout: None,
        }
    }

    fn timed<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let is_refused = self.check.as_ref().is_some_and(|passes| !passes());
        if is_refused || self.writes.is_aborted.load(Ordering::Acquire) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let result = write(Pin::new(&mut self.stream), context);
        self.writes
            .is_blocked
            .store(result.is_pending(), Ordering::Relaxed);
        if result.is_ready() || self.writes.may_stall.load(Ordering::Relaxed) {
            self.timeout = None;
            return result;
        }
        ready!(
            self.timeout
                .get_or_insert_with(|| Box::pin(sleep(WRITE_MAX)))
                .as_mut()
                .poll(context)
        );
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.timed(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.timed(context, |stream, context| {
            stream.poll_write_vectored(context, slices)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.timed(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.timed(context, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test(start_paused = true)]
    async fn a_write_times_out_unless_the_client_may_stall() {
        for may_stall in [false, true] {
            let (stream, _client) = tokio::io::duplex(1);
            let mut socket = Socket::new(stream);
            socket.writes.may_stall.store(may_stall, Ordering::Relaxed);
            let result = tokio::time::timeout(100 * WRITE_MAX, socket.write_all(b"ab")).await;
            assert_eq!(
                result.ok().map(|it| it.unwrap_err().kind()),
                (!may_stall).then_some(io::ErrorKind::TimedOut)
            );
        }
    }
}
