//! What all threads of a volume share.

use super::bucket::Packs;
use super::cache::Cache;
use super::cluster::Nodes;
use super::disk::Disk;
use super::layout::Layout;
use super::options::{BucketOptions, Location, Task, VolumeOptions};
use super::original::Original;
use super::wording;
use crate::copy::Replication;
use crate::copy::session::Session;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::path::Path;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_chain::Roots;
use synod_client::{Address, EtcdMethod};
use synod_etcd::pb;
use synod_volume::{
    Bucket, Entry, Error, NoBucket, Note, Ports, Reading, Retention, Rules, Settings,
};

/// The cache of a task, which has no disk of its own.
const TEMPORARY_CACHE_BYTES: u64 = 256 << 20;
/// A standby waits while its holder stops.
const STOP_TIMEOUT_MAX: Duration = Duration::from_secs(20);

pub(super) struct Context {
    pub session: Arc<Session>,
    pub options: VolumeOptions,
    pub dir: PathBuf,
    pub import: Option<PathBuf>,
    pub signer: Signer,
    pub rules: Rules,
    pub settings: Settings,
    pub nodes: Arc<Nodes>,
    pub packs: Option<Arc<Packs>>,
    pub original: Option<Original>,
    /// How long a clean stop waits for its checkpoint.
    pub stop_timeout: Duration,
    /// How long a start waits for objects that are listed, but unreadable.
    pub retry_timeout: Duration,
    /// When that wait ends. It is `None` until the current start has met such an object.
    pub retry_deadline: Mutex<Option<Instant>>,
    pub ports: Ports,
    pub disk: Disk,
}

/// Who approves, and for which cluster.
pub(super) struct Signer {
    pub owner: Option<Address>,
    pub chain_id: u64,
    pub contract: Address,
    /// Signatures from the start of guard.
    pub given: Vec<String>,
    /// What guard has said about approvals.
    pub announced: Mutex<BTreeSet<String>>,
    /// The last signature that matched. A posted one is handed out only once, and a start is planned more than once.
    pub accepted: Mutex<Option<String>>,
}

impl Context {
    pub(super) fn new(
        session: &Arc<Session>,
        options: &Options,
        replication: &Replication,
        volume: VolumeOptions,
    ) -> Result<Self, Failure> {
        let (config, app) = (&options.config, session.client.app().unwrap_or_default());
        let disk = Disk::open(session.disk.try_clone()?, options, app);
        let cache = || match volume.task {
            None => disk.cache(volume.cache_bytes),
            Some(Task::Export(_) | Task::ListSnapshots) => Cache::temporary(TEMPORARY_CACHE_BYTES),
            Some(Task::Delete) => Cache::none(),
        };
        if let (Some(bucket), None) = (&volume.bucket, volume.task) {
            check_outside(bucket, &options.dir)?;
        }
        let bucket = volume.bucket.as_ref().map(open).transpose()?;
        let packs = bucket.map(|it| Arc::new(Packs::new(session, it, cache(), config.timeout)));
        if let (Some(packs), Some(Task::Export(_) | Task::ListSnapshots)) = (&packs, volume.task) {
            packs.skip_refused_packs();
        }
        let stopped = Arc::clone(session);
        let original = volume
            .from_bucket
            .as_ref()
            .map(|it| open_original(it, options, app, move |why| _ = stopped.stop(why)));
        let nodes = Arc::new(Nodes::new(session, &volume));
        let ports = Ports {
            cluster: nodes.clone(),
            bucket: packs
                .clone()
                .map_or(Arc::new(NoBucket) as Arc<dyn Bucket>, |it| it),
            keys: nodes.clone(),
        };
        Ok(Self {
            session: Arc::clone(session),
            dir: options.dir.clone(),
            import: replication.import.clone(),
            signer: Signer {
                owner: options.owner,
                chain_id: config.chain_id,
                contract: config.contract,
                given: options.approvals.clone(),
                announced: Mutex::default(),
                accepted: Mutex::default(),
            },
            rules: Rules {
                max_cold_starts: config.max_cold_starts,
                accepted_recovery: config.accepted_recovery.0,
            },
            settings: settings(options, &volume, packs.is_some()),
            original: original.transpose()?,
            retry_timeout: config.timeout,
            retry_deadline: Mutex::default(),
            stop_timeout: STOP_TIMEOUT_MAX.min(options.commit_timeout / 2),
            options: volume,
            nodes,
            packs,
            ports,
            disk,
        })
    }

