//! Passes bytes between two connections. Any end but an orderly one resets both, so that neither side takes a part of a
//! message for the whole.

use rustix::net::sockopt::{set_socket_keepalive, set_socket_linger};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use synod_command::runtime::spawn;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, SemaphorePermit};

/// For all ports together. Further clients wait in the kernel's queue.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const PIECE_BYTES_MIN: usize = 8 << 10;
pub(crate) const PIECE_BYTES_MAX: usize = 64 << 10;
/// How many streams may have large pieces at once.
static LARGE_STREAMS: Semaphore = Semaphore::const_new(256);

/// Whether bytes may pass now. It is asked again for each piece, because the machine may have been suspended.
pub(crate) type Permit = dyn Fn() -> bool + Send + Sync;

/// How much to read next. It follows the last piece, so that only a busy stream has a large buffer.
#[derive(Default)]
pub(crate) struct PieceSize {
    last_bytes: usize,
    large: Option<SemaphorePermit<'static>>,
}

impl PieceSize {
    /// An empty piece is the end of the stream.
    pub(crate) async fn read(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Vec<u8>> {
        let is_busy = self.last_bytes >= PIECE_BYTES_MIN;
        let large = self.large.take().filter(|_| is_busy);
        self.large = large.or_else(|| is_busy.then(|| LARGE_STREAMS.try_acquire().ok())?);
        let mut piece = Vec::with_capacity(match self.large {
            Some(_) => PIECE_BYTES_MAX,
            None => PIECE_BYTES_MIN,
        });
        self.last_bytes = from.read_buf(&mut piece).await?;
        Ok(piece)
    }
}

/// Each connection takes two descriptors, an output gate has as many again, and the process's own work must get some.
pub(crate) fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let (mut limit, wanted) = (getrlimit(Resource::Nofile), 8 * CONNECTIONS_MAX as u64);
    if limit.current.is_some_and(|it| it < wanted) {
        limit.current = Some(limit.maximum.map_or(wanted, |it| it.min(wanted)));
        // A value within the hard limit is always accepted.
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// From now on, dropping the socket resets its connection.
pub(crate) fn begin(socket: &TcpStream) -> io::Result<()> {
    set_socket_linger(socket, Some(Duration::ZERO))?;
    // A peer that has vanished must not keep its slot for ever.
    set_socket_keepalive(socket, true)?;
    socket.set_nodelay(true)
}

/// From now on, dropping the socket still delivers what has been written.
pub(crate) fn finish(socket: &TcpStream) -> io::Result<()> {
    Ok(set_socket_linger(socket, None)?)
}

/// Serves each client of a Unix socket in a task of its own.
pub(crate) async fn accept_all<F>(listener: UnixListener, serve: impl Fn(UnixStream) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let work = serve(client);
        spawn(async move { drop((work.await, slot)) });
    }
}

/// Returns once both sides have closed their halves.
pub(crate) async fn both_ways(
    one: impl AsyncRead + AsyncWrite,
    other: impl AsyncRead + AsyncWrite,
    permit: &Permit,
) -> io::Result<()> {
    let ((from_one, to_one), (from_other, to_other)) = (split(one), split(other));
    tokio::try_join!(
        copy(from_one, to_other, permit),
        copy(from_other, to_one, permit)
    )
    .map(drop)
}

/// Copies one direction, and passes its end on.
pub(crate) async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    permit: &Permit,
) -> io::Result<()> {
    let mut size = PieceSize::default();
    loop {
        let piece = size.read(&mut from).await?;
        if !permit() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if piece.is_empty() {
            return to.shutdown().await;
        }
        to.write_all(&piece).await?;
        to.flush().await?;
    }
}
