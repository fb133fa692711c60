//! Signed requests to change the quotas.

use super::{World, client};
use anyhow::Result;
use serde_json::Value;
use synod_api::types::Quotas;
use synod_chain::{Wallet, operator};
use synod_wire::key::message_digest;

fn url(world: &World, id: u64) -> String {
    format!("http://127.0.0.1:{}/quotas", world.node(id).http)
}

pub async fn get(world: &World, id: u64) -> Result<Quotas> {
    let response = client().get(url(world, id)).send().await?;
    Ok(response.error_for_status()?.json().await?)
}

/// The owner's request for the next change of the shared keyspace's quota.
pub async fn sign(world: &World, id: u64, mib: u64) -> Result<Value> {
    let old = get(world, id).await?;
    let new = old.next([
        mib << 20,
        old.kv_app_quota_bytes,
        old.kv_all_apps_quota_bytes,
    ]);
    let owner = Wallet::from_secret(&synod_devchain::DEV_KEYS[0])?;
    let digest = message_digest(new.message(world.chain.domain()).as_bytes());
    Ok(new.request(&hex::encode(operator::sign(&owner, digest))))
}

/// Returns the error's code, or "ok".
pub async fn send(world: &World, id: u64, request: &Value) -> Result<String> {
    let response = client().post(url(world, id)).json(request).send().await?;
    let body: Value = response.json().await?;
    Ok(body["code"].as_str().unwrap_or("ok").to_owned())
}

pub async fn set(world: &World, id: u64, mib: u64) -> Result<String> {
    send(world, id, &sign(world, id, mib).await?).await
}
