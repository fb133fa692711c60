//! Finds the text of `app-compose.json` as Phala rewrites it.
//!
//! Before a CVM runs a file, Phala names only its hash. The text is rebuilt here, and must have that hash.

use super::api::{self, id};
use crate::file::Spec;
use crate::manifest::{self, Keys};
use crate::plan::PHALA_CANNOT_ROTATE;
use crate::provider::cli::{Cli, Vm};
use crate::release::Release;
use anyhow::{Context, Result, anyhow, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use synod_wire::Hash;

/// The name of Phala's init script that removes old containers.
pub(crate) const CLEANUP: &str = "docker_cleanup";
/// Other CVMs of the account whose files are read for the keys that Phala sets.
const SAMPLES_MAX: usize = 5;
/// Every subset of the differences from a sample is tried.
const DIFFERENCES_MAX: usize = 12;
const DOCKER_FILE: &str = "docker_compose_file";
const SEE: &str = "See \"Phala Cloud\" in docs/cluster/deploy.md";

#[derive(Deserialize)]
struct Provision {
    compose_hash: String,
}

/// The release with the file that Phala would run. `draft` has the file that dstack would get.
pub(crate) fn rewritten(cli: &Cli<'_>, spec: &Spec, draft: &Release) -> Result<Release> {
    let (own, others): (Vec<_>, Vec<_>) = api::list(cli)?
        .into_iter()
        .partition(|it| it.belongs_to(draft.contract));
    // During an upgrade, any of them may have the new file already. A broken one may have none.
    let mut files = Vec::from_iter(own.iter().map(|vm| file(cli, vm).map(|keys| (keys, vm))));
    files.sort_by_key(|it| match it {
        Ok((keys, _)) => u8::from(keys.get(DOCKER_FILE) != Some(&json!(draft.yaml))),
        Err(_) => 2,
    });
    let (expected, hash) = match files.into_iter().next().transpose()? {
        Some((keys, vm)) => after_update(cli, spec, draft, keys, vm)?,
        None => after_creation(cli, spec, draft)?,
    };
    let samples = others
        .iter()
        .take(SAMPLES_MAX)
        .filter_map(|vm| file(cli, vm).ok());
    let text = rebuild(&expected, hash, samples).with_context(|| {
        format!(
            "Phala changes the compose file in an unknown way, so hash {hash} cannot be audited. Create any small CVM \
             for this command to learn from, or put Phala's values into `compose-keys`. {SEE}"
        )
    })?;
    let mut keys: Keys = serde_json::from_str(&text)?;
    if manifest::init_scripts(&keys).is_empty() && spec.cleanup_script.is_none() {
        return Err(offer_cleanup(cli));
    }
    keys.extend(spec.compose_keys.clone());
    ensure!(
        canonical(&keys) == text,
        "Phala's file would not have the values of `compose-keys`, which also cannot change once a CVM exists. Remove \
         the key that differs"
    );
    draft
        .with_json(spec, text)
        .with_context(|| format!("the compose file that Phala would run fails the audit. {SEE}"))
}

fn file(cli: &Cli<'_>, vm: &Vm) -> Result<Keys> {
    api::get(cli, &format!("/cvms/{}/compose_file", id(vm)))
}

/// The expected keys, and Phala's hash. The CLI can change only the Docker file and the variables of an existing CVM.
fn after_update(
    cli: &Cli<'_>,
    spec: &Spec,
    draft: &Release,
    mut keys: Keys,
    vm: &Vm,
) -> Result<(Keys, Hash)> {
    ensure!(
        keys.get("key_provider_id")
            .is_none_or(|it| *it == json!(draft.kms_id)),
        PHALA_CANNOT_ROTATE
    );
    let is_current =
        keys.insert(DOCKER_FILE.to_owned(), json!(draft.yaml)) == Some(json!(draft.yaml));
    let own: Value = serde_json::from_str(&draft.json)?;
    let had_names = keys.insert("allowed_envs".to_owned(), own["allowed_envs"].clone());
    let is_current = is_current && had_names.as_ref() == Some(&own["allowed_envs"]);
    let hash = match &vm.compose_hash {
        Some(hash) if is_current => hash.clone(),
        _ => {
            let path = format!("/cvms/{}/compose_file/provision", id(vm));
            api::send::<Provision>(cli, "POST", &path, &no_pre_launch_script(&keys))?.compose_hash
        }
    };
    let hash = hash.parse()?;
    if manifest::hash(&canonical(&keys)) != hash {
        keys.extend(spec.compose_keys.clone());
    }
    Ok((keys, hash))
}

fn after_creation(cli: &Cli<'_>, spec: &Spec, draft: &Release) -> Result<(Keys, Hash)> {
    let mut keys: Keys = serde_json::from_str(&draft.json)?;
    let hash = match hash_of_order(cli, spec, &keys) {
        Err(why) if spec.cleanup_script.is_none() && format!("{why:#}").contains("init_script") => {
            return Err(offer_cleanup(cli));
        }
        hash => hash?,
    };
    let script = match spec.cleanup_script {
        None => keys["init_script"].clone(),
        Some(chosen) => {
            let (script, found) = save_cleanup(cli)?;
            ensure!(
                found == chosen,
                "Phala's {CLEANUP} is not the one in `cleanup-script`: expected {chosen}, found {found}. Read \
                 {CLEANUP}.sh in {} before you change the key",
                cli.folder.path.display()
            );
            script.into()
        }
    };
    keys.extend(manifest::phala_keys(script));
    keys.insert("name".to_owned(), json!(""));
    keys.extend(spec.compose_keys.clone());
    Ok((keys, hash))
}

/// Asks for the hash that an order with these keys would get. Without a token, Phala only checks the order.
pub(crate) fn hash_of_order(cli: &Cli<'_>, spec: &Spec, keys: &Keys) -> Result<Hash> {
    let mut order = json!({
        "name": format!("{}-preview", spec.name),
        "compose_file_raw": ordered_file(spec, keys).to_string(),
        "node": spec.nodes.values().next().context("no nodes")?.host,
        "image": spec.os_image,
        "instance_type": spec.instance_type,
        "disk_size": spec.disk_gb,
        "kms": kms_name(spec),
        "prefer_dev": false,
        "listed": false,
    });
    if let Some(contract) = spec.kms_contract {
        order["kms_contract"] = contract.to_string().into();
    }
    if spec.cleanup_script.is_some() {
        order["init_scripts"] = json!([CLEANUP]);
    }
    let provision: Provision =
        api::send(cli, "POST", "/cvms", &order).context("Phala would refuse the order")?;
    Ok(provision.compose_hash.parse()?)
}

pub(crate) fn kms_name(spec: &Spec) -> &'static str {
    match (spec.kms_contract, spec.chain_id) {
        (None, _) => "phala",
        (Some(_), 1) => "eth",
        (Some(_), _) => "base",
    }
}

