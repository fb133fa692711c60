//! A volume's packs and roots in the bucket. All requests but deletes are repeated until they succeed.

mod reads;
mod transfers;

use super::cache::Cache;
use super::downloads::{Downloads, Queue};
use super::layout::Layout;
use super::outages::Outages;
use crate::copy::session::Session;
use crate::failure::Exit;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_volume::{Bucket, Error, Extent, ObjectId, PackId, RootId, Upload, VolumeId};

/// A miss that no load has preceded, as in an export, fetches this much. The neighbours of a block were written with it.
const WINDOW_BYTES: u64 = 512 << 10;
const PREFETCHES_MAX: usize = 4;
/// A start with a warm cache waits no longer for a bucket that is down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The shortest time between two reports of an outage.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Clones share their state.
#[derive(Clone)]
pub(super) struct Packs {
    session: Arc<Session>,
    bucket: Arc<synod_bucket::Bucket>,
    pub cache: Arc<Cache>,
    layout: Layout,
    /// Until a request has succeeded, a failure is probably a wrong address or key, and ends guard after this time.
    timeout: Duration,
    has_worked: Arc<AtomicBool>,
    /// The same for uploads, which a bucket may refuse although it answers other requests.
    has_stored: Arc<AtomicBool>,
    skips_refused: Arc<AtomicBool>,
    /// When a refused root has last counted as missing.
    skipped_root_at: Arc<Mutex<Option<Instant>>>,
    has_refused_delete: Arc<AtomicBool>,
    has_slow_uploads: Arc<AtomicBool>,
    downloads: Arc<Downloads>,
    queue: Arc<Mutex<Queue>>,
    reads_once: bool,
    pub failures: Arc<AtomicU64>,
    pub outages: Arc<Outages>,
}

impl Packs {
    pub(super) fn new(
        session: &Arc<Session>,
        bucket: synod_bucket::Bucket,
        cache: Cache,
        timeout: Duration,
    ) -> Self {
        let app = session.client.app().unwrap_or_default();
        let outages = Arc::new(Outages::default());
        let shown = Arc::clone(&outages);
        session
            .status
            .set_warning(Arc::new(move || shown.warning()));
        Self {
            layout: Layout::new(app, &session.counter),
            session: Arc::clone(session),
            bucket: Arc::new(bucket),
            cache: Arc::new(cache),
            timeout,
            has_worked: Arc::default(),
            has_stored: Arc::default(),
            skips_refused: Arc::default(),
            skipped_root_at: Arc::default(),
            has_refused_delete: Arc::default(),
            has_slow_uploads: Arc::default(),
            downloads: Arc::default(),
            queue: Arc::default(),
            reads_once: false,
            failures: Arc::default(),
            outages,
        }
    }

    fn retry<T>(&self, request: impl AsyncFn() -> io::Result<T>) -> Result<T, Error> {
        self.retry_watched(&self.has_worked, request)
    }

    fn put(&self, name: &str, bytes: &Bytes) -> Result<(), Error> {
        self.retry_watched(&self.has_stored, async || {
            self.bucket.put(name, bytes.clone()).await
        })
    }

    /// Repeats a request that counts as stuck if it takes long.
    fn retry_watched<T>(
        &self,
        has_worked: &AtomicBool,
        request: impl AsyncFn() -> io::Result<T>,
    ) -> Result<T, Error> {
        let (open, _waiting) = (self.outages.begin(), self.session.status.waiting());
        self.repeat(has_worked, async || {
            request().await.inspect_err(|why| open.failed(why))
        })
    }

    fn repeat<T>(
        &self,
        has_worked: &AtomicBool,
        request: impl AsyncFn() -> io::Result<T>,
    ) -> Result<T, Error> {
        let (started, mut pause, mut reported) = (Instant::now(), PAUSE_MIN, None::<Instant>);
        self.session.in_background(async {
            loop {
                let why = match request().await {
                    Ok(value) => {
                        self.has_worked.store(true, Ordering::Relaxed);
                        has_worked.store(true, Ordering::Relaxed);
                        return Ok(value);
                    }
                    Err(why) => format!("the bucket has failed: {why}"),
                };
                self.failures.fetch_add(1, Ordering::Relaxed);
                if !has_worked.load(Ordering::Relaxed) && started.elapsed() > self.timeout {
                    self.session.stop(Exit::Unavailable.with(format!(
                        "{why}. Check --bucket, that the bucket exists, and its credentials."
                    )));
                    return Err(Error::Stopped);
                }
                if reported.is_none_or(|it| it.elapsed() > REPORT_INTERVAL) {
                    tracing::info!("{why}. Retrying");
                    reported = Some(Instant::now());
                }
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
            }
        })
    }

    /// From now on a failure is an outage, and not a wrong address.
    pub(super) fn outlast_failures(&self) {
        self.has_stored.store(true, Ordering::Relaxed);
        self.has_worked.store(true, Ordering::Relaxed);
    }

    /// The counter's folders that have a pack or a root.
    pub(super) fn folders(&self) -> Result<Vec<String>, Error> {
        let volumes = self.retry(async || self.layout.volumes(&self.bucket).await)?;
        Ok(volumes
            .into_iter()
            .map(|it| self.layout.folder(it))
            .collect())
    }

