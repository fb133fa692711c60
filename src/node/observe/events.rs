//! The server-sent event stream of `GET /events` (WHATWG HTML, section 9.2).
//!
//! Events are numbered and kept in a bounded history. A listener is only a position in that history, so it never blocks
//! a publisher, and it can resume with `Last-Event-ID`. A listener that falls behind the history is disconnected. On
//! reconnecting it gets `reset` and the current state. Unauthenticated listeners get no text that came from outside the
//! node.

use crate::lock;
use axum::body::Bytes;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

const HISTORY_MAX: usize = 1_024;
/// The newest event is kept even if it is larger.
const HISTORY_BYTES_MAX: usize = 1 << 20;
/// Concurrent listeners over the network: a quarter of the server's connections.
pub const LISTENERS_MAX: usize = 32;
/// Concurrent listeners on the control socket. Subscribers to messages have a separate limit.
pub const LISTENERS_HERE_MAX: usize = 4;
/// An idle stream gets a comment at this interval, so that clients and proxies keep it open.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE: &[u8] = b": still here\n\n";
/// The browser's reconnection delay, in milliseconds.
const RETRY: &str = "retry: 1000\n\n";
const RESET: &str = "event: reset\ndata: {}\n\n";

/// How far a client is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A client that may write: the owner, the operator, or any local client on a development chain.
    Own,
    /// Any other client. It gets no text from outside the node, such as the error of an RPC endpoint.
    Stranger,
}

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// This node in one sentence.
    State,
    /// As `GET /members`.
    Members,
    /// As `GET /counter`.
    Counter,
    /// As `GET /balances`.
    Balances,
    /// One of `GET /trades`.
    Trade,
    /// A message for the operator. It may quote outside text, so only trusted clients get it.
    Line,
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Members => "members",
            Self::Counter => "counter",
            Self::Balances => "balances",
            Self::Trade => "trade",
            Self::Line => "line",
        }
    }

    /// Whether an event supersedes all earlier ones of its subject.
    fn is_snapshot(self) -> bool {
        match self {
            Self::State | Self::Members | Self::Counter | Self::Balances => true,
            Self::Trade | Self::Line => false,
        }
    }
}

/// The event history and its listeners.
pub struct Events {
    history: Mutex<History>,
    updates: watch::Sender<()>,
    remote: Arc<Semaphore>,
    here: Arc<Semaphore>,
}

#[derive(Default)]
struct History {
    /// Consecutive events. The newest has the number `last`.
    entries: VecDeque<Entry>,
    bytes: usize,
    last: u64,
    /// The latest snapshot of each subject, without an id, for new listeners.
    newest: BTreeMap<Subject, Variants<String>>,
}

struct Entry {
    incarnation: u64,
    text: Variants<Bytes>,
}

impl Entry {
    /// In bytes. Equal variants share their memory.
    fn size(&self) -> usize {
        let Variants { own, public } = &self.text;
        let separate = public.as_ref().filter(|public| *public != own);
        own.len() + separate.map_or(0, Bytes::len)
    }
}

struct Variants<T> {
    own: T,
    /// For unauthenticated clients. `None` hides the event from them.
    public: Option<T>,
}

impl<T> Variants<T> {
    fn to(&self, reader: Reader) -> Option<&T> {
        match reader {
            Reader::Own => Some(&self.own),
            Reader::Stranger => self.public.as_ref(),
        }
    }
}

enum Next {
    /// `None` if the event is hidden from this reader.
    Event(Option<Bytes>),
    Nothing,
    /// The next event has left the history.
    Lost,
}

impl Default for Events {
    fn default() -> Self {
        Self {
            history: Mutex::default(),
            updates: watch::Sender::new(()),
            remote: Arc::new(Semaphore::new(LISTENERS_MAX)),
            here: Arc::new(Semaphore::new(LISTENERS_HERE_MAX)),
        }
    }
}

impl Events {
    /// Publishes an event with a JSON body. Unauthenticated clients get it too, unless it is a [`Subject::Line`].
    pub fn tell(&self, incarnation: u64, subject: Subject, body: &impl Serialize) {
        let own = event(subject, body);
        let public = (subject != Subject::Line).then(|| own.clone());
        self.add(incarnation, subject, Variants { own, public });
    }

