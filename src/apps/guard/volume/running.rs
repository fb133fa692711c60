//! A mounted volume, and the threads that commit, checkpoint and check it.

use super::committer::{Committer, Progress, REPAIRED};
use super::context::Context;
use super::lag::BucketLag;
use super::metrics::{self, Findings};
use super::stalls;
use super::wording;
use crate::copy::own_name;
use crate::failure::{Exit, Failure};
use crate::lock;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use synod_client::VolumeSummary;
use synod_mount::{CommitOn, FolderModes, Mount, Served};
use synod_volume::recovery::Claimed;
use synod_volume::upkeep::{self, Audit, Scrub};
use synod_volume::{Access, Bucket, Error, HOLD_S, Volume, VolumeId};

const TICK: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const DELETE_PAUSE_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Mounted {
    context: Arc<Context>,
    served: Arc<Served>,
    progress: Arc<Progress>,
    _mount: Mount,
}

impl Mounted {
    pub(super) fn start(
        context: &Arc<Context>,
        claimed: Claimed,
        commit_on: CommitOn,
        folder_modes: Option<FolderModes>,
    ) -> Result<Self, Failure> {
        let (writer, volume) = (claimed.0, claimed.1.into_inner());
        if let Some(packs) = context.packs.as_ref().filter(|_| volume.bucket_bytes() > 0) {
            packs.outlast_failures();
        }
        let mut bucket = Arc::clone(&context.ports.bucket);
        if let Some(packs) = &context.packs {
            bucket = Arc::new(packs.for_mount());
        }
        let served = Served::new(volume, bucket, commit_on, |line| tracing::info!("{line}"));
        served.set_folder_modes(folder_modes);
        if let Some(gate) = &context.session.gate {
            gate.barrier.attach(&served);
        }
        let mounted = Self {
            _mount: Mount::new(&context.dir, Arc::clone(&served))?,
            context: Arc::clone(context),
            served,
            progress: Arc::default(),
        };
        context.session.status.control.set_served(&mounted.served);
        let (progress, findings) = (Arc::clone(&mounted.progress), Arc::new(Findings::default()));
        metrics::register(context, &mounted.served, &progress, &findings);
        mounted.spawn("commit", |context, served| {
            Committer::new(Arc::clone(context), Arc::clone(served), progress, writer).run()
        })?;
        mounted.spawn("tick", |context, served| tick(context, served))?;
        mounted.spawn("checkpoint", |context, served| checkpoint(context, served))?;
        mounted.spawn("delete", |context, served| delete(context, served))?;
        let found = Arc::clone(&findings);
        mounted.spawn("stalls", move |context, served| {
            stalls::watch(context, served, &found)
        })?;
        mounted.spawn("check", move |context, served| {
            check(context, served, &findings)
        })?;
        Ok(mounted)
    }

    fn spawn(
        &self,
        name: &str,
        work: impl FnOnce(&Arc<Context>, &Arc<Served>) -> Result<(), Error> + Send + 'static,
    ) -> std::io::Result<()> {
        let (context, served) = (Arc::clone(&self.context), Arc::clone(&self.served));
        let run = move || {
            let why = match catch_unwind(AssertUnwindSafe(|| work(&context, &served))) {
                Ok(Ok(())) => return,
                Ok(Err(why)) => why.into(),
                Err(_) => Exit::Failed.with("the file system has crashed. Start guard again."),
            };
            // The program is killed before its calls fail, because it might ignore the error.
            context.session.stop(why);
            served.stop();
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(Box::new(run) as Box<dyn FnOnce() + Send>)
            .map(drop)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.served.stop();
    }
}

impl Mounted {
    /// Commits, and returns once that has succeeded. The committer ends the run if it finds a successor instead.
    pub(crate) fn confirm(&self) -> impl Future<Output = ()> + use<> {
        let progress = Arc::clone(&self.progress);
        let number = progress.asked.fetch_add(1, Ordering::SeqCst) + 1;
        self.probe();
        async move {
            // The sender is in `progress`.
            let mut confirmed = progress.confirmed.subscribe();
            let _ = confirmed.wait_for(|it| *it >= number).await;
        }
    }

    pub(crate) fn volume_id(&self) -> VolumeId {
        self.served.with(|it| it.id())
    }

    /// See [`Volume::admit_version`].
    pub(crate) fn admit_version(&self, compose_hash: [u8; 32]) -> bool {
        self.served.with(|it| it.admit_version(compose_hash))
    }

    /// Like [`Self::confirm`], but it does not wait.
    pub(crate) fn probe(&self) {
        self.served.with(Volume::refresh);
    }

