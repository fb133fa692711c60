//! `Info` and `Version`.
//!
//! These values come from the same source as the event log and the quote, so all three agree.

use super::messages::{AppInfo, WorkerVersion};
use crate::{events::Event, instance::Instance};
use serde::Serialize;

/// SHA-256 of the empty string, because a real guest does not know its device id.
const DEVICE_ID: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Handles `Version`.
pub(super) fn version(instance: &Instance) -> WorkerVersion {
    WorkerVersion {
        version: instance.world.host_version().agent_version().into(),
        rev: "unknown".into(),
    }
}

/// Handles `Info`. Like a real agent, it takes a quote and so waits for the quote driver.
pub(super) async fn info(instance: &Instance) -> Result<AppInfo, String> {
    instance.turn().await?;
    let world = &instance.world;
    Ok(AppInfo {
        app_id: world.app_id().to_vec(),
        instance_id: instance.id.map_or_else(Vec::new, |id| id.to_vec()),
        app_cert: app_cert(instance),
        tcb_info: tcb_info(instance)?,
        app_name: world.app_name(),
        device_id: hex::decode(DEVICE_ID).expect("the constant is hex"),
        mr_aggregated: instance.mr_aggregated().to_vec(),
        os_image_hash: instance.os_image_hash.to_vec(),
        key_provider_info: world.key_provider_info().to_owned(),
        compose_hash: world.compose_hash().to_vec(),
        vm_config: instance.vm_config(),
        cloud_vendor: String::new(),
        cloud_product: String::new(),
    })
}

/// The agent's own certificate chain, issued on first use. Empty if issuing fails.
fn app_cert(instance: &Instance) -> String {
    let make = || super::tls::demo_certificate(instance).unwrap_or_default();
    instance.app_cert.get_or_init(make).clone()
}

/// The measurements, the full event log and the compose file, as JSON.
fn tcb_info(instance: &Instance) -> Result<String, String> {
    let [rtmr0, rtmr1, rtmr2, rtmr3] = instance.measured.rtmr.map(hex::encode);
    let tcb_info = TcbInfo {
        mrtd: hex::encode(instance.measured.mr_td),
        rtmr0,
        rtmr1,
        rtmr2,
        rtmr3,
        mr_aggregated: hex::encode(instance.mr_aggregated()),
        os_image_hash: hex::encode(instance.os_image_hash),
        compose_hash: hex::encode(instance.world.compose_hash()),
        device_id: DEVICE_ID,
        event_log: &instance.log,
        app_compose: instance.world.compose(),
    };
    serde_json::to_string_pretty(&tcb_info).map_err(|error| error.to_string())
}

#[derive(Serialize)]
struct TcbInfo<'a> {
    mrtd: String,
    rtmr0: String,
    rtmr1: String,
    rtmr2: String,
    rtmr3: String,
    mr_aggregated: String,
    os_image_hash: String,
    compose_hash: String,
    device_id: &'static str,
    event_log: &'a [Event],
    app_compose: &'a str,
}