    /// Publishes an event with a separate body for unauthenticated clients.
    pub fn publish_by_reader<T: Serialize>(
        &self,
        incarnation: u64,
        subject: Subject,
        own: &T,
        public: &T,
    ) {
        let text = Variants {
            own: event(subject, own),
            public: Some(event(subject, public)),
        };
        self.add(incarnation, subject, text);
    }

    fn add(&self, incarnation: u64, subject: Subject, text: Variants<String>) {
        lock(&self.history).add(incarnation, subject, text);
        self.updates.send_replace(());
    }

    /// Stops sending this subject's snapshot to new listeners.
    pub fn withdraw(&self, subject: Subject) {
        lock(&self.history).newest.remove(&subject);
    }

    /// Clears the history and disconnects all listeners, after events were missed.
    pub fn forget(&self) {
        {
            let mut history = lock(&self.history);
            *history = History {
                // Skip a number, so that every listener sees a gap.
                last: history.last + 1,
                ..History::default()
            };
        }
        self.updates.send_replace(());
    }

    /// The number of listeners.
    pub fn listeners(&self) -> u64 {
        self.updates.receiver_count() as u64
    }

    /// Subscribes, after `last_id` if that event is in the history. `here` means the control socket. Returns `None` at
    /// the limit of listeners.
    pub fn listen(
        self: &Arc<Self>,
        reader: Reader,
        here: bool,
        last_id: Option<&str>,
    ) -> Option<Listener> {
        let slots = if here { &self.here } else { &self.remote };
        let slot = Arc::clone(slots).try_acquire_owned().ok()?;
        let history = lock(&self.history);
        let known = last_id.and_then(|id| history.number(id));
        let greeting = match known {
            Some(_) => RETRY.to_owned(),
            None => history.greeting(reader, last_id.is_some()),
        };
        Some(Listener {
            reader,
            greeting: Some(greeting.into()),
            seen: known.unwrap_or(history.last),
            updates: self.updates.subscribe(),
            events: Arc::clone(self),
            _slot: slot,
        })
    }
}

fn event(subject: Subject, body: &impl Serialize) -> String {
    let body = serde_json::to_string(body).expect("a type of the API has text for keys");
    format!("event: {}\ndata: {body}\n\n", subject.name())
}

impl History {
    fn add(&mut self, incarnation: u64, subject: Subject, text: Variants<String>) {
        self.last += 1;
        let numbered = |text: &str| Bytes::from(format!("id: {incarnation}-{}\n{text}", self.last));
        let own = numbered(&text.own);
        let public = text
            .public
            .as_ref()
            .map(|public| match *public == text.own {
                true => own.clone(),
                false => numbered(public),
            });
        let entry = Entry {
            incarnation,
            text: Variants { own, public },
        };
        self.bytes += entry.size();
        self.entries.push_back(entry);
        while self.entries.len() > HISTORY_MAX
            || self.bytes > HISTORY_BYTES_MAX && self.entries.len() > 1
        {
            let oldest = self.entries.pop_front();
            self.bytes -= oldest.map_or(0, |oldest| oldest.size());
        }
        if subject.is_snapshot() {
            self.newest.insert(subject, text);
        }
    }

    fn after(&self, seen: u64, reader: Reader) -> Next {
        let missing = usize::try_from(self.last - seen).unwrap_or(usize::MAX);
        match self.entries.len().checked_sub(missing) {
            None => Next::Lost,
            Some(at) => self.entries.get(at).map_or(Next::Nothing, |next| {
                Next::Event(next.text.to(reader).cloned())
            }),
        }
    }

    /// Parses the id `<incarnation>-<number>` of an event in the history. Incarnation 0 is refused, because every boot
    /// has it before registration.
    fn number(&self, id: &str) -> Option<u64> {
        let (incarnation, number) = id.split_once('-')?;
        let incarnation: u64 = incarnation.parse().ok().filter(|known| *known > 0)?;
        let number: u64 = number.parse().ok()?;
        let behind = usize::try_from(self.last.checked_sub(number)?).ok()?;
        let entry = self.entries.iter().rev().nth(behind)?;
        (entry.incarnation == incarnation).then_some(number)
    }

