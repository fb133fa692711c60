//! Crashes, full and stale disks, and gray failures.

mod crashes;
mod full_disk;
mod links;
pub mod load;
mod progress;
mod rollback;
mod silent_services;

use crate::support::class::Class;
use crate::support::eventually;
use crate::support::lan::Lan;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Nodes 2 and up on a switch, and their leader. The chain runs alone on host 1, so cuts between nodes do not affect it.
pub async fn cluster_on_switch(nodes: u8, options: &[String]) -> Result<Option<(Class, u64)>> {
    let Some(lan) = Lan::on_switch(1 + nodes)? else {
        return Ok(None);
    };
    let mut class = Class::start(lan)?;
    for node in 2..2 + u64::from(nodes) {
        class.join(node, options)?;
    }
    let leader = class.led().await?;
    Ok(Some((class, leader)))
}

/// Drops all packets between the node and each of the others.
pub fn cut(class: &Class, node: u64, others: &[u64]) -> Result<()> {
    for other in others {
        let (a, b) = (u8::try_from(node)?, u8::try_from(*other)?);
        class.lan.one_way(a, b)?;
        class.lan.one_way(b, a)?;
    }
    Ok(())
}

/// Retries one increment under its idempotency key until it is acknowledged. Returns the new value.
async fn increment(class: &Class, node: u64, key: &str) -> Result<u64> {
    eventually(SOON, "an increment", async || {
        let body = Some(json!({ "key": key }));
        let path = "/increment?forward=true";
        let (status, answer) = class.ask(node, "POST", path, body).await?;
        ensure!(status == 200, "{status} {answer}");
        answer["new_value"].as_u64().context("new_value")
    })
    .await
    .with_context(|| class.logs())
}
