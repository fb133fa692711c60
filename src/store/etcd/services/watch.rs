//! The Watch service. One task serves a stream and all its watchers, so its responses have one order.

use super::convert;
use crate::admission::Limit;
use crate::call::{Call, Consistency};
use crate::error::Result;
use crate::pb::{self, FilterType};
use crate::store::Store;
use crate::transport::{Protocol, Reader, Sender};
use crate::watchers::{Batch, Subscription};
use bytes::Bytes;
use prost::Message as _;
use std::collections::BTreeMap;
use synod_kv::{Action, KeyRange, WatchCursor};
use tokio::time::{Instant, MissedTickBehavior};

/// The id of a response that concerns no single watcher.
const NO_WATCHER: i64 = -1;
/// The size at which events are split into several responses. A revision is split only into fragments.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
/// dstack's gateway cuts a connection after ten idle minutes, and HTTP/1.1 has no pings. So a JSON stream reports
/// progress after this many silent progress intervals. White space would break clients that parse each chunk.
const SILENT_INTERVALS_MAX: u32 = 8;

struct Stream<'a> {
    call: &'a Call,
    log: Store<'a>,
    output: Sender,
    subscription: Subscription<'a>,
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    /// The compacted revision that the stream has dealt with.
    compacted: i64,
    silent_intervals: u32,
}

struct Watcher {
    start_revision: i64,
    /// The earliest revision that the client might ask for after a reconnect.
    resumes_at: i64,
    wants_fragments: bool,
    wants_progress: bool,
    /// Whether it has had an event since the last round of progress notifications.
    had_events: bool,
}

pub(crate) async fn watch(call: &Call, mut input: Reader, output: Sender) -> Result<()> {
    let log = call.log().await?;
    let mut compactions = call.scope().hub.compacted.subscribe();
    let mut auth = call.shared.auth.subscribe();
    let mut stream = Stream {
        call,
        log,
        output,
        subscription: Subscription::new(&call.scope().hub, &call.ticket, log),
        watchers: BTreeMap::new(),
        next_id: 0,
        silent_intervals: 0,
        compacted: log.read_local(|kv| kv.compacted_revision()),
    };
    let interval = call.shared.settings.progress_interval;
    let mut progress = tokio::time::interval_at(Instant::now() + interval, interval);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_input = true;
    loop {
        tokio::select! {
            biased;
            Ok(()) = auth.changed(), if call.access.identity().is_some() => stream.enforce_permissions().await?,
            _ = progress.tick() => stream.notify_progress().await?,
            Ok(()) = compactions.changed() => stream.keep_resumable().await?,
            request = input.next(), if has_input => match request? {
                Some(request) => stream.serve(request).await?,
                // A client of the gateway sends its requests, and then only reads.
                None => has_input = false,
            },
            () = stream.subscription.until_active() => {}
        }
        // One batch follows each request, so that neither requests nor events can starve the other.
        if let Some(id) = stream.subscription.take_next_active() {
            stream.deliver(id, i64::MAX).await?;
        }
    }
}

