//! The thread that commits. While the cluster is behind, it keeps the program frozen and waits for the owner.

use super::context::Context;
use super::filling::Setback;
use super::wording;
use crate::failure::Exit;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use synod_mount::Served;
use synod_volume::recovery::Stall;
use synod_volume::upkeep::Audit;
use synod_volume::{Access, Error, Volume, Writer};
use tokio::sync::watch;

const IDLE_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a clean stop waits for deletes. The next run takes what is left for orphans, and keeps it for a month.
const DELETES_WAIT: Duration = Duration::from_secs(2);
/// The writers that a commit has released get this share of its duration to join the next one, as long as they keep coming.
const GATHER_DIVISOR: u32 = 2;
const GATHER_MAX: Duration = Duration::from_millis(40);
/// They count as no longer coming after this share of that time.
const GAP_DIVISOR: u32 = 4;
pub(super) const REPAIRED: &str = "warning: stored records were missing or changed, and are written again. Unless the \
    cluster was just recovered or restored, a node may be compromised";

/// What the committer shares with guard's other threads.
#[derive(Default)]
pub(super) struct Progress {
    /// How many checks of the counter have been asked for, and up to which one a commit has begun since and succeeded.
    pub asked: AtomicU64,
    pub confirmed: watch::Sender<u64>,
    pub is_finishing: AtomicBool,
    pub finished: watch::Sender<bool>,
    pub commits: AtomicU64,
    pub commit_micros: AtomicU64,
}

pub(super) struct Committer {
    context: Arc<Context>,
    served: Arc<Served>,
    progress: Arc<Progress>,
    writer: Writer,
    /// The last warning, while commits fail.
    reported: Option<String>,
    stall: Stall,
}

impl Committer {
    pub(super) fn new(
        context: Arc<Context>,
        served: Arc<Served>,
        progress: Arc<Progress>,
        writer: Writer,
    ) -> Self {
        Self {
            context,
            served,
            progress,
            writer,
            reported: None,
            stall: Stall::default(),
        }
    }

    pub(super) fn run(mut self) -> Result<(), Error> {
        let mut took = Duration::ZERO;
        while !self.context.session.has_stopped() {
            if self.progress.is_finishing.load(Ordering::SeqCst) {
                return self.finish();
            }
            if !self.served.wait(IDLE_WAIT, Volume::wants_commit_now) {
                continue;
            }
            let limit = GATHER_MAX.min(took / GATHER_DIVISOR);
            self.served.gather(limit / GAP_DIVISOR, limit);
            let started = Instant::now();
            self.persist(|writer, served| writer.commit(served))?;
            took = started.elapsed();
            self.progress.commits.fetch_add(1, Ordering::Relaxed);
            let micros = took.as_micros().try_into().unwrap_or(0);
            self.progress
                .commit_micros
                .fetch_add(micros, Ordering::Relaxed);
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.persist(|writer, served| writer.flush(served))?;
        self.checkpoint()?;
        // This is the last chance to repair objects from memory.
        if Audit::default().step(&*self.served, &self.context.ports)? {
            tracing::info!("{REPAIRED}");
        }
        // A summary without a holder tells the nodes that the volume was stopped on purpose.
        if !self.context.session.status.has_failed() {
            self.context.nodes.unpublish_holder();
        }
        self.persist(|writer, served| writer.finish(served))?;
        self.progress.finished.send_replace(true);
        Ok(())
    }

    /// Brings the bucket up to date before a clean stop, unless it is failing or too slow.
    fn checkpoint(&mut self) -> Result<(), Error> {
        let Some(packs) = self.context.packs.clone() else {
            return Ok(());
        };
        let deadline = Instant::now() + self.context.stop_timeout;
        while !self.served.with(Volume::request_last_checkpoint) {
            if Instant::now() > deadline
                || packs.outages.is_failing()
                || self.context.session.has_stopped()
            {
                tracing::warn!(
                    "the last checkpoint has not reached the bucket, so only the cluster may have the latest writes"
                );
                return Ok(());
            }
            self.served
                .wait(IDLE_WAIT, |it| it.wants_commit() || it.is_in_bucket());
            if self.served.with(|it| it.wants_commit()) {
                self.persist(|writer, served| writer.commit(served))?;
            }
        }
        self.served
            .wait(DELETES_WAIT.min(self.context.stop_timeout), |it| {
                it.pending_deletes() == 0
            });
        Ok(())
    }

    /// Repeats a write until it succeeds, or this copy has been replaced.
    fn persist(
        &mut self,
        write: impl Fn(&mut Writer, &Served) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let progress = Arc::clone(&self.progress);
        loop {
            let asked = progress.asked.load(Ordering::SeqCst);
            match write(&mut self.writer, &self.served) {
                Ok(()) => {
                    self.resume();
                    progress
                        .confirmed
                        .send_if_modified(|it| std::mem::replace(it, asked) != asked);
                    // A check that was asked for meanwhile may have taken this commit for its own.
                    if progress.asked.load(Ordering::SeqCst) != asked {
                        self.served.with(Volume::refresh);
                    }
                    return Ok(());
                }
                Err(Error::Behind) if self.seek_approval()? => continue,
                Err(Error::Behind) => {}
                Err(Error::Full) => {
                    self.report(format!("{}. Commits wait until then", Error::Full))
                }
                Err(why) => return Err(why),
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Returns whether the owner has approved.
    fn seek_approval(&mut self) -> Result<bool, Error> {
        let context = Arc::clone(&self.context);
        let (obstacle, reading) = self.writer.obstacle().expect("the cluster is behind");
        let reason = wording::frozen(obstacle, reading);
        if self.reported.is_none() {
            context.session.status.set_blocked(Some(reason.clone()));
        }
        let message = match self
            .stall
            .resolve(&*context, &mut self.writer, &*self.served)
        {
            Ok(()) => {
                self.reported = Some(reason);
                return Ok(true);
            }
            Err(Setback::Changed | Setback::Damaged(_)) => reason,
            Err(Setback::Failed(why)) if why.exit == Exit::NeedsApproval => why.message,
            Err(Setback::Full) => return Err(context.session.stop(Error::Full.into())),
            Err(Setback::Failed(why)) => return Err(context.session.stop(why)),
        };
        context.session.status.set_blocked(Some(message.clone()));
        self.report(message);
        Ok(false)
    }

    fn report(&mut self, message: String) {
        if self.reported.as_ref() != Some(&message) {
            tracing::info!("{message}");
            self.reported = Some(message);
        }
    }

    fn resume(&mut self) {
        if self.reported.take().is_some() {
            tracing::info!("the cluster has all of this copy's writes");
            self.stall.end(&*self.context);
            self.context.session.status.set_blocked(None);
        }
    }
}
