//! What the routes of volumes share: the memory for their large bodies, and the last listing of backups.

use crate::backup::catalog::Stored;
use crate::backup::progress::{Progress, Unfinished};
use crate::config::BackupOptions;
use crate::http::request::not_now;
use crate::lock;
use axum::body::{Body, Bytes, HttpBody as _};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use synod_api::errors::{BODY_REFUSED, BODY_TOO_SLOW};
use synod_api::problem::Problem;
use synod_proof::volume::BODY_BYTES_MAX;
use synod_wire::Address;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

const POOL_BYTES: usize = 16 << 20;
const APP_BYTES: usize = 4 << 20;
/// Every route takes such a body, so it needs no share. Large uploads then never delay a small commit.
const SMALL_BYTES: usize = 64 << 10;
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Volumes {
    pub(super) requests: Pool,
    /// Separate, so that applications which do not read their answers delay no commit.
    pub(super) answers: Pool,
    pub(super) has_anchors: OnceLock<bool>,
    pub(super) backup_options: OnceLock<Option<BackupOptions>>,
    pub(super) backups: Arc<tokio::sync::Mutex<Option<Listing>>>,
    pub(super) backup_progress: Mutex<Progress>,
}

impl Volumes {
    /// Until this call, no route claims that the cluster has no anchors or no backups.
    pub(crate) fn configure(&self, has_anchors: bool, backups: Option<BackupOptions>) {
        self.has_anchors.get_or_init(|| has_anchors);
        self.backup_options.get_or_init(|| backups);
    }
}

#[derive(Clone)]
pub(super) struct Listing {
    pub began: Instant,
    /// In Unix seconds.
    pub began_s: u64,
    pub unfinished: Unfinished,
    /// `None` after an error.
    pub stored: Option<Vec<Stored>>,
}

/// Memory for bodies, of which each application can hold only a part. Requests wait for it in order.
pub(super) struct Pool {
    all: Arc<Semaphore>,
    apps: Mutex<BTreeMap<Address, Weak<Semaphore>>>,
}

/// It returns its memory to the pool when it is dropped.
pub(super) type Share = Vec<OwnedSemaphorePermit>;

impl Default for Pool {
    fn default() -> Self {
        Self {
            all: Arc::new(Semaphore::new(POOL_BYTES)),
            apps: Mutex::default(),
        }
    }
}

struct Answer {
    bytes: Vec<u8>,
    _share: Share,
}

impl AsRef<[u8]> for Answer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Pool {
    async fn take(&self, app: Address, bytes: usize) -> Result<Share, Problem> {
        let own = {
            let mut apps = lock(&self.apps);
            apps.retain(|_, it| it.strong_count() > 0);
            let known = apps.get(&app).and_then(Weak::upgrade);
            let own = known.unwrap_or_else(|| Arc::new(Semaphore::new(APP_BYTES)));
            apps.insert(app, Arc::downgrade(&own));
            own
        };
        let bytes = u32::try_from(bytes).expect("a body has at most 2 MiB");
        let both = async {
            let own = own.acquire_many_owned(bytes).await.ok()?;
            let all = Arc::clone(&self.all).acquire_many_owned(bytes).await.ok()?;
            Some(vec![own, all])
        };
        let share = timeout(WAIT_TIMEOUT, both).await.ok().flatten();
        share.ok_or_else(|| not_now("Other requests hold the memory for this one. Retry.", 1))
    }

    /// Reads a request's body.
    pub(super) async fn read(&self, app: Address, body: Body) -> Result<(Bytes, Share), Problem> {
        let announced = body.size_hint().upper().and_then(|it| it.try_into().ok());
        let len_max = BODY_BYTES_MAX.min(announced.unwrap_or(usize::MAX));
        let share = match len_max > SMALL_BYTES {
            true => self.take(app, len_max).await?,
            false => Share::new(),
        };
        match timeout(BODY_TIMEOUT, axum::body::to_bytes(body, len_max)).await {
            Ok(Ok(bytes)) => Ok((bytes, share)),
            Ok(Err(_)) => Err(Problem::of(&BODY_REFUSED).detail(format!(
                "The request body is incomplete or larger than {BODY_BYTES_MAX} bytes."
            ))),
            Err(_) => Err(Problem::of(&BODY_TOO_SLOW).detail(format!(
                "The request body did not arrive within {} s.",
                BODY_TIMEOUT.as_secs()
            ))),
        }
    }

    /// Builds an answer's body, which holds its share until it has been sent.
    pub(super) async fn write(
        &self,
        app: Address,
        encode: impl FnOnce() -> Vec<u8>,
    ) -> Result<Bytes, Problem> {
        let mut share = self.take(app, BODY_BYTES_MAX).await?;
        let mut bytes = encode();
        bytes.shrink_to_fit();
        for permit in &mut share {
            drop(permit.split(BODY_BYTES_MAX.saturating_sub(bytes.len())));
        }
        Ok(Bytes::from_owner(Answer {
            bytes,
            _share: share,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unread_answers_hold_back_only_their_own_application() {
        let (pool, [a, b]) = (Pool::default(), [1, 2].map(|it| Address([it; 20])));
        let large = || vec![0; BODY_BYTES_MAX];
        let small = pool.write(a, Vec::new).await.ok();
        let first = pool.write(a, large).await.ok();
        let second = pool.write(a, large).await.ok();
        assert!(small.is_some() && first.is_some() && second.is_some());
        assert!(pool.write(a, large).await.is_err());
        assert!(pool.write(b, large).await.is_ok());
        drop(first);
        assert!(pool.write(a, large).await.is_ok());
    }
}
