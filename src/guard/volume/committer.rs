//! The thread that commits. While the cluster is behind, it keeps the program frozen and waits for the owner.

use super::consent::explain;
use super::context::Context;
use crate::approval::Purpose;
use crate::failure::say;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use synod_mount::served::Served;
use synod_volume::upkeep::{self, Audit};
use synod_volume::{Error, Volume, Writer};
use tokio::sync::watch;

const IDLE_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The writers that a commit has released get this share of its duration to join the next one.
const GATHER_DIVISOR: u32 = 8;
const GATHER_MAX: Duration = Duration::from_millis(10);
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
    /// Whether the disk has this copy's data.
    is_saved: bool,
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
            is_saved: false,
        }
    }

    pub(super) fn run(mut self) -> Result<(), Error> {
        let mut took = Duration::ZERO;
        while !self.context.session.has_stopped() {
            if self.progress.is_finishing.load(Ordering::SeqCst) {
                return self.finish();
            }
            if !self.served.wait(IDLE_WAIT, Volume::wants_commit) {
                continue;
            }
            self.served.gather(GATHER_MAX.min(took / GATHER_DIVISOR));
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
        // This is the last chance to repair objects from memory.
        if Audit::default().step(&*self.served, &self.context.ports)? {
            say(REPAIRED);
        }
        self.context.nodes.unpublish_holder();
        self.persist(|writer, served| writer.finish(served))?;
        self.progress.finished.send_replace(true);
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
                        synod_volume::Access::with(&*self.served, Volume::refresh);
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
        let reason = format!(
            "{} The program is frozen, and this copy keeps its data.",
            explain(obstacle, reading)
        );
        let question = context.question(Purpose::Replace, reading, self.writer.note().digest());
        if self.reported.is_none() {
            context.session.status.set_blocked(Some(reason.clone()));
        }
        if !self.is_saved {
            self.is_saved = self
                .writer
                .save(&*self.served)
                .is_some_and(|it| context.disk.save(&it));
        }
        let message = match context.ask(&reason, &[question]) {
            Err(refusal) => refusal.message,
            Ok(_) => match upkeep::check_packs(&*self.served, &context.ports, None) {
                Ok(()) => {
                    self.writer.approve();
                    self.reported = Some(reason);
                    return Ok(true);
                }
                Err(why @ Error::Damaged(_)) => {
                    format!("{reason} It cannot store it again, because {why}.")
                }
                Err(why) => return Err(why),
            },
        };
        context.session.status.set_blocked(Some(message.clone()));
        self.report(message);
        Ok(false)
    }

    fn report(&mut self, message: String) {
        if self.reported.as_ref() != Some(&message) {
            say(&message);
            self.reported = Some(message);
        }
    }

    fn resume(&mut self) {
        if self.reported.take().is_some() {
            say("the cluster has all of this copy's writes");
            if std::mem::take(&mut self.is_saved) {
                self.context.disk.forget();
            }
            self.context.session.status.set_blocked(None);
        }
    }
}