    /// The latest snapshots. Only the last has an id, so a client that is cut off earlier starts again.
    fn greeting(&self, reader: Reader, is_lost: bool) -> String {
        let mut text = RETRY.to_owned();
        if is_lost {
            text.push_str(RESET);
        }
        let newest = self.newest.values().filter_map(|text| text.to(reader));
        let mut newest = newest.peekable();
        while let Some(event) = newest.next() {
            if let Some(entry) = self.entries.back().filter(|_| newest.peek().is_none()) {
                // Writing to a String cannot fail.
                let _ = writeln!(text, "id: {}-{}", entry.incarnation, self.last);
            }
            text.push_str(event);
        }
        text
    }
}

/// A subscription. Dropping it frees its slot.
pub struct Listener {
    reader: Reader,
    greeting: Option<Bytes>,
    /// The number of the last event that it passed.
    seen: u64,
    updates: watch::Receiver<()>,
    events: Arc<Events>,
    _slot: OwnedSemaphorePermit,
}

impl Listener {
    /// The next chunk of the stream, within 15 s. `None` if the listener has fallen behind the history.
    pub async fn next(&mut self) -> Option<Bytes> {
        if let Some(greeting) = self.greeting.take() {
            return Some(greeting);
        }
        // Hidden events do not postpone the keep-alive.
        match tokio::time::timeout(KEEPALIVE_INTERVAL, self.event()).await {
            Ok(event) => event,
            Err(_) => Some(Bytes::from_static(KEEPALIVE)),
        }
    }

