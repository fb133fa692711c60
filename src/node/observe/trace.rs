//! Records peer messages and protocol events for the console's timeline.
//!
//! A read starts the recording and extends its lease. Without a lease, each hook costs one atomic load and the buffer is
//! freed. A record's time is also its position: it increases strictly, so a reader resumes after the last time it saw.

use crate::clock::wall_seconds;
use crate::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_api::types::{ClockEntry, TraceEvent, TracePage, TraceRecord};
use synod_election::Notice;
use synod_wire::message::Kind;
use synod_wire::signed::Heading;
use synod_wire::{Clock, Message, Term, Tick, Token, TradeId};
use tokio::time::Instant;

/// How long the recording continues after a read.
const LEASE: Duration = Duration::from_secs(5);
/// Older records are dropped.
const RECORDS_MAX: usize = 1_024;

/// The trace of one node.
#[derive(Default)]
pub(crate) struct Trace {
    /// Mirrors `recording.is_some()`.
    on: AtomicBool,
    recording: Mutex<Option<Recording>>,
}

struct Recording {
    lease_end: Instant,
    /// Every event after this time is in `records`.
    complete_after_us: u64,
    records: VecDeque<TraceRecord>,
}

impl Recording {
    fn last_us(&self) -> u64 {
        let last = self.records.back();
        last.map_or(self.complete_after_us, |record| record.time_us)
    }
}

impl Trace {
    /// Returns the records after `after_us`, or all that are kept, and records for another [`LEASE`].
    pub(crate) fn read(&self, after_us: Option<u64>) -> TracePage {
        let mut recording = lock(&self.recording);
        let lease_end = Instant::now() + LEASE;
        let recording = recording.get_or_insert_with(|| Recording {
            lease_end,
            complete_after_us: wall_us(),
            records: VecDeque::new(),
        });
        recording.lease_end = lease_end;
        self.on.store(true, Ordering::Relaxed);
        let mut page = TracePage::default();
        page.next = recording.last_us();
        // A position in the future comes from before a restart and a clock step.
        let known = after_us.filter(|us| (recording.complete_after_us..=page.next).contains(us));
        page.missed = known != after_us;
        let is_new = |record: &&TraceRecord| known.is_none_or(|us| record.time_us > us);
        page.records = recording.records.iter().filter(is_new).cloned().collect();
        page
    }

    /// Calls `make` only while somebody watches.
    fn record(&self, make: impl FnOnce() -> Option<TraceRecord>) {
        if !self.on.load(Ordering::Relaxed) {
            return;
        }
        let made = make();
        let mut slot = lock(&self.recording);
        slot.take_if(|recording| recording.lease_end <= Instant::now());
        let Some(recording) = slot.as_mut() else {
            return self.on.store(false, Ordering::Relaxed);
        };
        let Some(mut record) = made else { return };
        record.time_us = wall_us().max(recording.last_us() + 1);
        if recording.records.len() == RECORDS_MAX
            && let Some(dropped) = recording.records.pop_front()
        {
            recording.complete_after_us = dropped.time_us;
        }
        recording.records.push_back(record);
    }

    /// Records a frame that this node signed or verified, unless it is a heartbeat. Without a `peer`, a received frame
    /// is taken to come from its author. `count` reads the node's counter for the frame's kind.
    pub(crate) fn frame(
        &self,
        event: TraceEvent,
        peer: Option<Token>,
        frame: &[u8],
        count: impl FnOnce(Kind) -> Option<u64>,
    ) {
        self.record(|| {
            let heading = Heading::read(frame).filter(|it| it.kind != Kind::Heartbeat)?;
            let mut record = of_message(event, &Heading::unverified_message(frame)?);
            // Trade messages and the others are numbered separately.
            let channel = if heading.is_causal() { "" } else { "c" };
            let (author, boot) = (heading.sender, heading.incarnation);
            record.id = Some(format!("{author}-{boot}-{channel}{}", heading.sequence));
            let author = (event == TraceEvent::Receive).then_some(author);
            record.peer = peer.or(author).map(|token| token.0);
            record.count = count(heading.kind);
            Some(record)
        });
    }

    /// Records a step of an election.
    pub(crate) fn election(&self, event: TraceEvent, term: Term) {
        self.record(|| {
            let mut record = of_event(event);
            record.term = Some(term.0);
            Some(record)
        });
    }

    /// Records the failure detector's verdicts, and this node becoming the leader.
    pub(crate) fn notice(&self, notice: &Notice) {
        let (event, peer) = match *notice {
            Notice::Suspected(peer) => (TraceEvent::Suspected, peer),
            Notice::Failed(peer) => (TraceEvent::Failed, peer),
            Notice::Alive(peer) => (TraceEvent::Alive, peer),
            Notice::Leading(term) => return self.election(TraceEvent::Leader, term),
            _ => return,
        };
        self.record(|| {
            let mut record = of_event(event);
            record.peer = Some(peer.0);
            Some(record)
        });
    }

    /// Records that a message waits. `find` returns it and what it waits for; `delivered` is this node's clock.
    pub(crate) fn held<'a>(
        &self,
        delivered: &Clock,
        find: impl FnOnce() -> Option<(&'a Message, Vec<(Token, Tick)>)>,
    ) {
        self.record(|| {
            let (message, missing) = find()?;
            let mut record = of_message(TraceEvent::Held, message);
            record.delivered = Some(entries(delivered.iter()));
            record.waits_for = Some(entries(missing));
            Some(record)
        });
    }

