//! `GET /volumes/backups`: the ages of the retained backups. An application keeps whatever a restore would need.

use super::{app_of, readable};
use crate::backup::catalog::{self, Stored};
use crate::backup::retention::History;
use crate::config::BackupOptions;
use crate::http::request::requester::Requester;
use crate::http::routes::prelude::*;
use crate::http::volumes::Listing;
use synod_bucket::Bucket;
use synod_log::runtime;
use tokio::time::{Instant, timeout};

const LISTING_LIFETIME: Duration = Duration::from_secs(20);
/// A slower listing goes on, and serves a later request.
const LISTING_WAIT: Duration = Duration::from_secs(2);

/// `null` if this node cannot tell.
pub(in crate::http::routes) async fn ages(
    Node(node): Node,
    requester: Requester,
) -> Result<Json<Option<Vec<u64>>>, Problem> {
    app_of(requester)?;
    let log = readable(&node).await?;
    let options = match node.volumes.backup_options.get() {
        None => return Ok(Json(None)),
        Some(None) => return Ok(Json(Some(Vec::new()))),
        Some(Some(options)) => options,
    };
    let listing = timeout(LISTING_WAIT, listing(&node, options)).await;
    let history = log.with_state(|state| History::of(&state.log));
    let ages = listing.ok().flatten().and_then(|(listed_s, all)| {
        let is_complete = history.is_complete(&all, listed_s, options.interval.as_secs());
        let now_s = synod_log::wall_ms() / 1_000;
        is_complete.then(|| Vec::from_iter(all.iter().map(|it| now_s.saturating_sub(it.time_s))))
    });
    Ok(Json(ages))
}

/// A recent listing, and the Unix time at which it began.
async fn listing(node: &NodeBackend, options: &BackupOptions) -> Option<(u64, Vec<Stored>)> {
    let mut cache = Arc::clone(&node.volumes.backups).lock_owned().await;
    let (options, cluster) = (options.clone(), node.config.cluster());
    let refresh = runtime::spawn(async move {
        let is_recent = |it: &Listing| it.began.elapsed() < LISTING_LIFETIME;
        if !cache.as_ref().is_some_and(is_recent) {
            let (began, began_s) = (Instant::now(), synod_log::wall_ms() / 1_000);
            let open = move || {
                Bucket::open(
                    &options.location,
                    options.credentials.as_ref(),
                    &options.roots,
                )
            };
            let stored = match runtime::spawn_blocking(open).await {
                Ok(Ok(bucket)) => catalog::list(&bucket, cluster).await.ok(),
                Ok(Err(_)) | Err(_) => None,
            };
            *cache = Some(Listing {
                began,
                began_s,
                stored,
            });
        }
        let listing = cache.as_ref().filter(|it| is_recent(it))?;
        Some((listing.began_s, listing.stored.clone()?))
    });
    refresh.await.ok()?
}
