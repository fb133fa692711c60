//! Repairs a running log in place. Each attempt checks all files, fetches what is damaged and writes it back.
//! [`super::damage`] says what follows if no peer supplies the bytes.

mod attempts;
mod sources;
mod supply;

pub(crate) use attempts::Attempts;
pub(crate) use sources::{Sources, call};
pub(crate) use supply::Supplier;

use super::error::refuse_stopped;
use super::{Inner, Log, Role};
use crate::fencing::Refusal;
use crate::format::repair::{Fetch, Fetched, SourceStatus};
use crate::runtime::run_blocking;
use crate::storage::disk::{DamagedSegment, Replacement, purge_point};
use crate::storage::is_damage;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::Hash;
use tokio::time::{Instant, sleep};

/// What an attempt could not repair.
#[derive(Default)]
struct Remaining {
    gaps: Vec<Range<u64>>,
    has_snapshot: bool,
    error: Option<io::Error>,
}

/// Runs until the log is closed or dropped.
pub(super) async fn run(log: Weak<Inner>) {
    let Some(mut closed) = log.upgrade().map(|it| it.closed.subscribe()) else {
        return;
    };
    tokio::select! {
        biased;
        _ = closed.wait_for(|closed| *closed) => {}
        _ = repeat(&log) => {}
    }
}

async fn repeat(weak: &Weak<Inner>) -> Option<()> {
    let (mut damage, mut attempts) = (
        weak.upgrade()?.out.store.watch_damage(),
        Attempts::default(),
    );
    loop {
        damage.wait_for(Option::is_some).await.ok()?;
        let reading = Log(weak.upgrade()?).attempt_repair(&mut attempts).await;
        sleep(attempts.next_pause(reading)).await;
    }
}

impl Log {
    pub(super) async fn serve_fetch(&self, fetch: Fetch) -> Result<Fetched, Refusal> {
        let (log, raft) = (Arc::clone(&self.0), self.status());
        let last = log.out.store.last();
        let status = SourceStatus {
            is_intact: self.damage().is_none() && !self.is_refilling() && last.is_some(),
            leads: (raft.role == Role::Leader).then_some(raft.raft_term),
        };
        let turn = Arc::clone(&log.repair.supplier.turn).acquire_owned().await;
        let answering = run_blocking(move || {
            let (_turn, out) = (turn, &log.out);
            let read = |next, len| out.store.supply(next, len);
            log.repair
                .supplier
                .answer(fetch, (status, last), &out.snapshots, read)
        });
        answering.await.map_err(refuse_stopped)
    }

    /// Returns the time that it took to read the files.
    async fn attempt_repair(&self, attempts: &mut Attempts) -> Duration {
        let (log, out, began) = (Arc::clone(&self.0), &self.0.out, Instant::now());
        let mut members = out.fence.read(|it| {
            let votes = |token| it.seated.is_empty() || it.seated.contains(token);
            std::collections::BTreeMap::from_iter(
                it.incarnations.keys().map(|token| (*token, votes(token))),
            )
        });
        members.remove(&log.token);
        let (mut sources, mut remaining) =
            (Sources::new(&*out.transport, members), Remaining::default());
        let found = run_blocking(move || {
            Ok((
                log.out.store.find_damage()?,
                log.out.snapshots.find_damage()?,
            ))
        })
        .await;
        let reading = began.elapsed();
        let repairing = async {
            let (segments, snapshot) = found?;
            self.0
                .replace_files(segments, snapshot, &mut sources, &mut remaining)
                .await
        };
        remaining.error = repairing.await.err().or(remaining.error);
        if remaining.gaps.is_empty() && !remaining.has_snapshot && remaining.error.is_none() {
            // If the damage has stopped Raft, it stays listed so that the node restarts.
            if self.stop_reason().is_none() {
                *attempts = Attempts::default();
                self.0.finish_repair();
            }
        } else {
            attempts.failed(&remaining.gaps, sources.answers(out.store.vote()).await);
            self.do_without(remaining, attempts).await;
        }
        reading
    }

    async fn do_without(&self, remaining: Remaining, attempts: &Attempts) {
        if let Some(why) = &remaining.error {
            tracing::warn!(%why, "cannot repair the log in place");
        }
        let (store, snapshots) = (self.0.out.store.clone(), &self.0.out.snapshots);
        let snapshot = snapshots.last().filter(|_| !remaining.has_snapshot);
        let is_covered =
            |gap: &Range<u64>| snapshot.is_some_and(|(last, _)| gap.end <= last.index + 1);
        let needs_more = self.0.has_saved_state() && !remaining.gaps.is_empty()
            || attempts.have_outlasted_purge()
            || remaining.error.is_some()
            || !remaining.gaps.iter().all(is_covered);
        store.set_beyond_repair(match attempts.are_futile() {
            true => remaining.gaps.clone(),
            false => Vec::new(),
        });
        self.0.set_unrepaired(
            (needs_more && attempts.keep_failing()).then(|| attempts.answers.intact.clone()),
        );
        if remaining.has_snapshot && (attempts.answers.silent.is_empty() || attempts.keep_failing())
        {
            self.save_state_again();
        }
        // No other member can confirm a saved state, so one that lags depends on the entries.
        if (attempts.are_futile() || attempts.allow_purge() && !self.0.has_saved_state())
            && let Ok(Some((upto, _))) = run_blocking(move || {
                Ok(purge_point(&remaining.gaps, snapshot, |index| {
                    store.at(index)
                }))
            })
            .await
            && let Err(why) = self.0.purge(upto.index + 1).await
        {
            tracing::debug!(%why, "cannot purge the damaged entries");
        }
    }
}

impl Inner {
    /// `snapshot` is the hash of the snapshot, if that is damaged.
    async fn replace_files(
        &self,
        segments: Vec<DamagedSegment>,
        snapshot: Option<Hash>,
        sources: &mut Sources<'_>,
        remaining: &mut Remaining,
    ) -> io::Result<()> {
        let store = self.out.store.clone();
        remaining.has_snapshot = snapshot.is_some();
        // The manifest comes first, because replacing a segment writes to it.
        match run_blocking(move || store.check_files()).await {
            Err(why) if is_damage(&why) => {
                remaining.error = self.out.store.replace(Replacement::Manifest).await.err()
            }
            checked => checked?,
        }
        for mut segment in segments {
            for gap in &mut segment.gaps {
                let (_, cached) = self
                    .out
                    .store
                    .in_memory(gap.indexes().start, gap.indexes().end);
                gap.offer(cached);
                sources.fill(gap).await;
                remaining
                    .gaps
                    .extend((!gap.is_filled()).then(|| gap.indexes()));
            }
            if segment.is_improved()
                && let Err(why) = self.out.store.replace(Replacement::Segment(segment)).await
            {
                remaining.error = Some(why);
            }
        }
        if let Some(hash) = snapshot {
            let snapshots = Arc::clone(&self.out.snapshots);
            let replace = move |copy| snapshots.replace_damaged(copy).map(|()| true);
            let fetching = sources.fetch_snapshot(&self.out.snapshots, (hash, None), replace);
            remaining.has_snapshot = !fetching.await?;
        }
        Ok(())
    }
}