    /// Records the causal delivery of a trade's offer or answer.
    pub(crate) fn delivered(&self, kind: Kind, trade: TradeId) {
        self.record(|| {
            let mut record = of_event(TraceEvent::Delivered);
            record.kind = Some(kind.name().to_owned());
            record.trade = Some(trade.to_string());
            Some(record)
        });
    }
}

fn wall_us() -> u64 {
    (wall_seconds() * 1e6) as u64
}

fn of_event(event: TraceEvent) -> TraceRecord {
    let mut record = TraceRecord::default();
    record.event = event;
    record
}

fn of_message(event: TraceEvent, message: &Message) -> TraceRecord {
    let mut record = of_event(event);
    record.kind = Some(message.kind().name().to_owned());
    record.clock = message.clock().map(|clock| entries(clock.iter()));
    match message {
        Message::Election { term, .. }
        | Message::Ok { term, .. }
        | Message::Coordinator { term, .. }
        | Message::BallotRefused { term, .. }
        | Message::CallElection { term }
        | Message::HandOver { term, .. } => record.term = Some(term.0),
        Message::BallotRequest { ballot, .. }
        | Message::Ballot { ballot, .. }
        | Message::Certificate { ballot, .. } => record.term = Some(ballot.term.0),
        Message::TradeRequest(request) => record.trade = Some(request.offer.id.to_string()),
        Message::TradeConfirm(confirm) => record.trade = Some(confirm.offer.id.to_string()),
        Message::Heartbeat(_)
        | Message::Join(_)
        | Message::JoinResponse(_)
        | Message::Leave
        | Message::CausalAsk(_)
        | Message::CausalBase { .. } => {}
    }
    record
}

fn entries(ticks: impl IntoIterator<Item = (Token, Tick)>) -> Vec<ClockEntry> {
    let entry = |(token, tick): (Token, Tick)| ClockEntry {
        token_id: token.0,
        incarnation: tick.incarnation.0,
        sequence: tick.sequence,
    };
    ticks.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::signed::FrameSigner;
    use synod_wire::{ClusterId, Hash, Incarnation, SessionKey};

    fn terms(page: &TracePage) -> Vec<u64> {
        page.records.iter().filter_map(|it| it.term).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_recorded_or_kept_without_a_lease() {
        let trace = Trace::default();
        trace.record(|| panic!("nobody watches"));
        let first = trace.read(None);
        assert!(first.records.is_empty() && !first.missed);
        tokio::time::advance(LEASE / 2).await;
        trace.election(TraceEvent::Elect, Term(1));
        let second = trace.read(Some(first.next));
        assert_eq!((terms(&second), second.missed), (vec![1], false));
        assert!(trace.read(Some(second.next)).records.is_empty());

        tokio::time::advance(LEASE).await;
        trace.election(TraceEvent::Elect, Term(2));
        trace.record(|| panic!("the lease has ended"));
        assert!(lock(&trace.recording).is_none());
        let third = trace.read(Some(first.next - 1));
        assert!(third.records.is_empty() && third.missed);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_the_newest_records_and_learns_that_it_missed_some() {
        let (trace, full) = (Trace::default(), RECORDS_MAX as u64);
        let start = trace.read(None).next;
        (1..=full).for_each(|term| trace.election(TraceEvent::Elect, Term(term)));
        let all = trace.read(Some(start));
        assert!(!all.missed && all.records.is_sorted_by(|a, b| a.time_us < b.time_us));
        trace.election(TraceEvent::Elect, Term(full + 1));
        for position in [start, u64::MAX] {
            let page = trace.read(Some(position));
            assert_eq!(
                (terms(&page), page.missed),
                ((2..=full + 1).collect(), true)
            );
        }
        assert!(!trace.read(Some(all.records[0].time_us)).missed);
    }

    #[tokio::test(start_paused = true)]
    async fn a_send_and_its_receive_share_an_id() {
        let (trace, key) = (Trace::default(), SessionKey::from_bytes(&[7; 32]).unwrap());
        let mut frame_signer = FrameSigner::new(ClusterId(Hash::ZERO), Token(2), Incarnation(5));
        let call = Message::CallElection { term: Term(9) };
        let [first, second] = [(); 2].map(|()| frame_signer.sign(&key, None, &call));
        trace.read(None);
        trace.frame(TraceEvent::Send, None, &first, |_| Some(1));
        trace.frame(TraceEvent::Receive, None, &first, |_| Some(1));
        trace.frame(TraceEvent::Send, Some(Token(3)), &second, |_| Some(2));
        let page = trace.read(None);
        let seen = page.records.iter();
        let seen: Vec<_> = seen
            .map(|it| (it.id.as_deref().unwrap(), it.peer, it.count))
            .collect();
        let expected = [
            ("2-5-c0", None, Some(1)),
            ("2-5-c0", Some(2), Some(1)),
            ("2-5-c1", Some(3), Some(2)),
        ];
        assert_eq!((seen, terms(&page)), (expected.to_vec(), vec![9; 3]));
    }
}