/// The file that an order sends. Phala adds its own init script by name.
pub(crate) fn ordered_file(spec: &Spec, keys: &Keys) -> Value {
    let mut keys = keys.clone();
    keys.retain(|name, _| name != "init_script" || spec.cleanup_script.is_none());
    no_pre_launch_script(&keys)
}

/// An empty script turns off the service's own, and is left out of the hash.
fn no_pre_launch_script(keys: &Keys) -> Value {
    let mut file = json!(keys);
    file["pre_launch_script"] = "".into();
    file
}

fn save_cleanup(cli: &Cli<'_>) -> Result<(String, Hash)> {
    let script = api::init_script(cli, CLEANUP)?;
    cli.folder.write(&format!("{CLEANUP}.sh"), &script)?;
    let hash = manifest::hash(&script);
    Ok((script, hash))
}

fn offer_cleanup(cli: &Cli<'_>) -> anyhow::Error {
    match save_cleanup(cli) {
        Err(why) => why.context("Phala does not take Synod's init script"),
        Ok((_, hash)) => anyhow!(
            "Phala does not take Synod's init script, which removes old containers at boot. A new cluster can use \
             Phala's own: read {CLEANUP}.sh in {}, and then add this line to the file. {SEE}.\ncleanup-script = \"{hash}\"",
            cli.folder.path.display()
        ),
    }
}

/// The text that Phala hashes: compact JSON with sorted keys, without the values that mean "not set".
fn canonical(keys: &Keys) -> String {
    let optional = [
        "default_gateway_domain",
        "key_provider_id",
        "pre_launch_script",
        "salt",
    ];
    let mut keys = keys.clone();
    keys.retain(|name, value| {
        !(value.is_null() || *value == "" && optional.contains(&name.as_str()))
    });
    let gateway = keys.get("gateway_enabled").cloned();
    keys.entry("tproxy_enabled".to_owned())
        .or_insert(gateway.unwrap_or(true.into()));
    let mut file = json!(keys);
    file.sort_all_objects();
    file.to_string()
}

/// Returns the text with this hash, if it is `expected` with some of the values of one sample.
fn rebuild(expected: &Keys, hash: Hash, samples: impl Iterator<Item = Keys>) -> Option<String> {
    // Phala may silently drop a script that is not its own.
    let without_script = [Value::Null, json!([])].map(|none| {
        let mut keys = expected.clone();
        keys.insert("init_script".to_owned(), none);
        keys
    });
    without_script
        .into_iter()
        .chain(samples)
        .find_map(|sample| {
            let names = BTreeSet::from_iter(expected.keys().chain(sample.keys()));
            let differs =
                |name: &&String| *name != DOCKER_FILE && expected.get(*name) != sample.get(*name);
            let differences =
                Vec::from_iter(names.into_iter().filter(differs).take(DIFFERENCES_MAX));
            (0..1_u32 << differences.len()).find_map(|subset| {
                let mut keys = expected.clone();
                for (_, name) in differences
                    .iter()
                    .enumerate()
                    .filter(|(bit, _)| subset >> bit & 1 == 1)
                {
                    keys.insert(
                        (*name).clone(),
                        sample.get(*name).cloned().unwrap_or_default(),
                    );
                }
                Some(canonical(&keys)).filter(|text| manifest::hash(text) == hash)
            })
        })
}
