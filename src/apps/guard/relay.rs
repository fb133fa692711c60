//! Passes bytes between two connections. Any end but an orderly one resets both, so that neither side takes a part of a
//! message for the whole.

use rustix::net::sockopt::{set_socket_keepalive, set_socket_linger};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::TcpStream;

/// For all ports together. Further clients wait in the kernel's queue.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const BUFFER_BYTES: usize = 16 << 10;

/// Whether bytes may pass now. It is asked again for each piece, because the machine may have been suspended.
pub(crate) type Permit = dyn Fn() -> bool + Send + Sync;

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
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let len = from.read(&mut buffer).await?;
        if !permit() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if len == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..len]).await?;
        to.flush().await?;
    }
}
