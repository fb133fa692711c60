//! The cluster and the guest agent, as the engine needs them. Requests are repeated until their outcome is known.

use super::anchoring::{self, Witnesses};
use super::options::VolumeOptions;
use crate::copy::own_name;
use crate::copy::session::Session;
use crate::failure::{Exit, Failure};
use crate::lock;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use rand_core::{OsRng, RngCore};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use synod_client::{Hash, KeyEpoch, VolumeBackups, VolumeReading, VolumeSummary, VolumeWrite};
use synod_volume::{
    Answer, Backups, Cluster, Entry, Epoch, Error, History, Keys, Position, Reading, Room, Write,
};
use tokio::time::timeout;
use zeroize::Zeroizing;

pub(super) const KEY_DOMAIN: &str = "synod/directory/v2";
/// A checkpoint does not wait longer for the list of backups. It then deletes nothing.
const BACKUPS_TIMEOUT: Duration = Duration::from_secs(3);
const SLOW_LISTING_INTERVAL: Duration = Duration::from_secs(3_600);
const SLOW_LISTING_ATTEMPTS: usize = 4;
/// A node replicates four records of one application at a time. The next four are on their way to it meanwhile.
const STAGES_AT_ONCE: usize = 8;
/// It ends a concurrent request before the client gives up on the node.
const STAGE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long commits have only one record after staging has failed.
const STAGING_PAUSE: Duration = Duration::from_secs(600);
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);

/// What became of the last objects that guard has tried to stage.
#[derive(Clone, Copy)]
enum Staging {
    Unknown,
    Works,
    /// The cluster lacks feature level 5, or was too slow.
    Failed(Instant),
}

pub(super) struct Nodes {
    session: Arc<Session>,
    volume: synod_client::Volume,
    /// That of the newest answer.
    history: Mutex<Option<synod_client::History>>,
    /// The digest of this process's last successful write. A write that builds on another one claims the volume.
    written: Mutex<Option<[u8; 32]>>,
    summary: Mutex<Option<VolumeSummary>>,
    /// This copy is stopping cleanly, so its writes name no holder.
    is_leaving: AtomicBool,
    staging: Mutex<Staging>,
    /// When a node last listed the backups, or guard last waited for that.
    backups_known_at: Mutex<Instant>,
    secrets: Mutex<BTreeMap<Epoch, Zeroizing<[u8; 32]>>>,
}

fn history(of: synod_client::History) -> History {
    History {
        recovery_term: of.recovery_term.0,
        cold_starts: of.cold_starts,
    }
}

impl Nodes {
    pub(super) fn new(session: &Arc<Session>, options: &VolumeOptions) -> Self {
        // A write without a summary removes it, so a copy that fails during its takeover would hide the volume.
        let summary = (options.publishes && options.task.is_none()).then(|| VolumeSummary {
            holder: own_name(),
            ..VolumeSummary::default()
        });
        Self {
            volume: synod_client::Volume::new(&session.client, &session.counter),
            session: Arc::clone(session),
            history: Mutex::default(),
            written: Mutex::default(),
            summary: Mutex::new(summary),
            is_leaving: AtomicBool::new(false),
            staging: Mutex::new(Staging::Unknown),
            backups_known_at: Mutex::new(Instant::now()),
            secrets: Mutex::default(),
        }
    }

    pub(super) async fn is_supported(&self) -> Result<bool, synod_client::Error> {
        self.volume.is_supported().await
    }

    /// The history of a reading, with the log's id.
    pub(super) fn signed_history(&self, of: History) -> synod_client::History {
        let mut history = lock(&self.history).expect("a reading comes from an answer");
        (history.recovery_term.0, history.cold_starts) = (of.recovery_term, of.cold_starts);
        history
    }

    /// The next commits show this in the console. Returns whether it has changed in more than its size, or has its
    /// first size.
    pub(super) fn publish(&self, summary: VolumeSummary) -> bool {
        let facts =
            |it: &VolumeSummary| (it.standbys.clone(), it.last_snapshot_s, it.size_bytes == 0);
        let new = facts(&summary);
        lock(&self.summary).replace(summary).as_ref().map(facts) != Some(new)
    }

    pub(super) fn unpublish_holder(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
    }

    fn summary(&self) -> Option<VolumeSummary> {
        let mut summary = lock(&self.summary).clone()?;
        if self.is_leaving.load(Ordering::SeqCst) {
            (summary.holder, summary.standbys) = Default::default();
        }
        Some(summary)
    }

    fn retry<T>(
        &self,
        request: impl AsyncFn() -> Result<T, synod_client::Error>,
    ) -> Result<T, Error> {
        self.session.wait_for(async {
            let mut failures = 0;
            loop {
                let why = match request().await {
                    Ok(value) => return Ok(value),
                    Err(synod_client::Error::Invalid(why))
                        if failures == 0 && lock(&self.history).is_none() =>
                    {
                        return Err(self
                            .session
                            .stop(Exit::Failed.with(format!("--counter: {why}"))));
                    }
                    Err(why) => why,
                };
                let (text, is_transient) = (why.to_string(), why.is_transient());
                self.session
                    .pause(&mut failures, text, is_transient)
                    .await?;
            }
        })
    }

