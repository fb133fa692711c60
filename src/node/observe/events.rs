//! What happened here, for whoever listens (`GET /events`): server-sent events (WHATWG HTML, section 9.2) with numbers, of which the last ones are kept.
//!
//! Rule: a listener is a place in that past and nothing else. Who names the event that he had last goes on behind it. Who reads more slowly than the past
//! goes by has lost something: his stream ends, and he begins anew with `reset` and the newest of everything. Nothing waits for him.
//! Strangers have the same past, with other words or none where somebody outside may have written them.

use axum::body::Bytes;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Events that are kept.
const KEPT_MAX: usize = 1_024;
/// Their bytes together; the newest one is kept in any case.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// Listeners over the network at one time: a quarter of the connections that there are.
pub const LISTENERS_MAX: usize = 32;
/// Listeners at the control socket, where readers of lines have places of their own.
pub const LISTENERS_HERE_MAX: usize = 4;
/// After so long without an event a comment shows that the node is there, also to whatever stands between.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const COMMENT: &[u8] = b": still here\n\n";
/// A browser comes back after so many milliseconds.
const RETRY: &str = "retry: 1000\n\n";
const RESET: &str = "event: reset\ndata: {}\n\n";

/// Who reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// Whoever may also write: the owner, the operator, on a development chain whoever is on this machine.
    Own,
    /// Anybody else. He is told nothing that somebody outside has written, such as the error of an RPC endpoint.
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
    /// For people. It may quote anybody, so strangers are not told it.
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

    /// The newest one says all that those before it said.
    fn is_whole(self) -> bool {
        match self {
            Self::State | Self::Members | Self::Counter | Self::Balances => true,
            Self::Trade | Self::Line => false,
        }
    }
}

/// The past, and who listens.
pub struct Events {
    past: Mutex<Past>,
    news: watch::Sender<()>,
    afar: Arc<Semaphore>,
    here: Arc<Semaphore>,
}

#[derive(Default)]
struct Past {
    /// Without gaps; the newest has the number `last`.
    kept: VecDeque<Kept>,
    bytes: usize,
    last: u64,
    /// Without their ids: for whoever was not there.
    newest: BTreeMap<Subject, Said<String>>,
}

struct Kept {
    incarnation: u64,
    text: Said<Bytes>,
}

impl Kept {
    /// In bytes: what is the same for everybody is there once.
    fn size(&self) -> usize {
        let Said { own, aloud } = &self.text;
        let apart = aloud.as_ref().filter(|aloud| *aloud != own);
        own.len() + apart.map_or(0, Bytes::len)
    }
}

/// One event in the words for each reader.
struct Said<T> {
    own: T,
    /// For strangers; none = they are not told it.
    aloud: Option<T>,
}

impl<T> Said<T> {
    fn to(&self, reader: Reader) -> Option<&T> {
        match reader {
            Reader::Own => Some(&self.own),
            Reader::Stranger => self.aloud.as_ref(),
        }
    }
}

/// What comes behind an event.
enum Next {
    /// None: this reader is not told it.
    Event(Option<Bytes>),
    Nothing,
    /// It is not known any more.
    Lost,
}

impl Default for Events {
    fn default() -> Self {
        Self {
            past: Mutex::default(),
            news: watch::Sender::new(()),
            afar: Arc::new(Semaphore::new(LISTENERS_MAX)),
            here: Arc::new(Semaphore::new(LISTENERS_HERE_MAX)),
        }
    }
}

impl Events {
    /// An event of this incarnation, with this body as JSON. Strangers are told the same, or nothing if it is a line.
    pub fn tell(&self, incarnation: u64, subject: Subject, body: &impl Serialize) {
        let own = event(subject, body);
        let aloud = (subject != Subject::Line).then(|| own.clone());
        self.add(incarnation, subject, Said { own, aloud });
    }

    /// The same with a body of its own for strangers: what somebody outside has written is not in it.
    pub fn tell_apart<T: Serialize>(&self, incarnation: u64, subject: Subject, own: &T, aloud: &T) {
        let said = Said {
            own: event(subject, own),
            aloud: Some(event(subject, aloud)),
        };
        self.add(incarnation, subject, said);
    }

