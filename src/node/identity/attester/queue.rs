//! The queue for quotes. The TDX driver takes one quote at a time, so without priorities API clients could keep a node
//! from renewing its registration, and a refused member could keep others from verifying it.
//!
//! The node's own requests go first, then those of admitted members. Other members and API clients take turns. Each
//! priority is served in order of arrival and has its own limit. A member may have one request.

use super::challenge::{Asker, ChallengeRefused, QUEUED_MAX, RETRY_AFTER_S};
use crate::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use synod_wire::Token;
use tokio::sync::Notify;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    Own,
    Admitted,
    Member,
    Client,
}

#[derive(Default)]
pub(super) struct QuoteQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// By arrival number, including the one that runs.
    requests: BTreeMap<u64, Request>,
    arrivals: u64,
    running: Option<u64>,
    /// A member that is not admitted was served more recently than an API client.
    client_next: bool,
}

struct Request {
    priority: Priority,
    member: Option<Token>,
    start: Arc<Notify>,
}

/// A place in the queue. Dropping it cancels the request, or ends its turn.
pub(super) struct Ticket {
    queue: Arc<QuoteQueue>,
    number: u64,
    start: Arc<Notify>,
}

impl QuoteQueue {
    pub(super) fn own(self: &Arc<Self>) -> Ticket {
        self.push(&mut lock(&self.0), Priority::Own, None)
    }

    pub(super) fn join(self: &Arc<Self>, who: Asker) -> Result<Ticket, ChallengeRefused> {
        let (priority, kind, member) = match who {
            Asker::Owner | Asker::Address(_) => (Priority::Client, "API clients", None),
            Asker::Member { token, admitted } => match admitted {
                true => (Priority::Admitted, "members", Some(token)),
                false => (
                    Priority::Member,
                    "members that are not admitted",
                    Some(token),
                ),
            },
        };
        let (mut state, retry_after_s) = (lock(&self.0), RETRY_AFTER_S);
        let queued = || state.requests.values();
        if member.is_some() && queued().any(|it| it.member == member) {
            return Err(ChallengeRefused::HasOne { retry_after_s });
        }
        if queued().filter(|it| it.priority == priority).count() >= QUEUED_MAX {
            return Err(ChallengeRefused::Busy {
                kind,
                retry_after_s,
            });
        }
        Ok(self.push(&mut state, priority, member))
    }

    fn push(
        self: &Arc<Self>,
        state: &mut State,
        priority: Priority,
        member: Option<Token>,
    ) -> Ticket {
        state.arrivals += 1;
        let (queue, number) = (Arc::clone(self), state.arrivals);
        let start = Arc::new(Notify::new());
        let request = Request {
            priority,
            member,
            start: Arc::clone(&start),
        };
        state.requests.insert(number, request);
        state.start_next();
        Ticket {
            queue,
            number,
            start,
        }
    }
}

impl State {
    fn start_next(&mut self) {
        use Priority::{Admitted, Client, Member, Own};
        let order = match self.client_next {
            false => [Own, Admitted, Member, Client],
            true => [Own, Admitted, Client, Member],
        };
        let first = |priority| self.requests.iter().find(|(_, it)| it.priority == priority);
        let (None, Some((number, next))) = (self.running, order.into_iter().find_map(first)) else {
            return;
        };
        self.running = Some(*number);
        self.client_next = match next.priority {
            Own | Admitted => self.client_next,
            Member => true,
            Client => false,
        };
        next.start.notify_one();
    }
}

