//! The bucket that `--from-bucket` names. Guard only reads it, and needs no cluster for that.

use super::layout::{Layout, ROOT_RANGE};
use crate::failure::{Exit, Failure};
use crate::lock;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use synod_volume::{Bucket, Error, ObjectId, PackId, RootId, VolumeId};
use tokio::runtime::Handle;

/// A miss fetches this much, because the neighbours of a block were written with it.
const WINDOW_BYTES: u64 = 512 << 10;
const WINDOWS_MAX: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Original {
    bucket: synod_bucket::Bucket,
    layout: Layout,
    runtime: Handle,
    /// How long a request is repeated.
    timeout: Duration,
    /// The newest downloads, with their offsets.
    windows: Mutex<VecDeque<(PackId, u64, Bytes)>>,
    /// The objects that a working bucket has refused. They count as missing.
    refused: Mutex<BTreeSet<String>>,
    /// Gets the reason before a call returns [`Error::Stopped`].
    stop: Box<dyn Fn(Failure) + Send + Sync>,
}

impl Original {
    pub(super) fn new(
        bucket: synod_bucket::Bucket,
        layout: Layout,
        timeout: Duration,
        stop: impl Fn(Failure) + Send + Sync + 'static,
    ) -> Self {
        Self {
            bucket,
            layout,
            runtime: Handle::current(),
            timeout,
            windows: Mutex::default(),
            refused: Mutex::default(),
            stop: Box::new(stop),
        }
    }

    pub(super) fn forget_refusals(&self) {
        lock(&self.refused).clear();
    }

    fn retry<T>(
        &self,
        timeout: Duration,
        request: impl AsyncFn() -> io::Result<T>,
    ) -> io::Result<T> {
        let started = Instant::now();
        loop {
            match self.runtime.block_on(request()) {
                Err(_) if started.elapsed() < timeout => std::thread::sleep(RETRY_PAUSE),
                result => return result,
            }
        }
    }

    fn require<T>(&self, request: impl AsyncFn() -> io::Result<T>) -> Result<T, Error> {
        self.retry(self.timeout, request).map_err(|why| {
            (self.stop)(Exit::Unavailable.with(format!("the bucket has failed: {why}. Check --from-bucket, and that the credentials may list and read it.")));
            Error::Stopped
        })
    }

    fn read(
        &self,
        name: String,
        volume: VolumeId,
        range: Range<u64>,
        timeout: Duration,
    ) -> Result<Option<Bytes>, Error> {
        if lock(&self.refused).contains(&name) {
            return Ok(None);
        }
        let result = self.retry(timeout, async || {
            self.bucket.read(&name, range.clone()).await
        });
        result.or_else(|why| {
            self.list(volume)?;
            tracing::warn!("the bucket refuses {name}: {why}");
            lock(&self.refused).insert(name);
            Ok(None)
        })
    }
}

impl Bucket for Original {
    fn cached(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        lock(&self.windows)
            .iter()
            .find_map(|(pack, offset, bytes)| {
                let (start, end) = (
                    range.start.checked_sub(*offset)? as usize,
                    (range.end - offset) as usize,
                );
                (*pack == id && end <= bytes.len()).then(|| bytes.slice(start..end))
            })
    }

    fn fetch(
        &self,
        id: PackId,
        pack_bytes: u64,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Error> {
        let end = (range.start + WINDOW_BYTES).min(pack_bytes).max(range.end);
        if let Some(bytes) = self.read(
            self.layout.name(id),
            id.volume,
            range.start..end,
            self.timeout,
        )? {
            let mut windows = lock(&self.windows);
            windows.push_front((id, range.start, bytes));
            windows.truncate(WINDOWS_MAX);
        }
        Ok(self.cached(id, range))
    }

    fn prefetch(&self, _: &[(PackId, u64)]) {}

    fn download(&self, id: PackId, pack_bytes: u64) -> Result<Option<Bytes>, Error> {
        self.read(self.layout.name(id), id.volume, 0..pack_bytes, self.timeout)
    }

    fn list(&self, volume: VolumeId) -> Result<BTreeMap<PackId, u64>, Error> {
        self.require(async || self.layout.packs(&self.bucket, volume).await)
    }

    fn roots(&self, volume: Option<VolumeId>) -> Result<BTreeSet<RootId>, Error> {
        self.require(async || self.layout.roots(&self.bucket, volume).await)
    }

    fn read_root(&self, id: RootId) -> Result<Option<Bytes>, Error> {
        // The bucket may refuse hundreds of roots, so only the first refusal is repeated.
        let is_first = lock(&self.refused).is_empty();
        let timeout = if is_first {
            self.timeout
        } else {
            Duration::ZERO
        };
        self.read(self.layout.name(id), id.volume, ROOT_RANGE, timeout)
    }

    fn store(&self, _: PackId, _: Bytes) -> Result<(), Error> {
        unreachable!("a restore never changes its original")
    }

    fn store_root(&self, _: RootId, _: Bytes) -> Result<(), Error> {
        unreachable!("a restore never changes its original")
    }

    fn delete(&self, _: ObjectId) -> Result<bool, Error> {
        unreachable!("a restore never changes its original")
    }
}
