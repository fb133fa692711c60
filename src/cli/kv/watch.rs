//! `synod kv watch`: prints each change once and in order, and resumes after a lost connection.

use super::print::Printer;
use anyhow::ensure;
use std::convert::Infallible;
use std::time::Duration;
use synod_command::gateway::{self, Error, Gateway};
use synod_command::keys::Keys;
use synod_command::output;
use synod_etcd::pb;

/// A node reports progress to an idle watcher at least once a minute.
const SILENCE_MAX: Duration = Duration::from_secs(90);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// About five minutes of refused connections, which is enough for a CVM to restart.
const RECONNECTS_MAX: u32 = 150;

/// The first event that has not been printed.
#[derive(Debug, Default)]
struct Position {
    /// 0 until the node has said where the watch starts.
    revision: i64,
    /// The events of `revision` that have been printed. A large revision arrives in fragments.
    printed: usize,
    /// The events of `revision` that the current connection has delivered.
    received: usize,
}

impl Position {
    /// Moves past a response, and returns its events that are new.
    fn advance(&mut self, response: pb::WatchResponse) -> Vec<pb::Event> {
        let header = response.header.map_or(0, |header| header.revision);
        let is_progress = response.events.is_empty() && !response.created;
        if response.created {
            self.received = 0;
        }
        if is_progress || (response.created && self.revision == 0) {
            self.move_to(header.saturating_add(1));
        }
        let (mut events, has_events) = (Vec::new(), !response.events.is_empty());
        for event in response.events {
            self.move_to(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
            self.received += 1;
            if self.received > self.printed {
                self.printed = self.received;
                events.push(event);
            }
        }
        if has_events && !response.fragment {
            self.move_to(self.revision.saturating_add(1));
        }
        events
    }

    fn move_to(&mut self, revision: i64) {
        if revision > self.revision {
            (self.revision, self.printed, self.received) = (revision, 0, 0);
        }
    }
}

struct Watch<'a> {
    gateway: &'a Gateway,
    keys: &'a Keys,
    position: Position,
    /// Failures since the watch was last created. `None` before that: a wrong address is not worth retrying.
    failures: Option<u32>,
}

/// Runs until it fails. A `revision` of 0 starts with the next change.
pub(super) async fn follow(
    gateway: &Gateway,
    keys: &Keys,
    revision: i64,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let mut watch = Watch {
        gateway,
        keys,
        position: Position::default(),
        failures: None,
    };
    watch.position.move_to(revision);
    loop {
        let Err(why) = watch.stream(out).await;
        let is_transient = why.downcast_ref().is_some_and(Error::is_transient);
        let Some(failures) = watch.failures.filter(|_| is_transient) else {
            return Err(why);
        };
        let revision = watch.position.revision;
        if failures == RECONNECTS_MAX {
            let advice = format!("the watch gave up. Continue it with --rev {revision}");
            return Err(why.context(advice));
        }
        if failures == 0 {
            let why = output::told(&why);
            output::warn(&format!("synod: {why}. Resuming at revision {revision}."));
        }
        watch.failures = Some(failures + 1);
        let backoff = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures));
        tokio::time::sleep(backoff.min(BACKOFF_MAX)).await;
    }
}

impl Watch<'_> {
    /// Prints the events of one connection.
    async fn stream(&mut self, out: &mut Printer) -> anyhow::Result<Infallible> {
        let (key, range_end) = self.keys.bounds();
        let request = pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: self.position.revision,
            progress_notify: true,
            fragment: true,
            ..Default::default()
        };
        let mut lines = self.gateway.watch(request).await?;
        loop {
            let line = tokio::time::timeout(SILENCE_MAX, lines.next()).await;
            let line = line.ok().flatten().ok_or(Error::Disconnected)?;
            let response = gateway::watch_response(&line)?;
            ensure!(
                response.compact_revision == 0,
                "the history before revision {} has been compacted, so changes since revision {} may be missing. Read \
                 the keys again, and start a new watch",
                response.compact_revision,
                self.position.revision
            );
            ensure!(
                !response.canceled,
                "the node cancelled the watch: {}",
                output::plain(&response.cancel_reason)
            );
            self.failures = Some(0);
            for event in self.position.advance(response) {
                let entry = event.kv.clone().unwrap_or_default();
                match event.kind == pb::EventType::Delete as i32 {
                    true => out.record(&event, &[b"DELETE", &entry.key, b""])?,
                    false => out.record(&event, &[b"PUT", &entry.key, &entry.value])?,
                }
            }
            out.flush()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns the `version` of each new event.
    fn advance(position: &mut Position, response: Value) -> Vec<i64> {
        let events = position.advance(serde_json::from_value(response).unwrap());
        let versions = events.into_iter().map(|event| event.kv.unwrap().version);
        versions.collect()
    }

    #[test]
    fn a_watch_resumes_inside_a_revision_without_a_gap_or_a_duplicate() {
        let event =
            |revision: i64, id: i64| json!({"kv": {"mod_revision": revision, "version": id}});
        let created = |revision: i64| json!({"created": true, "header": {"revision": revision}});
        let mut position = Position::default();
        advance(&mut position, created(4));
        assert_eq!(position.revision, 5);

        let first = json!({"events": [event(6, 1), event(7, 2), event(7, 3)], "fragment": true});
        assert_eq!(advance(&mut position, first), [1, 2, 3]);
        advance(&mut position, created(20));
        assert_eq!(position.revision, 7);
        let repeated = json!({"events": [event(7, 2)], "fragment": true});
        assert!(advance(&mut position, repeated).is_empty());
        let rest = json!({"events": [event(7, 3), event(7, 4), event(9, 5)]});
        assert_eq!(advance(&mut position, rest), [4, 5]);
        assert_eq!(position.revision, 10);

        advance(&mut position, json!({"header": {"revision": 20}}));
        assert_eq!(position.revision, 21);
    }
}