    fn add(&self, incarnation: u64, subject: Subject, said: Said<String>) {
        self.past().add(incarnation, subject, said);
        self.news.send_replace(());
    }

    /// This is not answered now, so nobody is greeted with it.
    pub fn withdraw(&self, subject: Subject) {
        self.past().newest.remove(&subject);
    }

    /// More has happened than can be told: everybody begins anew.
    pub fn forget(&self) {
        {
            let mut past = self.past();
            *past = Past {
                // the number of what nobody was told
                last: past.last + 1,
                ..Past::default()
            };
        }
        self.news.send_replace(());
    }

    /// How many listen.
    pub fn listeners(&self) -> u64 {
        self.news.receiver_count() as u64
    }

    /// From behind this event on, if it is kept; none: all places are taken. `here`: at the control socket.
    pub fn listen(
        self: &Arc<Self>,
        reader: Reader,
        here: bool,
        last_id: Option<&str>,
    ) -> Option<Listener> {
        let places = if here { &self.here } else { &self.afar };
        let place = Arc::clone(places).try_acquire_owned().ok()?;
        let past = self.past();
        let known = last_id.and_then(|id| past.number(id));
        let greeting = match known {
            Some(_) => RETRY.to_owned(),
            None => past.greeting(reader, last_id.is_some()),
        };
        Some(Listener {
            reader,
            greeting: Some(greeting.into()),
            seen: known.unwrap_or(past.last),
            news: self.news.subscribe(),
            events: Arc::clone(self),
            _place: place,
        })
    }

    /// The past is whole whoever panicked.
    fn past(&self) -> MutexGuard<'_, Past> {
        self.past.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Without its id.
fn event(subject: Subject, body: &impl Serialize) -> String {
    let body = serde_json::to_string(body).expect("a type of the API has text for keys");
    format!("event: {}\ndata: {body}\n\n", subject.name())
}

impl Past {
    fn add(&mut self, incarnation: u64, subject: Subject, said: Said<String>) {
        self.last += 1;
        let numbered = |said: &str| Bytes::from(format!("id: {incarnation}-{}\n{said}", self.last));
        let own = numbered(&said.own);
        let aloud = said.aloud.as_ref().map(|aloud| match *aloud == said.own {
            true => own.clone(),
            false => numbered(aloud),
        });
        let text = Said { own, aloud };
        let kept = Kept { incarnation, text };
        self.bytes += kept.size();
        self.kept.push_back(kept);
        while self.kept.len() > KEPT_MAX || self.bytes > KEPT_BYTES_MAX && self.kept.len() > 1 {
            let oldest = self.kept.pop_front();
            self.bytes -= oldest.map_or(0, |oldest| oldest.size());
        }
        if subject.is_whole() {
            self.newest.insert(subject, said);
        }
    }

    fn after(&self, seen: u64, reader: Reader) -> Next {
        let missing = usize::try_from(self.last - seen).unwrap_or(usize::MAX);
        match self.kept.len().checked_sub(missing) {
            None => Next::Lost,
            Some(at) => self.kept.get(at).map_or(Next::Nothing, |next| {
                Next::Event(next.text.to(reader).cloned())
            }),
        }
    }

    /// Of `<incarnation>-<number>`, if that event is kept. Before its registration a node has no incarnation that tells one boot from another.
    fn number(&self, id: &str) -> Option<u64> {
        let (incarnation, number) = id.split_once('-')?;
        let incarnation: u64 = incarnation.parse().ok().filter(|known| *known > 0)?;
        let number: u64 = number.parse().ok()?;
        let behind = usize::try_from(self.last.checked_sub(number)?).ok()?;
        let kept = self.kept.iter().rev().nth(behind)?;
        (kept.incarnation == incarnation).then_some(number)
    }

