//! A short queue of futures that run concurrently, and are polled and returned in order.
//!
//! `FuturesOrdered` promises no order of polling. It also wakes its own task whenever all of its futures are pending,
//! and tokio then wakes a second thread.

use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// Each future has a label, which can be read and changed while it runs.
pub(super) struct InOrder<'a, L, T>(VecDeque<(L, MaybeDone<BoxFuture<'a, T>>)>);

impl<'a, L, T> InOrder<'a, L, T> {
    pub(super) fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Oldest first.
    pub(super) fn labels(&self) -> impl Iterator<Item = &L> {
        self.0.iter().map(|(label, _)| label)
    }

    /// Oldest first.
    pub(super) fn labels_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut L> {
        self.0.iter_mut().map(|(label, _)| label)
    }

    /// The future starts in the next call of [`Self::next`].
    pub(super) fn push(&mut self, label: L, future: BoxFuture<'a, T>) {
        self.0.push_back((label, maybe_done(future)));
    }

    /// Runs all futures until the oldest has ended. It is cancel-safe, and stays pending while the queue is empty.
    pub(super) async fn next(&mut self) -> (L, T) {
        poll_fn(|cx| {
            for (_, future) in &mut self.0 {
                let _ = Pin::new(future).poll(cx);
            }
            let oldest = self.0.front_mut();
            let output = oldest.and_then(|(_, future)| Pin::new(future).take_output());
            let ended = output.and_then(|output| Some((self.0.pop_front()?.0, output)));
            ended.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
