//! Decides when a piece of output may leave, and holds streams until then.

use crate::processes;
use crate::relay::{self, Permit};
use rustix::net::sockopt::{set_tcp_keepidle, set_tcp_keepintvl};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use synod_mount::OutputGate;
use synod_volume::Op;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, watch};

const PIECE_BYTES: usize = 16 << 10;
const PIECES_PER_STREAM_MAX: usize = 64;
/// For all streams together. Each may also hold one piece of its own, so clients that do not read block no others.
const SHARED_PIECES_MAX: usize = 4096;
const LEASE_POLL: Duration = Duration::from_millis(20);
/// How long a thread's place is remembered. The kernel takes far longer to use an id again.
const CALLERS_LIFETIME: Duration = Duration::from_secs(1);
/// Guard answers the program's own keepalive probes, so it must notice a dead peer itself.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The last operation on which a piece of output may depend.
#[derive(Clone, Copy)]
pub(crate) struct Mark(Op);

pub(crate) struct Barrier {
    /// The last operation for which a call of the program would have waited.
    awaited: AtomicU64,
    /// `None` once the volume has stopped.
    committed: watch::Sender<Option<Op>>,
    has_lease: Box<Permit>,
    shared_pieces: Semaphore,
    /// Each open stream has a receiver.
    streams: watch::Sender<()>,
    /// Whether each recent caller of the mount is behind the gate, and when that list was begun.
    callers: Mutex<(BTreeMap<u32, bool>, Instant)>,
}

impl OutputGate for Barrier {
    fn holds_output_of(&self, thread: u32) -> bool {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        if callers.1.elapsed() > CALLERS_LIFETIME {
            *callers = (BTreeMap::new(), Instant::now());
        }
        *callers
            .0
            .entry(thread)
            .or_insert_with(|| processes::is_descendant(thread))
    }

    fn hold_until(&self, op: Op) {
        self.awaited.fetch_max(op.0, Ordering::SeqCst);
    }

    fn release_up_to(&self, op: Op) {
        self.committed.send_modify(|it| *it = it.and(Some(op)));
    }

    fn close(&self) {
        self.committed.send_replace(None);
    }
}

impl Barrier {
    pub(super) fn new(has_lease: Box<Permit>) -> Self {
        Self {
            awaited: AtomicU64::new(0),
            committed: watch::Sender::new(Some(Op::default())),
            has_lease,
            shared_pieces: Semaphore::new(SHARED_PIECES_MAX),
            streams: watch::Sender::new(()),
            callers: Mutex::new((BTreeMap::new(), Instant::now())),
        }
    }

    /// Marks output. Call it *after* the output has been taken from the program.
    pub(crate) fn mark(&self) -> Mark {
        Mark(Op(self.awaited.load(Ordering::SeqCst)))
    }

    pub(crate) fn is_committed(&self, Mark(op): Mark) -> bool {
        self.committed.borrow().is_some_and(|it| it >= op)
    }

    /// Waits until output with this mark may leave. It fails if the volume stops first.
    pub(super) async fn pass(&self, mark: Mark) -> io::Result<()> {
        let mut changes = self.committed.subscribe();
        while changes.borrow_and_update().is_some() {
            match self.is_committed(mark) {
                true if (self.has_lease)() => return Ok(()),
                true => tokio::time::sleep(LEASE_POLL).await,
                false => changes.changed().await.map_err(io::Error::other)?,
            }
        }
        Err(ErrorKind::ConnectionAborted.into())
    }

    /// Waits until whatever the program has done so far may become visible.
    pub(crate) async fn settle(&self) -> io::Result<()> {
        self.pass(self.mark()).await
    }

    /// Waits until every stream has ended, which happens soon after the program's end.
    pub(super) async fn drain(&self) {
        self.streams.closed().await;
    }

