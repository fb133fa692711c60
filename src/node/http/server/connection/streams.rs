//! Runs all streams of one HTTP/2 connection in one task.
//!
//! With a task for each stream, Tokio runs the connection right after every response, which costs a system call each.
//! Here all responses that are ready are queued first, and the connection sends them together.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::rt::Executor;
use std::panic::AssertUnwindSafe;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

/// New streams that are taken from the queue at once.
const STARTED_MAX: usize = 256;

type Stream = BoxFuture<'static, ()>;

/// The queue holds only what the connection has accepted since the task last ran, as Tokio's own queue would.
#[derive(Clone)]
pub(super) struct Streams(UnboundedSender<Stream>);

impl Streams {
    /// The task ends after the connection and its last stream.
    pub(super) fn spawn() -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        tokio::spawn(run(queue));
        Self(sender)
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        // This fails only while the runtime shuts down.
        self.0.send(Box::pin(stream)).ok();
    }
}

async fn run(mut queue: UnboundedReceiver<Stream>) {
    let (mut running, mut started) = (FuturesUnordered::new(), Vec::new());
    loop {
        tokio::select! {
            biased;
            1.. = queue.recv_many(&mut started, STARTED_MAX) => {
                // A panic resets only its own stream.
                running.extend(started.drain(..).map(|stream| AssertUnwindSafe(stream).catch_unwind()));
            }
            Some(_) = running.next() => {}
            else => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn a_stream_outlives_the_panic_of_another_and_the_connection() {
        let (sender, queue) = mpsc::unbounded_channel();
        let (streams, task) = (Streams(sender), tokio::spawn(run(queue)));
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
    }
}
