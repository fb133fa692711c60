//! Refuses the notes and prices that the cluster's feature level cannot carry.

use crate::http::node::read_failure;
use crate::http::request::trade::TradeRequests;
use crate::http::routes::prelude::*;
use synod_api::errors::BAD_TRADE;
use synod_log::FeatureLevel;
use synod_wire::terms::{LINE_LEN_MAX, Note};

/// The time to learn from the leader whether the level has risen.
const READ_DEADLINE: Duration = Duration::from_secs(3);

/// One such request rejects a whole array, like any other invalid request.
pub(super) async fn check_level(backend: &Shared, requests: &TradeRequests) -> Result<(), Problem> {
    let note = requests.first_error(|terms| terms.note.as_str().parse::<Note>().err());
    if let Some((why, position)) = note
        && !has_level(backend, FeatureLevel::V2).await?
    {
        let why = format!(
            "{why}. This cluster is at feature level 1. Level 2 allows any one line of up to {LINE_LEN_MAX} bytes"
        );
        return Err(refusal(&why, position));
    }
    let price = requests.first_error(|terms| terms.price.filter(|_| !terms.fits_level_2()));
    if let Some((price, position)) = price
        && !has_level(backend, FeatureLevel::V3).await?
    {
        let why =
            format!("The price {price} has more than two decimals, which needs feature level 3");
        return Err(refusal(&why, position));
    }
    Ok(())
}

fn refusal(why: &str, position: Option<usize>) -> Problem {
    let problem =
        Problem::of(&BAD_TRADE).detail(format!("{why}; run synod upgrade to see the next step."));
    match position {
        Some(position) => problem.with("wish", json!(position)),
        None => problem,
    }
}

async fn has_level(backend: &Shared, level: FeatureLevel) -> Result<bool, Problem> {
    // A program's own backend was written for the terms of level 1.
    let Ok(Node(node)) = Node::of(backend) else {
        return Ok(false);
    };
    let log = node.replica();
    let log = log.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?;
    if log.feature_level() < level {
        // This node may only be behind.
        let current = log.read_barrier(None, READ_DEADLINE).await;
        current.map_err(|why| not_now(read_failure(why), RETRY_AFTER_S))?;
    }
    Ok(log.feature_level() >= level)
}
