//! Fetches a node's list of conditions, and shows it as the findings of `synod check` and `synod doctor`.

use super::findings::Finding;
use serde::Deserialize;
use synod_api::Client;
use synod_api::client::Error;
use synod_api::types::{Condition, FullStatus, SigningStatus};

const ANCHOR: &str = "anchor";
const HASHES: &str = "allowed hashes";

/// The response to `GET /status`.
#[derive(Deserialize)]
pub(super) struct Page {
    #[serde(flatten)]
    pub full: FullStatus,
    #[serde(default)]
    pub conditions: Vec<Condition>,
    pub signing: Option<SigningStatus>,
}

impl Page {
    pub(super) async fn fetch(node: &Client) -> Result<Self, Error> {
        node.get("/status").await
    }
}

/// The name under which earlier releases reported the condition, or else its code.
fn name(code: &str) -> &str {
    match code {
        "kv_no_space" => "quota",
        "memory_full" => "memory",
        "anchor_conflict" | "anchor_overdue" => ANCHOR,
        "hashes_unreadable" | "upgrade_pending" | "hash_not_allowed" => HASHES,
        code => code,
    }
}

pub(super) fn finding(condition: &Condition) -> Finding {
    let (name, cause, action) = (name(&condition.code), &condition.cause, &condition.action);
    match condition.is_critical() {
        true => Finding::bad(name, cause, action),
        false => Finding::warning(name, cause, action),
    }
}

/// Adds a passing finding for the node's anchor and allowed hashes, if it has them and nothing is listed against them.
pub(super) async fn add_passed(found: &mut Vec<Finding>, node: &Client, status: &FullStatus) {
    let admission = node.admission().await.unwrap_or_default();
    let hashes = admission.delay_s.map(|delay_s| match admission.block {
        Some(_) => Finding::good(
            HASHES,
            format!("no new one is inside the delay of {delay_s} s"),
        ),
        None => Finding::unseen(HASHES, "skipped: the node has not read them yet"),
    });
    let anchor = status.anchor.as_ref();
    let anchor =
        anchor.map(|it| Finding::good(ANCHOR, format!("{} entries are anchored", it.size)));
    for passed in hashes.into_iter().chain(anchor) {
        if found.iter().all(|it| it.name != passed.name) {
            found.push(passed);
        }
    }
}
