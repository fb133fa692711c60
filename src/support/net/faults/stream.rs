//! Loss, delay and partitions for what one TCP connection receives.
//!
//! TCP loses nothing, so loss appears as retransmission delay, which also holds up later data. A partition delivers
//! nothing, not even the end of the stream, until it heals or the connection times out.

use super::Faults;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use synod_wire::Token;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Bytes that are read at once, and are lost together.
pub(super) const SEGMENT_LEN_MAX: usize = 16 << 10;
/// Queued segments. At this limit the socket is not read, so TCP's flow control slows the sender.
pub(super) const SEGMENTS_MAX: usize = 1_024;
/// A partition ends a connection whose data has waited this long, as the links' `TCP_USER_TIMEOUT` would.
pub(super) const CUT_MAX: Duration = Duration::from_secs(10);

/// Writes pass unchanged, because the receiving node impairs them.
pub(crate) struct FaultyStream<S> {
    inner: S,
    faults: &'static Faults,
    /// No faults apply to an accepted connection until its hello names the peer.
    pub peer: Option<Token>,
    /// Each segment with the time of its last transmission. An empty one is the end of the stream.
    queue: VecDeque<(Instant, io::Result<Vec<u8>>)>,
    recheck: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> FaultyStream<S> {
    pub(crate) fn new(inner: S, faults: &'static Faults, peer: Option<Token>) -> Self {
        Self {
            inner,
            faults,
            peer,
            queue: VecDeque::new(),
            recheck: None,
        }
    }

    /// Moves what the socket has received into the queue.
    fn fill(&mut self, cx: &mut Context<'_>, peer: Token) {
        let mut bytes = [0; SEGMENT_LEN_MAX];
        while self.queue.len() < SEGMENTS_MAX && !self.has_ended() {
            let mut read = ReadBuf::new(&mut bytes);
            let Poll::Ready(outcome) = Pin::new(&mut self.inner).poll_read(cx, &mut read) else {
                return;
            };
            let sent = Instant::now() + self.faults.of_peer(peer).retransmission_delay();
            self.queue
                .push_back((sent, outcome.map(|()| read.filled().to_vec())));
        }
    }

    fn has_ended(&self) -> bool {
        let last = self.queue.back();
        last.is_some_and(|(_, segment)| segment.as_ref().map_or(true, Vec::is_empty))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FaultyStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let impaired = !this.queue.is_empty() || this.faults.is_active();
        let Some(peer) = this.peer.filter(|_| impaired) else {
            return Pin::new(&mut this.inner).poll_read(cx, out);
        };
        // Once the faults are gone, the queue drains and reads bypass it again.
        if this.queue.is_empty() || this.faults.is_active() {
            this.fill(cx, peer);
        }
        while let Some(&(sent, _)) = this.queue.front() {
            let impairment = this.faults.of_peer(peer);
            if let Some((_, segment)) = this.queue.pop_front_if(|_| impairment.delivers(sent)) {
                let mut segment = segment?;
                let rest = segment.split_off(segment.len().min(out.remaining()));
                out.put_slice(&segment);
                if !rest.is_empty() {
                    this.queue.push_front((sent, Ok(rest)));
                }
                return Poll::Ready(Ok(()));
            }
            if impairment.is_cut() && sent.elapsed() >= CUT_MAX {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            let recheck = Box::pin(tokio::time::sleep_until(impairment.recheck_at(sent)));
            ready!(this.recheck.insert(recheck).as_mut().poll(cx));
        }
        // `fill` has registered the waker with the socket.
        Poll::Pending
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FaultyStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
