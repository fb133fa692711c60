//! What `synod app` needs of a copy: its certificate, its identity, and the requests that the owner signs.
//!
//! A requested restore changes no data. It only starts guard again as if with `--restore`, which then needs the usual
//! approval of the counter's current value. So the request can wait in a file that the host may replay.

use crate::approval;
use rand_core::{OsRng, RngCore};
use rustix::process::{Signal, getpid, kill_process};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;
use synod_agent::{Agent, Info};
use synod_api::types::{CopyStatus, ServiceOutcomes, SnapshotAuthor, VolumeSnapshot};
use synod_client::{Address, Hash};
use synod_compose::paths::RETRIES;
use synod_mount::Served;
use synod_net::application::Certificate;
use synod_net::application::control::{Action, Request};
use synod_session::opening::Scope;
use synod_volume::recovery::Source;
use synod_volume::{Access, Author, Snapshot, Volume};

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const RESTORE_FILE: &str = "requested-restore";

#[derive(Default)]
pub(crate) struct Control {
    identity: OnceLock<Identity>,
    /// The directory beneath the mount, once this copy can restore.
    disk: OnceLock<File>,
    served: OnceLock<Weak<Served>>,
    challenge: Mutex<Option<String>>,
    began_with_restore: AtomicBool,
    is_restoring: AtomicBool,
    is_restarting: AtomicBool,
}

struct Identity {
    certificate: Arc<Certificate>,
    info: Info,
    counter: String,
    owner: Option<Address>,
}

/// The options from which a copy learns who it is.
pub struct Names {
    /// The guest agent's.
    pub socket: PathBuf,
    pub counter: String,
    pub owner: Option<Address>,
}

/// Why a request has had no effect.
pub(super) enum Refusal {
    NotSigned(&'static str),
    NotNow(String),
}

impl Control {
    /// Asks the guest agent until it answers. `domain` is the gateway's, if guard knows it.
    pub(super) fn identify(
        self: Arc<Self>,
        Names {
            socket,
            counter,
            owner,
        }: Names,
        domain: Option<String>,
    ) -> impl Future<Output = ()> + use<> {
        let names = Vec::from_iter(
            domain.map(|it| format!("*.{}", it.split(':').next().unwrap_or_default())),
        );
        async move {
            let attempt = async || {
                let agent = Agent::new(&socket)?;
                let (info, own) = (
                    agent.info().await?,
                    agent.server_certificate("synod-guard", &names).await?,
                );
                let certificate = Arc::new(Certificate::new(&own.chain, &own.key)?);
                anyhow::Ok(Identity {
                    certificate,
                    info,
                    counter: counter.clone(),
                    owner,
                })
            };
            let mut pause = PAUSE_MIN;
            loop {
                if let Ok(identity) = attempt().await {
                    return drop(self.identity.set(identity));
                }
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
            }
        }
    }

    pub(crate) fn certificate(&self) -> Option<Arc<Certificate>> {
        self.identity.get().map(|it| Arc::clone(&it.certificate))
    }

    pub(super) fn owner(&self) -> Option<Address> {
        self.identity.get()?.owner
    }

    /// What an owner's session on a connection with this binding must be signed for.
    pub(super) fn scope(&self, channel_binding: [u8; 32]) -> Option<Scope> {
        let info = &self.identity.get()?.info;
        Some(Scope {
            app: Address(info.app_id),
            copy: Address(info.instance_id?),
            channel_binding,
        })
    }

    pub(super) fn has_mounted(&self) -> bool {
        self.served.get().is_some()
    }

    pub(crate) fn set_served(&self, served: &Arc<Served>) {
        self.served.get_or_init(|| Arc::downgrade(served));
    }

    /// Lets the owner request restores. `disk` is the directory beneath the mount.
    pub(crate) fn allow_restores(&self, disk: File, begins_with_one: bool) {
        self.disk.get_or_init(|| disk);
        self.began_with_restore
            .store(begins_with_one, Ordering::SeqCst);
    }

    /// Returns the restore that the last run was asked for. The next run is an ordinary one again.
    pub(crate) fn take_restore(&self, disk: &File) -> Option<Source> {
        let path = folder(disk).join(RESTORE_FILE);
        let number: Option<u64> = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
        fs::remove_file(path).ok()?;
        self.is_restoring.store(true, Ordering::SeqCst);
        Some(number.map_or(Source::Bucket, Source::Snapshot))
    }

