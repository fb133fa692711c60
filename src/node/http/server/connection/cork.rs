//! Gathers what an HTTP/2 connection writes in one poll. h2 flushes after every DATA frame of 256 bytes or more, which
//! would cost a system call and a TLS record for each response.

use crate::lock;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Further writes wait until these bytes are sent.
const BUFFER_BYTES_MAX: usize = 32 << 10;

/// A stream that ignores flushes.
pub(super) struct Corked<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    /// An idle connection holds no allocation.
    buffer: Vec<u8>,
}

/// Runs `serve` on the stream, and flushes whenever it waits. It has to shut the stream down before it ends.
pub(super) async fn corked<S: AsyncWrite + Unpin, F: Future>(
    stream: S,
    serve: impl FnOnce(Corked<S>) -> F,
) -> io::Result<F::Output> {
    let buffer = Vec::new();
    let shared = Arc::new(Mutex::new(Buffered { stream, buffer }));
    let mut serving = pin!(serve(Corked(Arc::clone(&shared))));
    poll_fn(|cx| {
        let served = serving.as_mut().poll(cx);
        let mut shared = lock(&shared);
        if shared.poll_send(cx)?.is_ready() && served.is_pending() {
            shared.buffer = Vec::new();
            ready!(Pin::new(&mut shared.stream).poll_flush(cx))?;
        }
        served.map(Ok)
    })
    .await
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => drop(self.buffer.drain(..len)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = lock(&self.0);
        if shared.buffer.len() == BUFFER_BYTES_MAX {
            ready!(shared.poll_send(cx))?;
        }
        let len = bytes.len().min(BUFFER_BYTES_MAX - shared.buffer.len());
        shared.buffer.extend_from_slice(&bytes[..len]);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = lock(&self.0);
        ready!(shared.poll_send(cx))?;
        Pin::new(&mut shared.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_while_the_server_waits_and_when_it_ends() {
        let (stream, mut client) = tokio::io::duplex(1_000);
        let sent = &Vec::from_iter((0..=250).cycle().take(3 * BUFFER_BYTES_MAX + 7));
        let server = corked(stream, |mut stream| async move {
            stream.write_all(sent).await?;
            stream.read_u8().await?;
            stream.write_all(sent).await?;
            stream.shutdown().await
        });
        let mut received = vec![0; sent.len()];
        let reader = async {
            client.read_exact(&mut received).await?;
            client.write_u8(1).await?;
            client.read_to_end(&mut received).await
        };
        tokio::try_join!(server, reader).unwrap().0.unwrap();
        assert_eq!(received, sent.repeat(2));
    }
}