impl Stream<'_> {
    async fn serve(&mut self, request: pb::WatchRequest) -> Result<()> {
        if let Some(create) = request.create_request {
            self.create(create).await?;
        }
        if let Some(cancel) = request.cancel_request {
            self.cancel(cancel.watch_id, "").await?;
        }
        if request.progress_request.is_some() {
            self.report_progress().await?;
        }
        Ok(())
    }

    fn revision(&self) -> i64 {
        self.log.read_local(|kv| kv.revision())
    }

    fn response(&self, watch_id: i64, revision: i64) -> pb::WatchResponse {
        pb::WatchResponse {
            header: self.call.header(revision),
            watch_id,
            ..Default::default()
        }
    }

    async fn send(&mut self, response: pb::WatchResponse) -> Result<()> {
        self.silent_intervals = 0;
        self.output.send(response).await
    }

    async fn create(&mut self, request: pb::WatchCreateRequest) -> Result<()> {
        self.call.read(Consistency::Serializable).await?;
        let key = match request.key.is_empty() {
            true => Bytes::from_static(&[0]),
            false => request.key.clone(),
        };
        let range = KeyRange::new(key, request.range_end.clone());
        let is_permitted = is_permitted(self.call.require(Action::Read(&range)).await)?;
        let revision = self.revision();
        let added = match is_permitted {
            true => self.add(range, &request, revision),
            false => Err(DENIED),
        };
        let mut response = self.response(added.unwrap_or(NO_WATCHER), revision);
        response.created = true;
        if let Err(reason) = added {
            (response.canceled, response.cancel_reason) = (true, reason.to_owned());
        }
        self.send(response).await
    }

    /// Returns the watcher's id, or the reason for refusing it.
    fn add(
        &mut self,
        range: KeyRange,
        request: &pb::WatchCreateRequest,
        revision: i64,
    ) -> std::result::Result<i64, &'static str> {
        if !matches!(range.end[..], [] | [0]) && range.end <= range.key {
            return Err("mvcc: watcher range is empty");
        }
        if self.watchers.len() >= self.call.shared.settings.stream_watchers_max as usize {
            return Err(self.too_many_watchers());
        }
        let id = match request.watch_id {
            0 => self.unused_id(),
            id if self.watchers.contains_key(&id) => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream");
            }
            id => id,
        };
        let start_revision = match request.start_revision {
            0 => revision + 1,
            start => start,
        };
        let mut cursor = WatchCursor::new(range, start_revision);
        cursor.prev_kv = request.prev_kv;
        cursor.no_put = request.filters.contains(&(FilterType::NoPut as i32));
        cursor.no_delete = request.filters.contains(&(FilterType::NoDelete as i32));
        if !self.subscription.add(id, cursor) {
            return Err(self.too_many_watchers());
        }
        let watcher = Watcher {
            start_revision,
            // Go's client resumes such a watcher at the revision of its creation.
            resumes_at: start_revision - i64::from(request.start_revision == 0),
            wants_fragments: request.fragment,
            wants_progress: request.progress_notify,
            had_events: false,
        };
        self.watchers.insert(id, watcher);
        Ok(id)
    }

    fn too_many_watchers(&self) -> &'static str {
        self.call.shared.admission.refuse(Limit::Watchers);
        Limit::Watchers.message()
    }

    fn unused_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// As in etcd, an unknown id gets no response.
    async fn cancel(&mut self, id: i64, reason: &str) -> Result<()> {
        if self.watchers.remove(&id).is_none() {
            return Ok(());
        }
        self.subscription.remove(id);
        let mut response = self.response(id, self.revision());
        (response.canceled, response.cancel_reason) = (true, reason.to_owned());
        self.send(response).await
    }

    fn may_read(&self, id: i64) -> Result<bool> {
        is_permitted(
            self.call
                .check(self.log, Action::Read(self.subscription.range(id))),
        )
    }

    /// Cancels the watchers that have lost their permission. Their silence would show that their keys have not changed.
    async fn enforce_permissions(&mut self) -> Result<()> {
        for id in Vec::from_iter(self.watchers.keys().copied()) {
            if !self.may_read(id)? {
                self.cancel(id, DENIED).await?;
            }
        }
        Ok(())
    }

    /// Sends the next batch of an active watcher's events, up to revision `limit`.
    async fn deliver(&mut self, id: i64, limit: i64) -> Result<()> {
        // A slow watcher leaves its events in the store until its client wants them.
        self.output.ready(None).await?;
        let (events, revision, memory) = match self.subscription.read(id, limit).await {
            Batch::Events { events, .. } if events.is_empty() => return Ok(()),
            Batch::Events {
                events,
                revision,
                memory,
            } => (events, revision, memory),
            Batch::Compacted { oldest_revision } => {
                self.watchers.remove(&id);
                let mut response = self.response(id, 0);
                (response.canceled, response.compact_revision) = (true, oldest_revision);
                return self.send(response).await;
            }
        };
        // This follows the read, so it sees every revocation that precedes one of the events.
        if !self.may_read(id)? {
            drop((events, memory));
            return self.cancel(id, DENIED).await;
        }
        let watcher = self.watchers.get_mut(&id).expect("it was just read");
        watcher.had_events = true;
        watcher.resumes_at = events.last().map_or(revision, |it| it.kv.mod_revision) + 1;
        let events = events.into_iter().map(convert::event).collect();
        let mut parts = split(events, watcher.wants_fragments)
            .into_iter()
            .peekable();
        while let Some(events) = parts.next() {
            let (count, last) = (events.len(), events.last().map_or(0, revision_of));
            let next = parts.peek().and_then(|part| part.first()).map(revision_of);
            // A header is never ahead of an event that is still to come.
            let mut response = self.response(id, next.map_or(revision, |_| last));
            (response.events, response.fragment) = (events, next == Some(last));
            self.output.ready(memory.as_ref()).await?;
            self.send(response).await?;
            self.call.shared.events_sent.add(count as u64);
        }
        Ok(())
    }

    /// Returns a revision such that every watcher has been sent all events up to it, and no later one.
    async fn synchronize(&mut self) -> Result<i64> {
        let revision = self.revision();
        loop {
            let behind = self.subscription.behind(revision).await;
            if behind.is_empty() {
                return Ok(revision);
            }
            for id in behind {
                self.deliver(id, revision).await?;
            }
        }
    }

    /// Clients resume from the reported revision. As in etcd, there is no response while a watcher starts later.
    async fn report_progress(&mut self) -> Result<()> {
        self.call.read(Consistency::Serializable).await?;
        let revision = self.synchronize().await?;
        if self
            .watchers
            .values()
            .any(|it| it.start_revision > revision + 1)
        {
            return Ok(());
        }
        self.send(self.response(NO_WATCHER, revision)).await
    }

    /// Reports progress to the watchers whose clients would resume in compacted history, or in the older half of the
    /// rest, which goes next. They have not asked for it, so it happens only after a compaction.
    async fn keep_resumable(&mut self) -> Result<()> {
        let compacted = self.log.read_local(|kv| kv.compacted_revision());
        if std::mem::replace(&mut self.compacted, compacted) == compacted {
            return Ok(());
        }
        // This cancels every watcher that may have missed an event.
        let revision = self.synchronize().await?;
        let mut quiet = Vec::new();
        for (id, watcher) in &mut self.watchers {
            let is_welcome = watcher.wants_progress || !self.call.rejects_progress;
            if is_welcome && watcher.resumes_at < compacted.midpoint(revision) {
                watcher.resumes_at = revision;
                quiet.push(*id);
            }
        }
        for id in quiet {
            self.send(self.response(id, revision)).await?;
        }
        Ok(())
    }

    async fn notify_progress(&mut self) -> Result<()> {
        self.silent_intervals = self.silent_intervals.saturating_add(1);
        let is_due =
            self.call.protocol == Protocol::Json && self.silent_intervals >= SILENT_INTERVALS_MAX;
        if !is_due && !self.watchers.values().any(|watcher| watcher.wants_progress) {
            return Ok(());
        }
        let revision = self.synchronize().await?;
        let mut idle = Vec::new();
        for (id, watcher) in &mut self.watchers {
            let had_events = std::mem::take(&mut watcher.had_events);
            let is_wanted = watcher.wants_progress && !had_events || is_due && idle.is_empty();
            if is_wanted && watcher.start_revision <= revision + 1 {
                watcher.resumes_at = watcher.resumes_at.max(revision);
                idle.push(*id);
            }
        }
        for id in idle {
            self.send(self.response(id, revision)).await?;
        }
        Ok(())
    }
}

/// A missing permission concerns one watcher. Any other error, such as an ended session, ends the stream.
fn is_permitted(checked: Result<()>) -> Result<bool> {
    match checked {
        Err(why) if why.code == tonic::Code::PermissionDenied => Ok(false),
        checked => checked.map(|()| true),
    }
}

fn revision_of(event: &pb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Groups events into responses. Only a single event, or a revision that may not be split, exceeds the size limit.
fn split(events: Vec<pb::Event>, may_fragment: bool) -> Vec<Vec<pb::Event>> {
    let (mut lens, mut bytes) = (Vec::new(), 0);
    for unit in events.chunk_by(|a, b| !may_fragment && revision_of(a) == revision_of(b)) {
        let unit_bytes: usize = unit.iter().map(pb::Event::encoded_len).sum();
        bytes += unit_bytes;
        match lens.last_mut() {
            Some(len) if bytes <= RESPONSE_BYTES_MAX => *len += unit.len(),
            _ => {
                lens.push(unit.len());
                bytes = unit_bytes;
            }
        }
    }
    let mut events = events.into_iter();
    let part = |len| events.by_ref().take(len).collect();
    lens.into_iter().map(part).collect()
}