    /// The newest of everything. The id comes with the last of them: whoever is cut off before begins anew.
    fn greeting(&self, reader: Reader, is_lost: bool) -> String {
        let mut text = RETRY.to_owned();
        if is_lost {
            text.push_str(RESET);
        }
        let newest = self.newest.values().filter_map(|said| said.to(reader));
        let mut newest = newest.peekable();
        while let Some(said) = newest.next() {
            if let Some(kept) = self.kept.back().filter(|_| newest.peek().is_none()) {
                // writing into a String has no way to fail
                let _ = writeln!(text, "id: {}-{}", kept.incarnation, self.last);
            }
            text.push_str(said);
        }
        text
    }
}

/// Somebody who listens, until this is dropped.
pub struct Listener {
    reader: Reader,
    greeting: Option<Bytes>,
    /// Number of the event that he had last.
    seen: u64,
    news: watch::Receiver<()>,
    events: Arc<Events>,
    _place: OwnedSemaphorePermit,
}

impl Listener {
    /// The next piece of his stream, at the latest after 15 s; none: he was too slow.
    pub async fn next(&mut self) -> Option<Bytes> {
        if let Some(greeting) = self.greeting.take() {
            return Some(greeting);
        }
        // what he is not told ends no silence
        match tokio::time::timeout(SILENCE_MAX, self.event()).await {
            Ok(event) => event,
            Err(_) => Some(Bytes::from_static(COMMENT)),
        }
    }

    /// Whoever gives up waiting for it has lost nothing.
    async fn event(&mut self) -> Option<Bytes> {
        loop {
            let next = self.events.past().after(self.seen, self.reader);
            match next {
                Next::Event(text) => {
                    self.seen += 1;
                    if text.is_some() {
                        return text;
                    }
                }
                Next::Lost => return None,
                Next::Nothing => {
                    // the sender lives as long as `events`
                    let _ = self.news.changed().await;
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
                Some(Some(said)) => text.push_str(std::str::from_utf8(&said).unwrap()),
                Some(None) => return (text, true),
                None => return (text, false),
            }
        }
    }

    #[tokio::test]
    async fn whoever_comes_gets_the_newest_of_everything_and_then_what_happens() {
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
    async fn whoever_names_his_last_event_misses_none_and_who_cannot_is_told() {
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
    async fn the_past_is_bounded_and_who_falls_out_of_it_is_ended() {
        let events = events();
        let mut slow = events.listen(Reader::Own, false, None).unwrap();
        heard(&mut slow).await;
        count(&events, 1..=KEPT_MAX as u64);
        let (all, ended) = heard(&mut slow).await;
        assert!(!ended && all.contains("id: 7-1\n"));
        count(&events, 1..=KEPT_MAX as u64 + 1);
        assert_eq!(heard(&mut slow).await, (String::new(), true));
        assert_eq!(events.past().kept.len(), KEPT_MAX);

        let large = "x".repeat(KEPT_BYTES_MAX / 4);
        for _ in 0..8 {
            events.tell(7, Subject::Line, &large);
        }
        let bytes: usize = events.past().kept.iter().map(Kept::size).sum();
        assert!(
            bytes == events.past().bytes && bytes <= KEPT_BYTES_MAX,
            "{bytes}"
        );
        assert_eq!(events.past().kept.len(), 3);

        let mut there = events.listen(Reader::Own, false, None).unwrap();
        heard(&mut there).await;
        events.forget();
        assert_eq!(heard(&mut there).await, (String::new(), true));
    }

    #[tokio::test]
    async fn strangers_are_told_no_lines_and_the_state_in_our_words() {
        let events = events();
        let mut early = events.listen(Reader::Stranger, false, None).unwrap();
        events.tell_apart(7, Subject::State, &"theirs", &"ours");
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
        let bytes: usize = events.past().kept.iter().map(Kept::size).sum();
        assert_eq!(bytes, events.past().bytes);
    }

    #[test]
    fn places_are_bounded_and_given_back() {
        let events = events();
        let afar: Vec<_> = (0..LISTENERS_MAX)
            .map(|_| events.listen(Reader::Own, false, None))
            .collect();
        assert!(afar.iter().all(Option::is_some));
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
        drop((afar, here));
        assert_eq!(events.listeners(), 0);
        assert!(events.listen(Reader::Own, false, None).is_some());
    }
}