    /// A cluster that has been restored to before feature level 4 refuses every write, but still shows its counter.
    /// Before level 5 it refuses a write with staged objects.
    async fn after_refusal(
        &self,
        write: &Write<'_>,
    ) -> Result<Option<Answer>, synod_client::Error> {
        let reading = self.check(self.volume.read().await?)?;
        let identity = |it: &Entry| (it.value, it.digest);
        let found = reading.counter.as_ref().map(identity);
        let is_expected =
            found == write.last.map(identity) || found.is_some_and(|(_, it)| it == write.digest);
        // One node may have claimed falsely that the cluster can stage. The writer then has to ask again.
        let may_lack_level = !write.changes.staged.is_empty() && found == write.last.map(identity);
        if may_lack_level {
            *lock(&self.staging) = Staging::Unknown;
            tokio::time::sleep(REFUSAL_PAUSE).await;
        }
        Ok((!is_expected || may_lack_level).then(|| Answer {
            reading,
            is_full: false,
            room: Room::default(),
        }))
    }

    async fn ask_for_backups(&self) -> Result<Backups, synod_client::Error> {
        let position = |(term, index)| Position { term, index };
        Ok(match self.volume.backup_positions().await? {
            VolumeBackups::Known {
                now,
                complete_to,
                retained,
            } => Backups::Positions {
                now: position(now),
                complete_to: position(complete_to),
                retained: retained.into_iter().map(position).collect(),
            },
            VolumeBackups::Unknown => Backups::Unknown,
        })
    }

    /// Returns the application's secret of an epoch, or why the guest agent does not give it.
    fn derive(&self, epoch: Epoch) -> Result<Result<Zeroizing<[u8; 32]>, Failure>, Error> {
        if let Some(secret) = lock(&self.secrets).get(&epoch) {
            return Ok(Ok(secret.clone()));
        }
        let Some(named) = KeyEpoch::from_bytes(epoch) else {
            let why = "the volume has a key of a newer release. Use that release.";
            return Ok(Err(Exit::Failed.with(why)));
        };
        let key = self
            .session
            .wait_for(async { Ok(self.session.client.key(KEY_DOMAIN, named).await) })?;
        let secret = key
            .map(|it| Zeroizing::new(*it.expose()))
            .map_err(Failure::from);
        Ok(secret.inspect(|it| _ = lock(&self.secrets).insert(epoch, it.clone())))
    }

    /// Only a recovery gives a cluster another log.
    fn check(&self, reading: VolumeReading) -> Result<Reading, synod_client::Error> {
        let (now, mut known) = (reading.history, lock(&self.history));
        if known.is_some_and(|it| it.log_id != now.log_id && it.recovery_term == now.recovery_term)
        {
            let why = "it is from another log than the earlier answers".to_owned();
            return Err(synod_client::Error::Untrusted(why));
        }
        *known = Some(now);
        let counter = reading.counter.map(|it| Entry {
            value: it.value,
            digest: it.digest.0,
            note: it.note,
            written: History {
                recovery_term: it.recovery_term,
                cold_starts: it.cold_starts,
            },
            is_authentic: it.is_authentic,
        });
        Ok(Reading {
            counter,
            history: history(reading.history),
            index: reading.index,
            time_s: reading.time_ms / 1_000,
        })
    }
}

impl Witnesses for Nodes {
    fn signed_reading(&self) -> Result<Reading, Error> {
        self.read()
    }

    fn anchored(&self, index: u64) -> Result<Option<(History, u64)>, Error> {
        let anchor = self.retry(async || self.volume.anchors(Some(index)).await)?;
        Ok(anchor.map(|it| (history(it.history), it.size)))
    }

    fn refresh_voters(&self) -> Result<(), Error> {
        self.retry(async || self.volume.refresh_voters().await)
    }

    fn send(&self, write: &Write) -> Result<Answer, Error> {
        let request = VolumeWrite {
            last: write.last.map(|it| (it.value, Hash(it.digest))),
            recovery_term: write.history.recovery_term,
            cold_starts: write.history.cold_starts,
            digest: Hash(write.digest),
            note: write.note.to_vec(),
            deletes: write.changes.deletes.clone(),
            puts: write.changes.puts.clone(),
            reserve_bytes: write.changes.reserve_bytes,
            is_full: write.changes.is_full,
            summary: self.summary(),
        };
        self.retry(async || {
            let answer = match self
                .volume
                .write_staged(&request, &write.changes.staged)
                .await
            {
                Ok(answer) => answer,
                Err(why) if why.is_transient() => return Err(why),
                Err(why) => return self.after_refusal(write).await?.ok_or(why),
            };
            if answer
                .reading
                .counter
                .as_ref()
                .is_some_and(|it| it.digest == request.digest)
            {
                *lock(&self.written) = Some(write.digest);
            }
            Ok(Answer {
                reading: self.check(answer.reading)?,
                is_full: answer.is_full,
                room: Room {
                    reserved_bytes: answer.reserved_bytes,
                    available_bytes: answer.available_bytes,
                },
            })
        })
    }
}

