//! The writes of one kind that wait for an entry. A write costs one lock here. It has no timer of its own, and wakes
//! the batcher only if that has something to do.

use super::screen::Reservation;
use crate::format::entry::BATCH_LEN_MAX;
use crate::raft::error::{ProposeError, unavailable, unknown};
use std::collections::VecDeque;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Writes of one kind that may wait for an entry. More are refused at once.
pub const WAITING_LEN_MAX: usize = 16_384;
/// Their bytes together.
pub(crate) const WAITING_BYTES_MAX: usize = 64 << 20;

/// A client that waits for the response to its write.
pub(super) struct Client<R> {
    deadline: Instant,
    /// `None` once it has been answered.
    reply: Option<oneshot::Sender<Result<R, ProposeError>>>,
    reservation: Option<Reservation>,
}

impl<R> Client<R> {
    pub(super) fn new(deadline: Instant) -> (Self, oneshot::Receiver<Result<R, ProposeError>>) {
        let (reply, response) = oneshot::channel();
        let reply = Some(reply);
        (
            Self {
                deadline,
                reply,
                reservation: None,
            },
            response,
        )
    }

    /// Keeps the reservation while the write is queued or in flight, even if the client leaves.
    pub(super) fn hold(&mut self, reservation: Option<Reservation>) {
        self.reservation = reservation;
    }

    /// Only the first answer is sent.
    pub(super) fn answer(&mut self, response: Result<R, ProposeError>) {
        if let Some(reply) = self.reply.take() {
            // The client may have gone.
            let _ = reply.send(response);
        }
    }

    /// Answers if the deadline has passed, and else returns it.
    fn expire(&mut self, now: Instant) -> Option<Instant> {
        if self.deadline <= now {
            self.answer(Err(unknown("no quorum responded before the deadline")));
        }
        self.reply.as_ref().map(|_| self.deadline)
    }

    fn is_waiting(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| !reply.is_closed())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// The write goes to the front, even of a full queue. The requests that a link carries bound their number.
    First,
}

struct Waiting<W, R> {
    write: W,
    len: usize,
    client: Client<R>,
}

/// The writes of one entry.
pub(super) struct Batch<W, R> {
    pub writes: Vec<W>,
    pub clients: Vec<Client<R>>,
    /// An upper bound on their bytes.
    pub len: usize,
}

pub(super) struct WriteQueue<W, R> {
    writes: VecDeque<Waiting<W, R>>,
    bytes: usize,
    /// The batcher is woken when so many writes wait.
    wanted: usize,
    /// So many bytes count as enough writes too.
    pub wanted_bytes: usize,
    /// A follower has sent a write since the batcher last cleared this.
    pub has_forwarded: bool,
    /// No unanswered client has an earlier deadline, whether its write is here or in flight.
    expiry: Option<Instant>,
    is_closed: bool,
}

pub(super) fn full_of_bytes() -> ProposeError {
    unavailable(format!("the queue is full with {WAITING_BYTES_MAX} bytes"))
}