    /// Whether this run waits for a requested restore, or carries it out.
    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::SeqCst) && self.served.get().is_none()
    }

    /// Stops guard cleanly, so that it starts again.
    pub(crate) fn restart(&self) {
        if !self.is_restarting.swap(true, Ordering::SeqCst) {
            kill_process(getpid(), Signal::TERM).expect("a process may signal itself");
        }
    }

    pub(super) fn is_restarting(&self) -> bool {
        self.is_restarting.load(Ordering::SeqCst)
    }

    fn challenge(&self) -> MutexGuard<'_, Option<String>> {
        self.challenge
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn served(&self) -> Option<Arc<Served>> {
        self.served.get()?.upgrade()
    }

    /// Adds everything but the state.
    pub(super) fn describe(&self, status: &mut CopyStatus) {
        let random = || format!("{:016x}{:016x}", OsRng.next_u64(), OsRng.next_u64());
        status.challenge = self.challenge().get_or_insert_with(random).clone();
        (status.is_mounted, status.is_restoring) =
            (self.served.get().is_some(), self.is_restoring());
        status.began_with_restore = self.began_with_restore.load(Ordering::SeqCst);
        if let Some(Identity {
            info,
            counter,
            owner,
            ..
        }) = self.identity.get()
        {
            status.instance_id = info.instance_id.map(|it| Address(it).to_string());
            status.compose_hash = Hash(info.compose_hash).to_string();
            (status.counter, status.owner) = (counter.clone(), owner.map(|it| it.to_string()));
        }
        if let Some(served) = self.served() {
            status.snapshots = served.with(|it| describe_snapshots(it));
            status.undo_snapshot = served.with(|it| it.undo_snapshot);
        }
    }

    /// Carries out a request if the owner has signed it for this copy. `may_run` is false for a frozen program.
    pub(super) fn accept(
        &self,
        request: &Request,
        may_run: bool,
        services: &ServiceOutcomes,
    ) -> Result<String, Refusal> {
        let identity = self
            .identity
            .get()
            .ok_or(Refusal::NotNow("This copy is still starting.".to_owned()))?;
        let owner = identity
            .owner
            .ok_or(Refusal::NotSigned("This guard has no --owner."))?;
        let line = request.line(Address(identity.info.app_id), &identity.counter);
        approval::verify(&request.signature, &line, owner).map_err(|_| {
            Refusal::NotSigned("The application owner has not signed this request.")
        })?;
        let is_named = |it: &mut String| request.challenges.contains(it);
        if self.challenge().take_if(is_named).is_none() {
            return Err(Refusal::NotSigned(
                "This request has been used, or is for another run of guard. Sign a new one.",
            ));
        }
        tracing::info!("the application owner has requested this:\n  {line}");
        self.carry_out(&request.action, may_run, services)
            .map_err(Refusal::NotNow)
    }

    /// Only a mounted copy knows the snapshots.
    fn lacks_snapshot(&self, number: u64) -> bool {
        let lacks = |volume: &mut Volume| volume.snapshots().iter().all(|it| it.number != number);
        self.served().is_some_and(|it| it.with(lacks))
    }

    fn carry_out(
        &self,
        action: &Action,
        may_run: bool,
        services: &ServiceOutcomes,
    ) -> Result<String, String> {
        if self.served.get().is_some() && !may_run {
            return Err("This copy is frozen, and may have writes that the cluster lacks. Let it resume first.".to_owned());
        }
        match *action {
            Action::Snapshot => {
                let number = self
                    .served()
                    .ok_or("This copy does not serve.")?
                    .with(Volume::take_snapshot);
                Ok(number.ok_or("This volume keeps no snapshots. Give it a bucket, or set --keep-snapshots.")?.to_string())
            }
            Action::Restore(Some(number)) if self.lacks_snapshot(number) => {
                Err(format!("There is no volume snapshot {number}."))
            }
            Action::Restore(number) => {
                let folder = folder(self.disk.get().ok_or("This copy is still starting.")?);
                let text = serde_json::Value::from(number).to_string();
                let written = fs::create_dir_all(&folder)
                    .and_then(|()| fs::write(folder.join(RESTORE_FILE), text));
                written.map_err(|why| format!("This copy cannot write to its disk: {why}."))?;
                self.restart();
                Ok("This copy stops, and then asks for the approval.".to_owned())
            }
            Action::CancelRestore if self.is_restoring() => {
                self.restart();
                Ok("This copy starts again.".to_owned())
            }
            Action::CancelRestore => Err("This copy waits for no restore.".to_owned()),
            Action::Retry(ref job) if services.failed_jobs.contains(job) => {
                let written = fs::create_dir_all(RETRIES)
                    .and_then(|()| fs::write(Path::new(RETRIES).join(job), ""));
                written.map_err(|why| format!("This copy cannot pass the request on: {why}."))?;
                Ok(format!("{job} runs again."))
            }
            Action::Retry(_) => Err("No job of that name waits for a retry.".to_owned()),
        }
    }
}

fn describe_snapshots(volume: &Volume) -> Vec<VolumeSnapshot> {
    let author = |it| match it {
        Author::Unknown => SnapshotAuthor::Unknown,
        Author::Restore => SnapshotAuthor::Restore,
        Author::Version(hash) => SnapshotAuthor::Version(Hash(hash).to_string()),
    };
    let describe = |it: &Snapshot| VolumeSnapshot {
        number: it.number,
        time_s: it.time_s,
        size_bytes: it.data_bytes,
        written_by: volume.author_before_upgrade(it.number).map(author),
    };
    volume.snapshots().iter().map(describe).collect()
}

fn folder(disk: &File) -> PathBuf {
    format!("/proc/self/fd/{}/.synod", disk.as_raw_fd()).into()
}