    /// Cancel-safe.
    async fn event(&mut self) -> Option<Bytes> {
        loop {
            let next = lock(&self.events.history).after(self.seen, self.reader);
            match next {
                Next::Event(text) => {
                    self.seen += 1;
                    if text.is_some() {
                        return text;
                    }
                }
                Next::Lost => return None,
                Next::Nothing => {
                    // The sender lives as long as `events`.
                    let _ = self.updates.changed().await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::FutureExt;
    use serde_json::json;

    fn events() -> Arc<Events> {
        Arc::default()
    }

    fn count(events: &Events, values: std::ops::RangeInclusive<u64>) {
        for value in values {
            events.tell(7, Subject::Counter, &json!({ "value": value }));
        }
    }

    /// What he hears before he would have to wait; and whether his stream has ended.
    async fn heard(listener: &mut Listener) -> (String, bool) {
        let mut text = String::new();
        loop {
            match listener.next().now_or_never() {
                Some(Some(bytes)) => text.push_str(std::str::from_utf8(&bytes).unwrap()),
                Some(None) => return (text, true),
                None => return (text, false),
            }
        }
    }

    #[tokio::test]
    async fn new_listener_gets_the_latest_state_and_then_live_events() {
        let events = events();
        let mut early = events.listen(Reader::Own, false, None).unwrap();
        assert_eq!(heard(&mut early).await, (RETRY.to_owned(), false));
        events.tell(7, Subject::State, &json!({ "term": 1 }));
        events.tell(7, Subject::Trade, &json!({}));
        count(&events, 1..=2);
        let told = "id: 7-1\nevent: state\ndata: {\"term\":1}\n\nid: 7-2\nevent: trade\ndata: {}\n\n\
                    id: 7-3\nevent: counter\ndata: {\"value\":1}\n\nid: 7-4\nevent: counter\ndata: {\"value\":2}\n\n";
        assert_eq!(heard(&mut early).await, (told.to_owned(), false));

        let mut late = events.listen(Reader::Own, false, None).unwrap();
        let newest =
            "event: state\ndata: {\"term\":1}\n\nid: 7-4\nevent: counter\ndata: {\"value\":2}\n\n";
        assert_eq!(heard(&mut late).await, (format!("{RETRY}{newest}"), false));
        events.withdraw(Subject::Counter);
        let mut muted = events.listen(Reader::Own, false, None).unwrap();
        let newest = "id: 7-4\nevent: state\ndata: {\"term\":1}\n\n";
        assert_eq!(heard(&mut muted).await, (format!("{RETRY}{newest}"), false));
    }

    #[tokio::test]
    async fn listener_resumes_from_its_last_event_id_or_gets_a_reset() {
        let events = events();
        events.tell(0, Subject::Line, &json!({}));
        count(&events, 2..=4);
        let back = async |id: &str| {
            let mut listener = events.listen(Reader::Own, false, Some(id)).unwrap();
            heard(&mut listener).await.0
        };
        let missed = back("7-3").await;
        assert_eq!(
            missed,
            format!("{RETRY}id: 7-4\nevent: counter\ndata: {{\"value\":4}}\n\n")
        );
        assert_eq!(back("7-4").await, RETRY);
        // another boot, one without a name, what is not yet, and nonsense
        for unknown in [
            "6-3",
            "0-1",
            "7-5",
            "7-0",
            "7",
            "7-",
            "-3",
            "7-18446744073709551616",
        ] {
            let told = back(unknown).await;
            let fits = told.starts_with(&format!("{RETRY}{RESET}id: 7-4\nevent: counter\n"));
            assert!(fits, "{unknown}: {told}");
        }
    }

    #[tokio::test]
    async fn history_is_bounded_and_a_lagging_listener_is_disconnected() {
        let events = events();
        let mut slow = events.listen(Reader::Own, false, None).unwrap();
        heard(&mut slow).await;
        count(&events, 1..=HISTORY_MAX as u64);
        let (all, ended) = heard(&mut slow).await;
        assert!(!ended && all.contains("id: 7-1\n"));
        count(&events, 1..=HISTORY_MAX as u64 + 1);
        assert_eq!(heard(&mut slow).await, (String::new(), true));
        assert_eq!(lock(&events.history).entries.len(), HISTORY_MAX);

        let large = "x".repeat(HISTORY_BYTES_MAX / 4);
        for _ in 0..8 {
            events.tell(7, Subject::Line, &large);
        }
        let bytes: usize = lock(&events.history).entries.iter().map(Entry::size).sum();
        assert!(
            bytes == lock(&events.history).bytes && bytes <= HISTORY_BYTES_MAX,
            "{bytes}"
        );
        assert_eq!(lock(&events.history).entries.len(), 3);

        let mut there = events.listen(Reader::Own, false, None).unwrap();
        heard(&mut there).await;
        events.forget();
        assert_eq!(heard(&mut there).await, (String::new(), true));
    }

    #[tokio::test]
    async fn unauthenticated_listeners_get_no_lines_and_a_redacted_state() {
        let events = events();
        let mut early = events.listen(Reader::Stranger, false, None).unwrap();
        events.publish_by_reader(7, Subject::State, &"theirs", &"ours");
        events.tell(7, Subject::Line, &"theirs");
        count(&events, 1..=1);
        let counted = "id: 7-3\nevent: counter\ndata: {\"value\":1}\n\n";
        let told = format!("{RETRY}id: 7-1\nevent: state\ndata: \"ours\"\n\n{counted}");
        assert_eq!(heard(&mut early).await, (told, false));
        // also if he comes late, or back
        for id in [None, Some("7-1"), Some("6-1")] {
            let mut stranger = events.listen(Reader::Stranger, false, id).unwrap();
            let (told, _) = heard(&mut stranger).await;
            assert!(
                !told.contains("theirs") && told.contains("counter"),
                "{told}"
            );
            let mut own = events.listen(Reader::Own, false, id).unwrap();
            assert!(heard(&mut own).await.0.contains("theirs"), "{id:?}");
        }
        let bytes: usize = lock(&events.history).entries.iter().map(Entry::size).sum();
        assert_eq!(bytes, lock(&events.history).bytes);
    }

    #[test]
    fn listener_slots_are_bounded_and_released() {
        let events = events();
        let remote: Vec<_> = (0..LISTENERS_MAX)
            .map(|_| events.listen(Reader::Own, false, None))
            .collect();
        assert!(remote.iter().all(Option::is_some));
        assert!(events.listen(Reader::Own, false, None).is_none());
        let here: Vec<_> = (0..LISTENERS_HERE_MAX)
            .map(|_| events.listen(Reader::Own, true, None))
            .collect();
        assert!(
            here.iter().all(Option::is_some) && events.listen(Reader::Own, true, None).is_none()
        );
        assert_eq!(
            events.listeners(),
            (LISTENERS_MAX + LISTENERS_HERE_MAX) as u64
        );
        drop((remote, here));
        assert_eq!(events.listeners(), 0);
        assert!(events.listen(Reader::Own, false, None).is_some());
    }
}
