//! Copies the program's streams through the gate.

use super::barrier::Barrier;
use crate::relay::{self, Permit, PieceSize};
use rustix::net::sockopt::{set_tcp_keepidle, set_tcp_keepintvl};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, watch};

/// A stream moves at most this many pieces for each commit: 32 MiB in a download.
const WINDOW_MAX: usize = 512;
/// Its first window. It grows only as the peer reads, so that slow clients do not take all the shared memory.
const WINDOW_MIN: usize = 16;
/// Guard answers the program's own keepalive probes, so it must notice a dead peer itself.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

impl Barrier {
    /// Waits until every stream has ended, which happens soon after the program's end.
    pub(super) async fn drain(&self) {
        self.streams.closed().await;
    }

    /// Copies a stream of the program. Its end, or its error, is held like its bytes.
    ///
    /// It reads on while a piece waits for a commit. Otherwise the next piece would get a later mark, and wait for
    /// another commit. While it only waits for the peer, it takes nothing from the memory that all streams share.
    pub(super) async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (_open, own_piece) = (self.streams.subscribe(), Semaphore::new(1));
        let (is_held, mut held_changes) = watch::channel(false);
        let window = Semaphore::new(WINDOW_MIN);
        let (sender, mut pieces) = mpsc::channel(WINDOW_MAX);
        let read = async {
            let mut size = PieceSize::default();
            loop {
                let piece = size.read(&mut from).await;
                let (mark, len) = (self.mark(), piece.as_ref().map_or(0, Vec::len));
                let cost = piece.as_ref().map_or(0, Vec::capacity) as u32;
                let shared = async {
                    drop(held_changes.wait_for(|it| *it).await);
                    let slot = window.acquire().await;
                    (slot, Some(self.shared_bytes.acquire_many(cost).await))
                };
                let room = tokio::select! {
                    biased;
                    room = own_piece.acquire() => (room, None),
                    room = shared => room,
                };
                if sender.send((piece, mark, room)).await.is_err() || len == 0 {
                    return Ok(());
                }
            }
        };
        let write = async {
            let (mut size, mut sent) = (WINDOW_MIN, 0_usize);
            while let Some((piece, mark, _room)) = pieces.recv().await {
                let waits = !self.is_committed(mark);
                sent = sent.saturating_add(1);
                if waits && std::mem::take(&mut sent) >= size {
                    let more = (3 * size).min(WINDOW_MAX - size);
                    window.add_permits(more);
                    size += more;
                }
                is_held.send_if_modified(|it| std::mem::replace(it, waits) != waits);
                self.pass(mark).await?;
                is_held.send_if_modified(|it| std::mem::replace(it, false));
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
    use crate::gate::barrier::LEASE_POLL;
    use crate::relay::PIECE_BYTES_MAX;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use synod_mount::{GateRules, OutputGate};
    use synod_volume::Op;
    use tokio::io::{AsyncReadExt, DuplexStream, duplex};
    use tokio::time::timeout;

    struct Lab {
        barrier: Arc<Barrier>,
        has_lease: Arc<AtomicBool>,
    }

    impl Lab {
        fn new() -> Self {
            let has_lease = Arc::new(AtomicBool::new(true));
            let shared = Arc::clone(&has_lease);
            let barrier = Arc::new(Barrier::new(
                Box::new(move || shared.load(Ordering::SeqCst)),
                GateRules::default(),
            ));
            barrier.attach_nothing();
            Self { barrier, has_lease }
        }

        /// The program's end and the observer's.
        fn stream(&self) -> (DuplexStream, DuplexStream) {
            let ((program, from), (to, observer)) =
                (duplex(PIECE_BYTES_MAX), duplex(PIECE_BYTES_MAX));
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
    async fn a_client_that_keeps_up_gets_more_with_each_commit() {
        let (lab, mut counts) = (Lab::new(), Vec::new());
        let (mut program, mut observer) = lab.stream();
        lab.barrier.hold_until(Op(1));
        tokio::spawn(async move { program.write_all(&vec![0; 16 << 20]).await });
        for op in 1..=2 {
            tokio::time::sleep(LEASE_POLL).await;
            lab.barrier.hold_until(Op(op + 1));
            lab.barrier.release_up_to(Op(op));
            let mut bytes = Vec::new();
            drop(timeout(LEASE_POLL, observer.read_to_end(&mut bytes)).await);
            counts.push(bytes.len());
        }
        assert!(counts[0] > 0 && counts[1] > 3 * counts[0], "{counts:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn held_output_is_bounded_and_a_full_budget_blocks_no_other_stream() {
        let lab = Lab::new();
        let fits = async |pieces: usize| {
            let (mut program, _idle_observer) = lab.stream();
            let flood = vec![0; pieces * PIECE_BYTES_MAX];
            let sent = timeout(Duration::from_secs(1), program.write_all(&flood));
            sent.await.is_ok()
        };
        assert!(
            !fits(8).await,
            "only a wait for a commit takes shared memory"
        );
        lab.barrier.hold_until(Op(1));
        assert!(fits(WINDOW_MIN / 2).await);
        assert!(!fits(WINDOW_MIN + 8).await);
        lab.barrier.release_up_to(Op(1));
        tokio::time::sleep(LEASE_POLL).await;
        lab.barrier.shared_bytes.forget_permits(usize::MAX);
        let (mut program, mut observer) = lab.stream();
        for text in ["one", "two"] {
            lab.send_after(0, &mut program, text).await;
            assert_eq!(received(&mut observer).await.unwrap(), text);
        }
    }
}
