//! Requests to Phala Cloud's API, through `phala api`.

use crate::provider::cli::{Cli, Image, Vm};
use anyhow::{Context, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const BODY: &str = "work/request.json";
const VERSION: &str = "X-Phala-Version:2026-01-21";

/// A machine that takes CVMs.
#[derive(Deserialize)]
pub(crate) struct Host {
    pub name: String,
    pub images: Vec<Image>,
    pub device_id: Option<String>,
    pub device_ids: Option<Value>,
    pub remaining_vcpu: Option<f64>,
    /// In MiB.
    pub remaining_memory: Option<f64>,
}

#[derive(Deserialize)]
pub(crate) struct InstanceType {
    pub id: String,
    pub vcpu: u64,
    pub memory_mb: u64,
}

#[derive(Deserialize)]
struct Items<T> {
    items: Vec<T>,
    #[serde(default)]
    pages: u64,
}

pub(crate) fn get<T: DeserializeOwned>(cli: &Cli<'_>, path: &str) -> Result<T> {
    cli.json(&["api", path, "-H", VERSION])
}

pub(crate) fn send<T: DeserializeOwned>(
    cli: &Cli<'_>,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<T> {
    cli.folder.write(BODY, &body.to_string())?;
    cli.json(&["api", path, "-H", VERSION, "-X", method, "--input", BODY])
}

pub(crate) fn id(vm: &Vm) -> &str {
    vm.vm_uuid.as_deref().unwrap_or(&vm.id)
}

/// `phala cvms list` shows only one CVM of each app.
pub(crate) fn list(cli: &Cli<'_>) -> Result<Vec<Vm>> {
    let mut all = Vec::new();
    for number in 1.. {
        let page: Items<Vm> = get(cli, &format!("/cvms/paginated?page={number}&page_size=100"))?;
        all.extend(page.items);
        if number >= page.pages {
            break;
        }
    }
    Ok(all)
}

pub(crate) fn hosts(cli: &Cli<'_>) -> Result<Vec<Host>> {
    #[derive(Deserialize)]
    struct Available {
        nodes: Vec<Host>,
    }
    Ok(get::<Available>(cli, "/teepods/available")?.nodes)
}

pub(crate) fn instance_type(cli: &Cli<'_>, name: &str) -> Result<InstanceType> {
    #[derive(Deserialize)]
    struct Families {
        result: Vec<Items<InstanceType>>,
    }
    let families = get::<Families>(cli, "/instance-types")?.result;
    let found = families
        .into_iter()
        .flat_map(|it| it.items)
        .find(|it| it.id == name);
    found.with_context(|| {
        format!("Phala has no `instance-type` {name}. Choose one from `phala instance-types`")
    })
}

/// Unused app ids of Phala's default KMS, each with the nonce that its order needs. Asking reserves none.
pub(crate) fn next_app_ids(cli: &Cli<'_>) -> Result<Vec<(String, u64)>> {
    #[derive(Deserialize)]
    struct Next {
        app_id: String,
        nonce: u64,
    }
    #[derive(Deserialize)]
    struct Answer {
        app_ids: Vec<Next>,
    }
    let answer: Answer = get(cli, "/kms/phala/next_app_id?counts=20")?;
    Ok(answer
        .app_ids
        .into_iter()
        .map(|it| (it.app_id, it.nonce))
        .collect())
}

/// The text of one of the platform's init scripts.
pub(crate) fn init_script(cli: &Cli<'_>, name: &str) -> Result<String> {
    #[derive(Deserialize)]
    struct Script {
        name: String,
        script: String,
    }
    let scripts = get::<Items<Script>>(cli, "/managed-init-scripts")?.items;
    let found = scripts.into_iter().find(|it| it.name == name);
    Ok(found
        .with_context(|| format!("Phala has no init script {name}"))?
        .script)
}

/// The list may never show the instance id of an added CVM. The id only selects a URL, whose node is then verified.
pub(crate) fn instance_id(cli: &Cli<'_>, vm: &Vm) -> Option<String> {
    let refreshed = || {
        let answer: Value = send(
            cli,
            "PATCH",
            &format!("/cvms/{}/instance-id", id(vm)),
            &json!({}),
        )
        .ok()?;
        Some(answer["new_instance_id"].as_str()?.to_owned())
    };
    let attested = || {
        let answer: Value = get(cli, &format!("/cvms/{}/attestation", id(vm))).ok()?;
        let mut events = answer["tcb_info"]["event_log"].as_array()?.iter();
        let event = events.find(|it| it["event"] == "instance-id")?;
        Some(event["event_payload"].as_str()?.to_owned())
    };
    refreshed().or_else(attested)
}
