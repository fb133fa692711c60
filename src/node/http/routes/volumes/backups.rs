//! The log positions and ages of the retained backups. An application keeps whatever a restore would need.

use super::app_of;
use crate::backup::catalog::{self, LISTED_MAX};
use crate::backup::progress::{Applied, Position};
use crate::backup::retention::History;
use crate::config::BackupOptions;
use crate::http::request::requester::Requester;
use crate::http::routes::apps::current;
use crate::http::routes::prelude::*;
use crate::http::volumes::Listing;
use crate::lock;
use synod_bucket::Bucket;
use synod_log::runtime;
use tokio::time::{Instant, timeout};

const LISTING_LIFETIME: Duration = Duration::from_secs(20);
/// A slower listing goes on, and serves a later request.
const LISTING_WAIT: Duration = Duration::from_secs(2);

#[derive(serde::Serialize)]
pub(in crate::http::routes) struct Positions {
    now: Position,
    /// Every backup below this position is in `retained`, or will never exist.
    complete_to: Position,
    retained: Vec<Position>,
}

/// `null` if this node cannot list the backups.
pub(in crate::http::routes) async fn positions(
    Node(node): Node,
    requester: Requester,
) -> Result<Json<Option<Positions>>, Problem> {
    app_of(requester)?;
    let log = current(&node).await?;
    let applied = || log.with_state(|state| Applied::of(&state.log, node.config.token));
    let options = match node.volumes.backup_options.get() {
        None => return Ok(Json(None)),
        Some(None) => {
            let now = applied().position;
            return Ok(Json(Some(Positions {
                now,
                complete_to: now,
                retained: Vec::new(),
            })));
        }
        Some(Some(options)) => options,
    };
    let listing = timeout(LISTING_WAIT, listing(&node, options, applied())).await;
    let positions = listing.ok().flatten().and_then(|listing| {
        let all = listing.stored.filter(|it| it.len() < LISTED_MAX)?;
        let retained = Vec::from_iter(all.iter().map(|it| (it.term, it.index)));
        Some(Positions {
            now: applied().position,
            complete_to: listing.unfinished.complete_to(&retained),
            retained,
        })
    });
    Ok(Json(positions))
}

/// `null` if this node cannot tell.
pub(in crate::http::routes) async fn ages(
    Node(node): Node,
    requester: Requester,
) -> Result<Json<Option<Vec<u64>>>, Problem> {
    app_of(requester)?;
    let log = current(&node).await?;
    let options = match node.volumes.backup_options.get() {
        None => return Ok(Json(None)),
        Some(None) => return Ok(Json(Some(Vec::new()))),
        Some(Some(options)) => options,
    };
    let applied = log.with_state(|state| Applied::of(&state.log, node.config.token));
    let listing = timeout(LISTING_WAIT, listing(&node, options, applied)).await;
    let history = log.with_state(|state| History::of(&state.log));
    let ages = listing.ok().flatten().and_then(|listing| {
        let (listed_s, all) = (listing.began_s, listing.stored?);
        let is_complete = history.is_complete(&all, listed_s, options.interval.as_secs());
        let now_s = synod_log::wall_ms() / 1_000;
        is_complete.then(|| Vec::from_iter(all.iter().map(|it| now_s.saturating_sub(it.time_s))))
    });
    Ok(Json(ages))
}

/// Returns a recent listing, or starts one.
async fn listing(node: &NodeBackend, options: &BackupOptions, applied: Applied) -> Option<Listing> {
    let unfinished = lock(&node.volumes.backup_progress).unfinished(applied, Instant::now());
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
                unfinished,
                stored,
            });
        }
        cache.clone().filter(is_recent)
    });
    refresh.await.ok()?
}