impl Cluster for Nodes {
    fn read(&self) -> Result<Reading, Error> {
        self.retry(async || self.check(self.volume.read().await?))
    }

    fn write(&self, write: &Write) -> Result<Answer, Error> {
        let written = *lock(&self.written);
        match self.volume.needs_witnesses() {
            true => anchoring::write(self, write, written),
            false => self.send(write),
        }
    }

    fn should_stage(&self) -> bool {
        match *lock(&self.staging) {
            Staging::Unknown | Staging::Works => true,
            Staging::Failed(at) => at.elapsed() > STAGING_PAUSE,
        }
    }

    fn stage(&self, last: &Entry, objects: &[(Bytes, Bytes)]) -> Result<bool, Error> {
        let stage = |puts| self.volume.stage((last.value, Hash(last.digest)), puts);
        let known = std::mem::replace(&mut *lock(&self.staging), Staging::Failed(Instant::now()));
        if !matches!(known, Staging::Works) && !self.retry(async || stage(&[]).await)? {
            return Ok(false);
        }
        let mut missing = BTreeSet::from_iter(0..objects.len());
        let request = async |at| (at, timeout(STAGE_TIMEOUT, stage(&objects[at..=at])).await);
        self.session.wait_for(async {
            let requests = stream::iter(0..objects.len()).map(request);
            let mut answers = requests.buffer_unordered(STAGES_AT_ONCE);
            while let Some((at, Ok(Ok(true)))) = answers.next().await {
                missing.remove(&at);
            }
            Ok(())
        })?;
        if missing.is_empty() {
            *lock(&self.staging) = Staging::Works;
        }
        // The link may be too slow for several requests at once.
        for object in missing.into_iter().map(|at| &objects[at..=at]) {
            if !self.retry(async || Ok(stage(&[]).await? && stage(object).await?))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn anchor(&self, index: u64, known: History) -> Result<(), Error> {
        anchoring::await_anchor(self, index, known).map(drop)
    }

    fn has_anchors(&self) -> Result<bool, Error> {
        self.retry(async || Ok(self.volume.anchors(None).await?.is_some()))
    }

    fn backups(&self) -> Result<Backups, Error> {
        let ask = || {
            self.session.wait_for(async {
                let backups = timeout(BACKUPS_TIMEOUT, self.ask_for_backups()).await;
                Ok(backups
                    .ok()
                    .and_then(Result::ok)
                    .unwrap_or(Backups::Unknown))
            })
        };
        // A node finishes a slow listing after its answer, and keeps it only briefly. So guard sometimes asks for longer.
        let is_due = lock(&self.backups_known_at).elapsed() >= SLOW_LISTING_INTERVAL;
        let mut backups = ask()?;
        for _ in 0..SLOW_LISTING_ATTEMPTS {
            if is_due && matches!(backups, Backups::Unknown) {
                std::thread::sleep(BACKUPS_TIMEOUT);
                backups = ask()?;
            }
        }
        if is_due || !matches!(backups, Backups::Unknown) {
            *lock(&self.backups_known_at) = Instant::now();
        }
        Ok(backups)
    }

    fn is_exported(&self) -> Result<bool, Error> {
        self.session
            .wait_for(async { Ok(super::exports::may_be_running(&self.session).await) })
    }

    fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error> {
        self.retry(async || self.volume.list().await)
    }

    fn get(&self, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        match names.is_empty() {
            true => Ok(Vec::new()),
            false => self.retry(async || self.volume.get(names).await),
        }
    }

    fn nodes(&self) -> usize {
        self.session.nodes
    }

    fn next_node(&self) {
        self.volume.next_node();
    }
}

impl Keys for Nodes {
    fn epoch(&self) -> Epoch {
        let epoch = self.session.client.key_epoch();
        epoch.unwrap_or(KeyEpoch::V0).to_bytes()
    }

    fn secret(&self, epoch: Epoch) -> Result<Zeroizing<[u8; 32]>, Error> {
        self.derive(epoch)?.map_err(|why| self.session.stop(why))
    }

    fn has_secret(&self, epoch: Epoch) -> Result<bool, Error> {
        match self.derive(epoch)? {
            Err(why) if why.exit == Exit::Unavailable => Err(self.session.stop(why)),
            other => Ok(other.is_ok()),
        }
    }

    fn now_s(&self) -> u64 {
        now_s()
    }

    fn random(&self) -> [u8; 32] {
        random()
    }
}

pub(super) fn now_s() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |it| it.as_secs())
}

pub(super) fn random() -> [u8; 32] {
    let mut bytes = [0; 32];
    OsRng.fill_bytes(&mut bytes);
    bytes
}