    /// Copies a stream of the program. Its end, or its error, is held like its bytes.
    ///
    /// It reads on while it holds a piece. Otherwise the next piece would get a later mark, and wait for another commit.
    pub(super) async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (_open, own_piece) = (self.streams.subscribe(), Semaphore::new(1));
        let (sender, mut held) = mpsc::channel(PIECES_PER_STREAM_MAX);
        let read = async {
            let mut buffer = vec![0; PIECE_BYTES];
            loop {
                let piece = from
                    .read(&mut buffer)
                    .await
                    .map(|len| buffer[..len].to_vec());
                let (mark, has_more) = (self.mark(), piece.as_ref().is_ok_and(|it| !it.is_empty()));
                let room = tokio::select! {
                    biased;
                    room = own_piece.acquire() => room,
                    room = self.shared_pieces.acquire() => room,
                };
                if sender.send((piece, mark, room)).await.is_err() || !has_more {
                    return Ok(());
                }
            }
        };
        let write = async {
            while let Some((piece, mark, _room)) = held.recv().await {
                self.pass(mark).await?;
                match piece?.as_slice() {
                    [] => break,
                    bytes => to.write_all(bytes).await?,
                }
                to.flush().await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(read, write).map(drop)
    }

    /// [`relay::both_ways`], but what the program sends is held. `permit` applies to what it receives.
    pub(crate) async fn both_ways(
        &self,
        peer: impl AsyncRead + AsyncWrite,
        program: impl AsyncRead + AsyncWrite,
        permit: &Permit,
    ) -> io::Result<()> {
        let ((from_peer, to_peer), (from_program, to_program)) = (split(peer), split(program));
        tokio::try_join!(
            self.copy(from_program, to_peer),
            self.receive(from_peer, to_program, permit)
        )
        .map(drop)
    }

    /// Joins two TCP connections. The peer gets a reset, unless all of the program's output has been sent.
    pub(super) async fn join(&self, mut peer: TcpStream, mut program: TcpStream) -> io::Result<()> {
        relay::begin(&peer)?;
        relay::begin(&program)?;
        set_tcp_keepidle(&peer, KEEPALIVE_IDLE)?;
        set_tcp_keepintvl(&peer, KEEPALIVE_INTERVAL)?;
        let ((from_peer, mut to_peer), (from_program, to_program)) =
            (peer.split(), program.split());
        let send = async {
            self.copy(from_program, &mut to_peer).await?;
            relay::finish(to_peer.as_ref())
        };
        tokio::try_join!(send, self.receive(from_peer, to_program, &|| true))?;
        relay::finish(&program)
    }

    async fn receive(
        &self,
        from_peer: impl AsyncRead + Unpin,
        to_program: impl AsyncWrite + Unpin,
        permit: &Permit,
    ) -> io::Result<()> {
        let result = relay::copy(from_peer, to_program, permit).await;
        if result.is_err() {
            // The program may have reset the connection. What it had sent before goes first.
            self.settle().await?;
            tokio::task::yield_now().await;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;
    use tokio::io::{DuplexStream, duplex};
    use tokio::time::timeout;

    struct Lab {
        barrier: Arc<Barrier>,
        has_lease: Arc<AtomicBool>,
    }

    impl Lab {
        fn new() -> Self {
            let has_lease = Arc::new(AtomicBool::new(true));
            let shared = Arc::clone(&has_lease);
            let barrier = Arc::new(Barrier::new(Box::new(move || {
                shared.load(Ordering::SeqCst)
            })));
            Self { barrier, has_lease }
        }

        /// The program's end and the observer's.
        fn stream(&self) -> (DuplexStream, DuplexStream) {
            let ((program, from), (to, observer)) = (duplex(PIECE_BYTES), duplex(PIECE_BYTES));
            let barrier = Arc::clone(&self.barrier);
            tokio::spawn(async move { barrier.copy(from, to).await });
            (program, observer)
        }

        async fn send_after(&self, op: u64, program: &mut DuplexStream, text: &str) {
            self.barrier.hold_until(Op(op));
            program.write_all(text.as_bytes()).await.unwrap();
            tokio::time::sleep(LEASE_POLL).await;
        }
    }

    /// `None` if nothing arrives, and an empty text at the end of the stream.
    async fn received(observer: &mut DuplexStream) -> Option<String> {
        let mut buffer = [0; 64];
        let len = timeout(Duration::from_secs(1), observer.read(&mut buffer))
            .await
            .ok()?;
        Some(String::from_utf8_lossy(&buffer[..len.unwrap()]).into_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn each_piece_waits_only_for_the_operations_before_it() {
        let lab = Lab::new();
        let (mut program, mut observer) = lab.stream();
        lab.send_after(0, &mut program, "at once").await;
        assert_eq!(received(&mut observer).await.unwrap(), "at once");
        lab.send_after(1, &mut program, "head").await;
        lab.send_after(1, &mut program, "body").await;
        lab.send_after(2, &mut program, "next").await;
        lab.barrier.hold_until(Op(3));
        drop(program);
        assert_eq!(received(&mut observer).await, None);
        for (op, expected) in [(1, "headbody"), (2, "next")] {
            lab.barrier.release_up_to(Op(op));
            assert_eq!(received(&mut observer).await.unwrap(), expected);
            assert_eq!(received(&mut observer).await, None);
        }
        lab.barrier.release_up_to(Op(3));
        lab.barrier.drain().await;
        assert_eq!(received(&mut observer).await.unwrap(), "");
    }

    #[tokio::test(start_paused = true)]
    async fn committed_output_waits_for_the_lease_and_a_stop_drops_it() {
        let lab = Lab::new();
        let (mut program, mut observer) = lab.stream();
        lab.has_lease.store(false, Ordering::SeqCst);
        lab.send_after(0, &mut program, "late").await;
        assert_eq!(received(&mut observer).await, None);
        lab.has_lease.store(true, Ordering::SeqCst);
        assert_eq!(received(&mut observer).await.unwrap(), "late");
        lab.send_after(1, &mut program, "lost").await;
        lab.barrier.close();
        lab.barrier.release_up_to(Op(1));
        assert_eq!(received(&mut observer).await.unwrap(), "");
    }

    #[tokio::test(start_paused = true)]
    async fn held_output_is_bounded_and_a_full_budget_blocks_no_other_stream() {
        let lab = Lab::new();
        let (mut program, _idle_observer) = lab.stream();
        let flood = vec![0; (PIECES_PER_STREAM_MAX + 8) * PIECE_BYTES];
        assert!(
            timeout(Duration::from_secs(1), program.write_all(&flood))
                .await
                .is_err()
        );
        lab.barrier.shared_pieces.forget_permits(SHARED_PIECES_MAX);
        let (mut program, mut observer) = lab.stream();
        for text in ["one", "two"] {
            lab.send_after(0, &mut program, text).await;
            assert_eq!(received(&mut observer).await.unwrap(), text);
        }
    }
}
