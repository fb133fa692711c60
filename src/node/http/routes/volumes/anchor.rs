//! `POST /volumes/anchor`: how much of the log is anchored, and anchors on request.

use super::app_of;
use crate::http::request::requester::Requester;
use crate::http::routes::apps;
use crate::http::routes::counter::sessions::failure;
use crate::http::routes::prelude::*;
use synod_kv::Namespaces;
use synod_log::Handle;
use synod_proof::volume::Anchor;
use tokio::time::{Instant, sleep};

/// How long a request waits for its anchor.
const WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(in crate::http::routes) async fn cover(
    Node(node): Node,
    requester: Requester,
    uri: Uri,
) -> Result<Json<Option<Anchor>>, Problem> {
    let app = app_of(requester)?;
    let index = Parameters::of(&uri)?.single("index", str::parse::<u64>)?;
    let (index, log) = (index.unwrap_or(0), apps::current(&node).await?);
    let has_anchors = node.volumes.has_anchors.get().copied();
    if !has_anchors.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))? {
        return Ok(Json(None));
    }
    // After a loss of data, the caller's index may lie beyond the log. It learns of that from the history.
    let command = log.read_local(|it| {
        it.anchor_command(it.log.level, app, index)
            .filter(|_| index <= it.log.applied_index)
    });
    if let Some(command) = command.filter(|_| current(&node, &log).size < index) {
        log.submit(command).await.map_err(failure)?.ok();
    }
    let deadline = Instant::now() + WAIT;
    while current(&node, &log).size < index && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    Ok(Json(Some(current(&node, &log))))
}

fn current(node: &NodeBackend, log: &Handle<Namespaces>) -> Anchor {
    let (term, size) = node.metrics.checked_anchor();
    log.with_state(|state| {
        let log = &state.log;
        // A recovery gives up the earlier anchor, whose size then says nothing about this log.
        let is_of_this_log = term == log.recovery_term() && size <= log.applied_index;
        Anchor {
            size: if is_of_this_log { size } else { 0 },
            log_id: log.log_id.unwrap_or_default(),
            recovery_term: log.recovery_term(),
            cold_starts: log.cold_starts,
        }
    })
}