    /// Whether a copy has the lease.
    pub(super) fn is_held(&self) -> Result<bool, Error> {
        let request = pb::RangeRequest {
            key: self.session.key("holder"),
            ..Default::default()
        };
        let call = self.session.call(EtcdMethod::Range, &request);
        let found: pb::RangeResponse = self.session.wait_for(call)?;
        Ok(!found.kvs.is_empty())
    }
}

pub(super) fn settings(options: &Options, volume: &VolumeOptions, has_bucket: bool) -> Settings {
    let cluster = Sha256::new()
        .chain_update(options.config.chain_id.to_be_bytes())
        .chain_update(options.config.contract.0)
        .chain_update(&options.counter)
        .finalize();
    Settings {
        cluster: *cluster.first_chunk().expect("8 of 32 bytes"),
        options: volume.retention,
        ..Settings::new(has_bucket, Retention::defaults(has_bucket))
    }
}

pub(super) fn open_original(
    bucket: &BucketOptions,
    options: &Options,
    app: Address,
    stop: impl Fn(Failure) + Send + Sync + 'static,
) -> Result<Original, Failure> {
    let layout = Layout::new(app, &options.counter);
    Ok(Original::new(
        open(bucket)?,
        layout,
        options.config.timeout,
        stop,
    ))
}

pub(super) fn is_missing_folder(options: &BucketOptions) -> bool {
    matches!(&options.location, Location::Folder(path) if !path.exists())
}

/// The mount would cover a bucket inside `dir`, so the volume would store its packs in itself.
fn check_outside(options: &BucketOptions, dir: &Path) -> Result<(), Failure> {
    let Location::Folder(path) = &options.location else {
        return Ok(());
    };
    let path = std::path::absolute(path)?;
    let existing = path.ancestors().find_map(|it| it.canonicalize().ok());
    let dir = dir.canonicalize()?;
    match existing.is_some_and(|it| it.starts_with(dir)) {
        true => Err(Exit::Failed.with("--bucket is inside --dir. Choose a folder outside it.")),
        false => Ok(()),
    }
}

fn open(options: &BucketOptions) -> Result<synod_bucket::Bucket, Failure> {
    if is_missing_folder(options) {
        tracing::info!(
            "creating the folder {} as a new, empty bucket",
            options.location
        );
    }
    let roots = options.ca.as_deref().map(Roots::from_pem).transpose();
    let roots = roots.map_err(|why| Exit::Failed.with(format!("--bucket-ca: {why}")))?;
    let credentials = options.credentials.as_ref();
    synod_bucket::Bucket::open(&options.location, credentials, &roots.unwrap_or_default())
        .map(synod_bucket::Bucket::stop_if_emptied)
        .map_err(|why| Exit::Failed.with(format!("cannot open the bucket: {why}")))
}

pub(super) fn note(reading: &Reading) -> Option<Note> {
    reading.counter.as_ref().and_then(Note::of)
}

/// Whether the entry claims to, even if it is forged.
pub(super) fn has_format_2(entry: &Entry) -> bool {
    entry.note.starts_with(b"directory/2 ")
}

pub(super) fn deleted() -> Failure {
    Exit::Mismatch.with(wording::DELETED)
}

impl From<Error> for Failure {
    fn from(why: Error) -> Self {
        match why {
            Error::Superseded => Exit::Forked.with(format!("{why}. Start this one again to make it a standby.")),
            Error::Missing(_) | Error::Damaged(_) => Exit::Mismatch.with(format!(
                "{why}. A running copy repairs what it has within a minute. Otherwise check --bucket, get the pack back \
                 from the bucket's versions, use --restore bucket, or restore the cluster's backup."
            )),
            Error::OtherBucket(volume) => Exit::Mismatch.with(format!(
                "{why}. If the cluster has a wrong or empty volume, replace it with --restore bucket. If the bucket has \
                 really lost everything, create any object in its folder APP/COUNTER/{}, where APP is \
                 the app id without 0x, and COUNTER is --counter. Guard then starts, and stores what its cache has.",
                hex::encode(volume)
            )),
            Error::Full => Exit::Failed.with(format!(
                "{why}. A volume needs 2.5 times its size plus 2 MiB, or 256 MiB with --bucket."
            )),
            Error::NoSnapshot(_) | Error::NoRoot => Exit::Mismatch.with(format!("{why}.")),
            Error::Changed | Error::Behind => Exit::Unavailable.with(format!("{why}. Start guard again.")),
            Error::Stopped | Error::Unreadable | Error::NeedsBucket | Error::Foreign => {
                Exit::Failed.with(format!("{why}."))
            }
        }
    }
}
