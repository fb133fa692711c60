//! Runs all streams of one HTTP/2 connection in one task.
//!
//! With a task for each stream, Tokio runs the connection right after every response, which costs a system call each.
//! Here all responses that are ready are queued first, and the connection sends them together.

use super::socket::Writes;
use futures_util::future::{BoxFuture, CatchUnwind};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::rt::Executor;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

/// New streams that are taken from the queue at once.
const STARTED_MAX: usize = 256;

type Stream = BoxFuture<'static, ()>;

/// The queue holds only what the connection has accepted since the task last ran, as Tokio's own queue would.
#[derive(Clone)]
pub(super) struct Streams(UnboundedSender<Stream>);

impl Streams {
    /// The task ends after the connection and its last stream.
    pub(super) fn spawn(writes: Arc<Writes>) -> Self {
        let (streams, task) = Self::new(writes);
        tokio::spawn(task.run());
        streams
    }

    fn new(writes: Arc<Writes>) -> (Self, Task) {
        let (sender, queue) = mpsc::unbounded_channel();
        let task = Task {
            queue,
            running: FuturesUnordered::new(),
            writes: Some(writes),
        };
        (Self(sender), task)
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        // This fails only while the runtime shuts down.
        self.0.send(Box::pin(stream)).ok();
    }
}

struct Task {
    queue: UnboundedReceiver<Stream>,
    running: FuturesUnordered<CatchUnwind<AssertUnwindSafe<Stream>>>,
    /// `None` once the task has finished.
    writes: Option<Arc<Writes>>,
}

impl Task {
    async fn run(mut self) {
        let mut started = Vec::new();
        loop {
            tokio::select! {
                biased;
                1.. = self.queue.recv_many(&mut started, STARTED_MAX) => {
                    // A panic resets only its own stream.
                    self.running.extend(started.drain(..).map(|stream| AssertUnwindSafe(stream).catch_unwind()));
                }
                Some(_) = self.running.next() => {}
                else => break,
            }
        }
        self.writes.take();
    }
}

/// A runtime that shuts down can drop this task while another thread still runs the connection. h2 would then reset
/// each dropped stream with CANCEL. etcd's Go client ends a watch on that error, but not on a lost connection.
impl Drop for Task {
    fn drop(&mut self) {
        if let Some(writes) = &self.writes {
            writes.is_aborted.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::server::connection::socket::Socket;
    use hyper::server::conn::http2;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn a_stream_outlives_the_panic_of_another_and_the_connection() {
        let writes = Arc::<Writes>::default();
        let (streams, task) = Streams::new(Arc::clone(&writes));
        let task = tokio::spawn(task.run());
        let ((ask, asked), (answer, answered)) = (oneshot::channel(), oneshot::channel());
        let (alive, panicked) = oneshot::channel::<()>();
        streams.execute(async move { answer.send(asked.await).unwrap() });
        streams.execute(async move {
            let _alive = alive;
            panic!("a handler has a bug");
        });
        drop(streams);
        assert!(panicked.await.is_err());
        ask.send(7).unwrap();
        assert_eq!(answered.await, Ok(Ok(7)));
        task.await.unwrap();
        assert!(!writes.is_aborted.load(Ordering::Acquire));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_task_closes_the_connection_without_resetting_its_streams() {
        // The preface, empty settings, and a GET on stream 1.
        const REQUEST: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\
                                 \0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a";
        let (server, mut client) = tokio::io::duplex(4096);
        let socket = Socket::new(server);
        let (streams, task) = Streams::new(Arc::clone(&socket.writes));
        let task = tokio::spawn(task.run());
        let service = hyper::service::service_fn(|_| {
            std::future::pending::<std::io::Result<hyper::Response<String>>>()
        });
        tokio::spawn(http2::Builder::new(streams).serve_connection(TokioIo::new(socket), service));
        client.write_all(REQUEST).await.unwrap();
        // Paused time advances only when the server is idle.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let mut bytes = [0; 4096];
        assert!(client.read(&mut bytes).await.unwrap() > 0);

        task.abort();
        let len = client.read(&mut bytes).await.unwrap();
        assert_eq!(&bytes[..len], b"");
    }
}