    /// Commits everything, after the program has ended.
    pub(crate) async fn finish(&self) {
        let mut finished = self.progress.finished.subscribe();
        self.progress.is_finishing.store(true, Ordering::SeqCst);
        self.served.with(Volume::refresh);
        let _ = finished.wait_for(|it| *it).await;
    }
}

fn tick(context: &Context, served: &Served) -> Result<(), Error> {
    let mut lag = BucketLag::default();
    while !context.session.has_stopped() {
        let (size_bytes, last_snapshot_s) = served.with(|volume| {
            volume.tick(context.ports.keys.now_s());
            (
                volume.data_bytes(),
                volume.snapshots().last().map(|it| it.time_s),
            )
        });
        if context.options.publishes {
            let (last, stored) = served.with(|it| (it.last().0, it.operations_in_bucket()));
            let is_overdue =
                context.packs.is_some() && lag.is_overdue(last, stored, Instant::now());
            context.session.status.set_checkpoint_overdue(is_overdue);
            let summary = VolumeSummary {
                holder: own_name(),
                standbys: context.session.status.standbys(),
                size_bytes,
                last_snapshot_s,
            };
            if context.nodes.publish(summary) {
                served.with(Volume::refresh);
            }
        }
        std::thread::sleep(TICK);
    }
    Ok(())
}

fn checkpoint(context: &Context, served: &Served) -> Result<(), Error> {
    let mut rival_until_s = 0;
    while !context.session.has_stopped() {
        served.wait(TICK, |it| it.wants_checkpoint() || it.wants_publication());
        upkeep::publish_root(served, &context.ports)?;
        let now_s = context.ports.keys.now_s();
        if served.with(Volume::take_rival) {
            rival_until_s = now_s + HOLD_S;
        }
        let conditions = [
            (now_s < rival_until_s).then(|| wording::rival(rival_until_s)),
            served
                .with(|it| it.waits_for_backups())
                .then(wording::waits_for_backups),
        ];
        let conditions = Vec::from_iter(conditions.into_iter().flatten());
        conditions
            .iter()
            .cloned()
            .for_each(|it| context.announce(it));
        context.session.status.set_conditions(conditions);
        if served.with(|it| it.wants_checkpoint()) {
            upkeep::checkpoint(served, &context.ports)?;
        }
    }
    Ok(())
}

/// Deletes garbage on a thread of its own, so that a bucket which refuses that stops no checkpoint.
fn delete(context: &Context, served: &Served) -> Result<(), Error> {
    let mut pause = TICK;
    while !context.session.has_stopped() {
        std::thread::sleep(pause);
        // The owner may be about to choose older data.
        if !context.session.status.is_blocked() {
            let before = served.with(|it| it.pending_deletes());
            let has_progress = upkeep::collect(served, &context.ports)?
                || served.with(|it| it.pending_deletes()) < before;
            pause = if has_progress {
                TICK
            } else {
                DELETE_PAUSE_MAX.min(2 * pause)
            };
        }
    }
    Ok(())
}

fn check(context: &Context, served: &Served, findings: &Findings) -> Result<(), Error> {
    let (mut audit, mut scrub) = (Audit::default(), Scrub::default());
    // This ends the approval for packs that have returned since the last run.
    if served.with(|it| it.has_accepted_losses()) {
        scrub.step(served, &context.ports)?;
    }
    if let Some(packs) = &context.packs {
        // This ends a standby's warming, which takes a request for each megabyte.
        packs.warm(&[]);
        packs.prefetch(packs.warm_packs(&upkeep::newest_packs(served)));
    }
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        if context.session.has_stopped() {
            return Ok(());
        }
        // A cluster that is behind lacks objects for a known reason.
        if !context.session.status.is_blocked() && audit.step(served, &context.ports)? {
            tracing::info!("{REPAIRED}");
        }
        if context.packs.is_some() {
            scrub.step(served, &context.ports)?;
            report(&scrub, findings);
        }
    }
}

fn report(scrub: &Scrub, findings: &Findings) {
    let repaired = scrub.repaired - findings.repaired.swap(scrub.repaired, Ordering::Relaxed);
    if repaired > 0 {
        tracing::warn!(
            "the bucket had lost or changed {repaired} packs. They were stored again from the cache"
        );
    }
    lock(&findings.lost_packs).clone_from(scrub.lost());
    let lost = scrub.lost().len() as u64;
    if findings.lost.swap(lost, Ordering::Relaxed) != lost
        && let Some(first) = scrub.lost().first()
    {
        tracing::warn!(
            "the bucket has lost or changed {lost} packs, such as {first}. Reads of them wait. Get them back \
             from the bucket's own versions or backup, or restore a snapshot"
        );
    }
}