impl Ticket {
    /// Waits until this request may take its quote.
    pub(super) async fn turn(self) -> Self {
        self.start.notified().await;
        self
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = lock(&self.queue.0);
        state.requests.remove(&self.number);
        state.running.take_if(|running| *running == self.number);
        state.start_next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const SOON: Duration = Duration::from_secs(5);

    /// Lets every task that can go on do so.
    async fn settle() {
        for _ in 0..50 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn own_request_goes_before_all_waiting_clients() {
        let queue = Arc::new(QuoteQueue::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        let under_way = queue.join(Asker::Owner).unwrap().turn().await;
        let mut tasks = Vec::new();
        for n in 0..3 {
            let (queue, order) = (Arc::clone(&queue), Arc::clone(&order));
            tasks.push(tokio::spawn(async move {
                let turn = queue.join(Asker::Owner).unwrap().turn().await;
                order.lock().unwrap().push(format!("stranger {n}"));
                drop(turn);
            }));
            settle().await;
        }
        let (own, reported) = (Arc::clone(&queue), Arc::clone(&order));
        tasks.push(tokio::spawn(async move {
            let turn = own.own().turn().await;
            reported.lock().unwrap().push("own".to_owned());
            drop(turn);
        }));
        settle().await;
        assert!(order.lock().unwrap().is_empty(), "one at a time");
        drop(under_way);
        for task in tasks {
            tokio::time::timeout(SOON, task).await.unwrap().unwrap();
        }
        let order = order.lock().unwrap().clone();
        assert_eq!(order, ["own", "stranger 0", "stranger 1", "stranger 2"]);
    }

    #[tokio::test]
    async fn admitted_members_go_before_other_members_and_then_clients() {
        let queue = Arc::new(QuoteQueue::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        let under_way = queue.own().turn().await;
        let member = |token, admitted| Asker::Member {
            token: Token(token),
            admitted,
        };
        let mut tasks = Vec::new();
        for (who, name) in [
            (Asker::Owner, "stranger"),
            (member(3, false), "refused"),
            (member(4, true), "admitted"),
        ] {
            let place = queue.join(who).unwrap();
            let again = queue.join(who).err();
            let expected =
                (name != "stranger").then_some(ChallengeRefused::HasOne { retry_after_s: 2 });
            assert_eq!(again, expected, "one each");
            let order = Arc::clone(&order);
            tasks.push(tokio::spawn(async move {
                let turn = place.turn().await;
                order.lock().unwrap().push(name);
                drop(turn);
            }));
            settle().await;
        }
        drop(under_way);
        for task in tasks {
            tokio::time::timeout(SOON, task).await.unwrap().unwrap();
        }
        assert_eq!(*order.lock().unwrap(), ["admitted", "refused", "stranger"]);
        assert!(queue.join(member(3, false)).is_ok(), "after its quote");
    }

    #[tokio::test]
    async fn unadmitted_members_alternate_with_waiting_clients() {
        let queue = Arc::new(QuoteQueue::default());
        let order = Arc::new(Mutex::new(String::new()));
        let under_way = queue.own().turn().await;
        let mut tasks = tokio::task::JoinSet::new();
        let refused = |token| Asker::Member {
            token: Token(token),
            admitted: false,
        };
        let wishes = (1..=4).map(|token| (refused(token), 'm'));
        for (who, letter) in wishes.chain([(Asker::Owner, 's'), (Asker::Owner, 's')]) {
            let place = queue.join(who).unwrap();
            let order = Arc::clone(&order);
            tasks.spawn(async move {
                let turn = place.turn().await;
                order.lock().unwrap().push(letter);
                drop(turn);
            });
            settle().await;
        }
        let full = queue.join(refused(5)).err();
        let kind = "members that are not admitted";
        assert_eq!(
            full,
            Some(ChallengeRefused::Busy {
                kind,
                retry_after_s: 2
            })
        );
        assert_eq!(
            queue.join(refused(4)).err(),
            Some(ChallengeRefused::HasOne { retry_after_s: 2 })
        );
        drop(under_way);
        let all = tokio::time::timeout(SOON, tasks.join_all());
        all.await.expect("everybody has a turn");
        assert_eq!(*order.lock().unwrap(), "msmsmm");
    }

    #[tokio::test]
    async fn slots_are_bounded_and_freed_on_completion_or_cancellation() {
        let queue = Arc::new(QuoteQueue::default());
        let busy = queue.own().turn().await;
        let mut waiting = Vec::new();
        for _ in 0..QUEUED_MAX {
            let queue = Arc::clone(&queue);
            waiting.push(tokio::spawn(async move {
                queue.join(Asker::Owner).unwrap().turn().await
            }));
        }
        settle().await;
        assert!(queue.join(Asker::Owner).is_err(), "no fifth place");
        waiting.pop().unwrap().abort();
        settle().await;
        let late = tokio::spawn({
            let queue = Arc::clone(&queue);
            async move { queue.join(Asker::Owner).unwrap().turn().await }
        });
        drop(busy);
        waiting.push(late);
        for task in waiting {
            drop(tokio::time::timeout(SOON, task).await.unwrap().unwrap());
        }
    }

    #[tokio::test]
    async fn cancelled_own_request_blocks_nobody() {
        let queue = Arc::new(QuoteQueue::default());
        let busy = queue.join(Asker::Owner).unwrap().turn().await;
        let given_up = tokio::time::timeout(Duration::from_millis(1), queue.own().turn());
        assert!(given_up.await.is_err());
        drop(busy);
        let next = queue.join(Asker::Owner).unwrap().turn();
        assert!(tokio::time::timeout(SOON, next).await.is_ok());
    }
}