    /// Returns the number of packs.
    pub(super) fn delete_volume(&self, volume: VolumeId) -> Result<usize, Error> {
        let (roots, packs) = (self.roots(Some(volume))?, self.list(volume)?);
        let roots = roots
            .iter()
            .map(|id| self.layout.name(id))
            .chain([self.layout.probe(volume)]);
        for name in roots.chain(packs.keys().map(|id| self.layout.name(id))) {
            // A locked object stays locked, so each delete ends at the timeout.
            self.repeat(&AtomicBool::new(false), async || {
                self.bucket.delete(&name).await
            })?;
        }
        Ok(packs.len())
    }
}

impl Bucket for Packs {
    fn cached(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        self.cache.read(id, range)
    }

    fn fetch(
        &self,
        id: PackId,
        pack_bytes: u64,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Error> {
        // A whole file may be the only good copy of its other chunks.
        let window = match self.cache.is_whole(id, pack_bytes) || self.cache.limit_bytes() == 0 {
            true => range.clone(),
            false => {
                let end = range.end.next_multiple_of(WINDOW_BYTES).min(pack_bytes);
                range.start / WINDOW_BYTES * WINDOW_BYTES..end
            }
        };
        let Some(bytes) = self.read_pack(id, window.clone())? else {
            return Ok(None);
        };
        self.cache.write(id, window.start, &bytes);
        let (start, end) = (range.start - window.start, range.end - window.start);
        Ok((end <= bytes.len() as u64).then(|| bytes.slice(start as usize..end as usize)))
    }

    fn prefetch(&self, packs: &[(PackId, u64)]) {
        let mut room = self.cache.limit_bytes() / 2;
        let fitting = packs.iter().take_while(|(_, bytes)| {
            room = room.saturating_sub(*bytes);
            room > 0
        });
        let missing = fitting.filter(|(id, bytes)| !self.cache.is_whole(*id, *bytes));
        let download = async |&(id, bytes): &(PackId, u64)| {
            if let Ok(Some(pack)) = self.bucket.read(&self.layout.name(id), 0..bytes).await {
                self.cache.write(id, 0, &pack);
            }
        };
        let all = stream::iter(missing).for_each_concurrent(PREFETCHES_MAX, download);
        // The read that needs a pack reports the failure.
        let _ = self.session.wait_for(async {
            all.await;
            Ok(())
        });
    }

    fn warm(&self, packs: &[(PackId, u64)]) {
        self.queue_warming(packs);
    }

    fn load(&self, extents: &[Extent]) {
        self.load_extents(extents);
    }

    fn read_ahead(&self, extents: Vec<Extent>) {
        self.queue_read_ahead(extents);
    }

    /// Less than half of the cache, which evicts whole packs and must keep the one that is being read.
    fn read_ahead_bytes(&self) -> u64 {
        self.cache.limit_bytes() / 16 * 7
    }

    fn download(&self, id: PackId, pack_bytes: u64) -> Result<Option<Bytes>, Error> {
        self.read_pack(id, 0..pack_bytes)
    }

    fn store(&self, id: PackId, pack: Bytes) -> Result<(), Error> {
        let name = self.layout.name(id);
        self.cache.write(id, 0, &pack);
        let started = Instant::now();
        self.put(&name, &pack)?;
        self.record_upload(pack.len(), started.elapsed());
        Ok(())
    }

    fn run_uploads(&self, count: usize, upload: &Upload) -> Result<(), Error> {
        self.upload_concurrently(count, upload)
    }

    fn list(&self, volume: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        self.retry(async || self.layout.packs(&self.bucket, volume).await)
    }

    fn roots(&self, volume: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error> {
        self.retry(async || self.layout.roots(&self.bucket, volume).await)
    }

    fn read_root(&self, id: RootId) -> Result<Option<Bytes>, Error> {
        self.read_root_or_skip(id)
    }

    fn store_root(&self, id: RootId, root: Bytes) -> Result<(), Error> {
        self.put(&self.layout.name(id), &root)
    }

    fn lacks(&self, volume: VolumeId) -> bool {
        let mut objects = self.bucket.list(&self.layout.folder(volume));
        let first = async { Ok(tokio::time::timeout(PROBE_TIMEOUT, objects.next()).await) };
        matches!(self.session.wait_for(first), Ok(Ok(None)))
    }

    fn delete(&self, id: ObjectId) -> Result<bool, Error> {
        let name = match id {
            ObjectId::Pack(id) => {
                self.cache.remove(id);
                self.layout.name(id)
            }
            ObjectId::Root(id) => self.layout.name(id),
        };
        let Err(why) = self
            .session
            .in_background(async { Ok(self.bucket.delete(&name).await) })?
        else {
            return Ok(true);
        };
        self.failures.fetch_add(1, Ordering::Relaxed);
        if !self.has_refused_delete.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the bucket has refused a delete: {why}. Garbage stays there until a later attempt succeeds"
            );
        }
        Ok(false)
    }
}