impl<W, R> WriteQueue<W, R> {
    pub(super) fn new() -> Self {
        Self {
            writes: VecDeque::new(),
            bytes: 0,
            wanted: 1,
            wanted_bytes: usize::MAX,
            has_forwarded: false,
            expiry: None,
            is_closed: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// When [`Self::expire`] has to be called.
    pub(super) fn expiry(&self) -> Option<Instant> {
        self.expiry
    }

    /// Adds a write of `len` bytes. Returns whether the batcher has to be woken.
    pub(super) fn push(
        &mut self,
        priority: Priority,
        write: W,
        len: usize,
        client: Client<R>,
    ) -> Result<bool, ProposeError> {
        if self.is_closed {
            return Err(unavailable("Raft has stopped"));
        }
        if priority == Priority::Normal && self.bytes + len > WAITING_BYTES_MAX {
            return Err(full_of_bytes());
        }
        if priority == Priority::Normal && self.writes.len() >= WAITING_LEN_MAX {
            let why = format!("the queue is full with {WAITING_LEN_MAX} writes");
            return Err(unavailable(why));
        }
        let is_earliest = self.expiry.is_none_or(|expiry| client.deadline < expiry);
        if is_earliest {
            self.expiry = Some(client.deadline);
        }
        self.bytes += len;
        let waiting = Waiting { write, len, client };
        match priority {
            Priority::Normal => self.writes.push_back(waiting),
            Priority::First => self.writes.push_front(waiting),
        }
        Ok(is_earliest || self.writes.len() == self.wanted || self.bytes >= self.wanted_bytes)
    }

    /// The oldest writes, if `wanted` are waiting. Otherwise [`Self::push`] reports when they are. A write that is
    /// larger than `len_max` gets a batch of its own, and one whose client has gone is dropped.
    pub(super) fn take(&mut self, wanted: usize, len_max: usize) -> Option<Batch<W, R>> {
        self.wanted = wanted;
        if self.writes.len() < wanted && self.bytes < self.wanted_bytes {
            return None;
        }
        let capacity = self.writes.len().min(BATCH_LEN_MAX);
        let mut batch = Batch {
            writes: Vec::with_capacity(capacity),
            clients: Vec::with_capacity(capacity),
            len: 0,
        };
        while batch.writes.len() < BATCH_LEN_MAX
            && let Some(next) = (self.writes)
                .pop_front_if(|next| batch.writes.is_empty() || batch.len + next.len <= len_max)
        {
            self.bytes -= next.len;
            if next.client.is_waiting() {
                batch.len += next.len;
                batch.writes.push(next.write);
                batch.clients.push(next.client);
            }
        }
        (!batch.writes.is_empty()).then_some(batch)
    }

    /// Answers the clients whose deadline has passed, here and `in_flight`.
    pub(super) fn expire<'a>(
        &mut self,
        now: Instant,
        in_flight: impl Iterator<Item = &'a mut Client<R>>,
    ) where
        R: 'a,
    {
        let in_flight = in_flight.filter_map(|client| client.expire(now)).min();
        let queued = self.writes.iter_mut();
        let queued = queued.filter_map(|it| it.client.expire(now)).min();
        self.expiry = in_flight.into_iter().chain(queued).min();
        self.writes.retain(|it| it.client.is_waiting());
        self.bytes = self.writes.iter().map(|it| it.len).sum();
    }

    /// Refuses the waiting writes, and all later ones.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        for mut waiting in self.writes.drain(..) {
            waiting.client.answer(Err(unavailable("Raft has stopped")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_batcher_is_woken_for_the_writes_that_it_wants_and_for_an_earlier_deadline() {
        let (mut queue, now) = (WriteQueue::<u64, ()>::new(), Instant::now());
        assert!(queue.take(3, 100).is_none());
        let mut responses = Vec::new();
        let wakes = [5, 6, 7, 8, 1].map(|seconds| {
            let (client, response) = Client::new(now + Duration::from_secs(seconds));
            responses.push(response);
            queue.push(Priority::Normal, seconds, 40, client).unwrap()
        });
        assert_eq!(wakes, [true, false, true, false, true]);
        drop(responses.remove(1));
        assert_eq!(queue.take(3, 100).unwrap().writes, [5, 7]);
        assert_eq!(queue.take(1, 10).unwrap().writes, [8]);
    }

    #[test]
    fn a_write_with_priority_passes_a_full_queue() {
        let mut queue = WriteQueue::<u64, ()>::new();
        let writes = [
            (Priority::Normal, 1),
            (Priority::Normal, 2),
            (Priority::First, 3),
        ];
        let _responses = writes.map(|(priority, write)| {
            let (client, response) = Client::new(Instant::now());
            assert_eq!(
                queue
                    .push(priority, write, WAITING_BYTES_MAX, client)
                    .is_err(),
                write == 2
            );
            response
        });
        assert_eq!(queue.take(1, usize::MAX).unwrap().writes, [3, 1]);
    }

    #[test]
    fn each_client_is_answered_once_at_its_own_deadline() {
        let (mut queue, now) = (WriteQueue::<u64, u64>::new(), Instant::now());
        let after = |seconds| now + Duration::from_secs(seconds);
        let mut responses = [1, 3, 2, 4].map(|seconds| {
            let (client, response) = Client::new(after(seconds));
            queue.push(Priority::Normal, seconds, 1, client).unwrap();
            response
        });
        let mut in_flight = queue.take(1, 2).unwrap().clients;
        queue.expire(after(2), in_flight.iter_mut());
        assert_eq!((queue.expiry(), queue.len()), (Some(after(3)), 1));
        in_flight.iter_mut().for_each(|it| it.answer(Ok(7)));
        queue.close();
        let responses = responses.each_mut().map(|it| it.try_recv().unwrap());
        assert!(matches!(
            responses,
            [
                Err(ProposeError::Unknown { .. }),
                Ok(7),
                Err(ProposeError::Unknown { .. }),
                Err(ProposeError::Unavailable { .. })
            ]
        ));
    }
}
