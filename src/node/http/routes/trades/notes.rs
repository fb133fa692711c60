//! Refuses the notes that the cluster's feature level cannot carry.

use crate::http::node::read_failure;
use crate::http::request::trade::TradeRequests;
use crate::http::routes::prelude::*;
use synod_api::errors::BAD_TRADE;
use synod_log::FeatureLevel;
use synod_wire::terms::LINE_LEN_MAX;

/// The time to learn from the leader whether the level has risen.
const READ_DEADLINE: Duration = Duration::from_secs(3);

/// One such note rejects a whole array, like any other invalid request.
pub(super) async fn check_level(backend: &Shared, requests: &TradeRequests) -> Result<(), Problem> {
    let Some((why, position)) = requests.beyond_level_1() else {
        return Ok(());
    };
    if has_level_2(backend).await? {
        return Ok(());
    }
    let problem = Problem::of(&BAD_TRADE).detail(format!(
        "{why}. This cluster is at feature level 1. Level 2 allows any one line of up to {LINE_LEN_MAX} bytes; run \
         synod upgrade to see the next step."
    ));
    Err(match position {
        Some(position) => problem.with("wish", json!(position)),
        None => problem,
    })
}

async fn has_level_2(backend: &Shared) -> Result<bool, Problem> {
    // A program's own backend was written for the notes of level 1.
    let Ok(Node(node)) = Node::of(backend) else {
        return Ok(false);
    };
    let log = node.replica();
    let log = log.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?;
    if log.feature_level() < FeatureLevel::V2 {
        // This node may only be behind.
        let current = log.read_barrier(None, READ_DEADLINE).await;
        current.map_err(|why| not_now(read_failure(why), RETRY_AFTER_S))?;
    }
    Ok(log.feature_level() >= FeatureLevel::V2)
}
