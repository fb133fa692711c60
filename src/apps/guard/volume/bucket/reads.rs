//! How long a read of a pack is repeated, and the probe with which a standby tests its bucket.

use super::{PROBE_TIMEOUT, Packs, WINDOW_BYTES};
use crate::lock;
use crate::volume::layout::ROOT_RANGE;
use crate::volume::outages::{Fault, SILENT_MAX, quote};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use synod_volume::{Error, PackId, RootId, VolumeId};
use tokio::time::timeout;

/// How long a bucket that otherwise works may refuse a pack before it is skipped.
const REFUSAL_MAX: Duration = Duration::from_secs(5);
/// For this long after a skipped root, other refused roots are skipped at once. It outlasts the pause of a start.
const ROOT_REFUSAL_MEMORY: Duration = Duration::from_secs(10);
const ACCESS_TIMEOUT: Duration = Duration::from_secs(15);

impl Packs {
    /// The same bucket for the mount, which repeats reads itself. A read makes one attempt at most, and any failure
    /// looks like a missing pack.
    pub(in crate::volume) fn for_mount(&self) -> Self {
        Self {
            reads_once: true,
            ..self.clone()
        }
    }

    /// From now on, a pack that a working bucket keeps refusing counts as missing. Otherwise one such pack would stop
    /// an export, a restore, or all checkpoints and with them all writes.
    pub(in crate::volume) fn skip_refused_packs(&self) {
        self.skips_refused.store(true, Ordering::Relaxed);
    }

    /// Undoes [`Self::skip_refused_packs`].
    pub(in crate::volume) fn retry_refused_packs(&self) {
        self.skips_refused.store(false, Ordering::Relaxed);
        self.outages.forget_skipped();
    }

    pub(super) fn read_pack(&self, id: PackId, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        if self.reads_once {
            return self
                .session
                .wait_for(async { Ok(self.read_once(id, range).await) });
        }
        if self.skips_refused.load(Ordering::Relaxed) {
            return self.read_or_skip(id, range);
        }
        self.retry(async || self.bucket.read(&self.layout.name(id), range.clone()).await)
    }

    fn read_or_skip(&self, id: PackId, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        if self.outages.is_skipped(id) {
            return Ok(None);
        }
        let (name, started) = (self.layout.name(id), Instant::now());
        let limit = SILENT_MAX * (range.end - range.start).div_ceil(WINDOW_BYTES) as u32;
        let read = async || timeout(limit, self.bucket.read(&name, range.clone())).await?;
        let answer = self.retry(async || {
            match started.elapsed() > REFUSAL_MAX && self.lists(id.volume).await {
                true => Ok(None),
                false => read().await.map(Some),
            }
        })?;
        if let Some(bytes) = answer {
            return Ok(bytes);
        }
        // The listing may only show that an outage has just ended, so the pack gets one more attempt.
        let last = self.session.wait_for(async { Ok(read().await) })?;
        Ok(last.unwrap_or_else(|why| {
            tracing::warn!(
                "the bucket keeps refusing pack {id}, so it counts as missing: {}",
                quote(&why)
            );
            self.outages.skip(id);
            None
        }))
    }

    /// A root that a working bucket keeps refusing counts as missing, so that its read ends. A start then asks the owner.
    pub(super) fn read_root_or_skip(&self, id: RootId) -> Result<Option<Bytes>, Error> {
        let (name, started) = (self.layout.name(id), Instant::now());
        let follows_refusal =
            lock(&self.skipped_root_at).is_some_and(|it| it.elapsed() < ROOT_REFUSAL_MEMORY);
        self.retry(async || {
            let may_skip =
                (follows_refusal || started.elapsed() > REFUSAL_MAX) && self.lists(id.volume).await;
            match self.bucket.read(&name, ROOT_RANGE).await {
                Err(_) if may_skip => {
                    *lock(&self.skipped_root_at) = Some(Instant::now());
                    Ok(None)
                }
                other => other,
            }
        })
    }

    pub(super) async fn read_once(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        if !self.outages.begin_read(id) {
            return None;
        }
        let result = match timeout(SILENT_MAX, self.bucket.read(&self.layout.name(id), range)).await
        {
            Ok(Ok(bytes)) => bytes.ok_or(Fault::Missing),
            Ok(Err(why)) => Err(Fault::Refused(quote(&why))),
            Err(_) => Err(Fault::Silent),
        };
        if matches!(result, Err(Fault::Refused(_) | Fault::Silent)) {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
        self.outages.end_read(id, result.as_ref().err().cloned());
        result.ok()
    }

    async fn lists(&self, volume: VolumeId) -> bool {
        let mut objects = self.bucket.list(&self.layout.folder(volume));
        matches!(
            timeout(PROBE_TIMEOUT, objects.next()).await,
            Ok(Some(Ok(_)))
        )
    }

    /// Checks that this copy can list, read and write the volume's folder now. The test object is as large as a pack,
    /// because a full bucket or a poor link may still take a small one.
    pub(in crate::volume) async fn check_access(
        &self,
        volume: VolumeId,
        awaited: &[PackId],
        pack_bytes: u64,
    ) -> io::Result<()> {
        let folder = self.layout.folder(volume);
        let name = self.layout.probe(volume);
        let check = async {
            // This comes first, because a write would make a wrong bucket look like the right one.
            let first = self.bucket.list(&folder).try_next().await?;
            let first = first.ok_or(io::Error::other("it has nothing of the volume"))?;
            self.bucket.read(&first.name, 0..1).await?;
            for id in awaited {
                let bytes = self
                    .bucket
                    .read(&self.layout.name(id), 0..WINDOW_BYTES)
                    .await?;
                bytes.ok_or_else(|| io::Error::other(format!("pack {id} is missing")))?;
            }
            self.bucket
                .put(&name, vec![1; pack_bytes as usize].into())
                .await?;
            match self
                .bucket
                .read(&name, pack_bytes - 1..pack_bytes)
                .await?
                .as_deref()
            {
                Some([1]) => Ok(()),
                _ => Err(io::Error::other("it has not kept a test object")),
            }
        };
        let result = timeout(ACCESS_TIMEOUT, check).await;
        // A copy can serve without the right to delete.
        let _ = timeout(PROBE_TIMEOUT, self.bucket.delete(&name)).await;
        result?
    }
}
