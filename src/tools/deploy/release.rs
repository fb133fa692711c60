//! What the nodes run: the compose file and the variables, and the policy that verifies them.

use super::file::{DEVELOPMENT_CHAIN, Kind, SIMULATOR_ROOT, Spec};
use super::manifest::{self, Format};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use synod_attest::variables::{HASHES_OPTION, SECRET_VARIABLE};
use synod_audit::compose;
use synod_chain::pinned::Entry;
use synod_wire::{Address, Hash};

/// The options that the deployment depends on, besides those that the host may set.
const RESERVED: &str = "chain-id contract anchor-contract rpc-hosts data-dir dstack-socket http-host http-port \
    auto-restart http-tls link-port transport insecure-simulator-root same-as-own contract-delay-s variables-hashes variables-secret";

/// Keys of the deployment file that land in its last table if somebody appends them.
const TOP_KEYS: &str = "image os-image delay clients fund apps vcpus memory disk instance-type tcb-grace compose-keys \
    authenticate-variables operator-hashes backup";

/// The variables that every cluster has.
const VARIABLES: [&str; 5] = [
    "SYNOD_GATEWAY",
    "SYNOD_HTTP_TOKEN",
    "SYNOD_RPC",
    "SYNOD_TOKEN",
    "SYNOD_WEBHOOK",
];

/// Only a cluster with a bucket has it, so that the compose files of the others stay the same.
const BUCKET_VARIABLE: &str = "SYNOD_BACKUP_CREDENTIALS";

const SERVICE: &str = r#"    stop_grace_period: 45s
    network_mode: host
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    logging: { driver: json-file, options: { max-size: "16m", max-file: "4" } }
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
"#;

#[derive(Clone)]
pub(super) struct Kms {
    pub root: Address,
    /// The compressed public key of `root`. `None` on the simulator.
    pub key: Option<[u8; 33]>,
    /// The public key of its root CA.
    pub id: Vec<u8>,
}

#[derive(Clone)]
pub(super) struct Release {
    pub contract: Address,
    /// In hex.
    pub kms_id: String,
    pub yaml: String,
    pub json: String,
    pub hash: Hash,
    pub warnings: Vec<String>,
    /// See `Application::phala_nonce`.
    pub phala_nonce: Option<u64>,
}

impl Release {
    pub(super) fn new(
        spec: &Spec,
        format: Format,
        kms: &Kms,
        contract: Address,
        anchor: Address,
    ) -> Result<Self> {
        let yaml = docker_file(spec, format, &config(spec, kms, contract, anchor))?;
        let kms_id = hex::encode(&kms.id);
        let json = manifest::write(spec, format, &kms_id, &yaml)?;
        let audited = match format {
            Format::Release030 => compose::audited(&json, &kms_id),
            Format::Current => {
                let fixed = json!({
                    "requirements": { "platforms": ["dstack-tdx"] },
                    "docker_compose_file": yaml,
                    "allowed_envs": variable_names(spec),
                });
                manifest::audit(&json, &kms_id, &fixed, None)
            }
        };
        Ok(Self {
            warnings: match spec.compose_keys.is_empty() {
                true => audited?,
                false => audited.context("compose-keys")?,
            },
            hash: manifest::hash(&json),
            phala_nonce: None,
            contract,
            kms_id,
            yaml,
            json,
        })
    }

    /// The same release with a provider's version of `app-compose.json`, which must pass the same audit.
    pub(super) fn with_json(&self, spec: &Spec, json: String) -> Result<Self> {
        Ok(Self {
            warnings: manifest::audit(
                &json,
                &self.kms_id,
                &serde_json::from_str(&self.json)?,
                spec.cleanup_script,
            )?,
            hash: manifest::hash(&json),
            json,
            ..self.clone()
        })
    }

    /// Changes whenever the node needs a restart.
    pub(super) fn fingerprint(&self, spec: &Spec, node: u64, api_token: &str) -> String {
        self.fingerprint_with(spec, &variables(spec, node, api_token))
    }

    /// Changes whenever a CVM with these variables needs a restart.
    pub(super) fn fingerprint_with(&self, spec: &Spec, variables: &str) -> String {
        // Moving a KMS that answers to the front restarts no node.
        let kms_urls = Vec::from_iter(BTreeSet::from_iter(
            spec.kms_urls.iter().map(String::as_str),
        ));
        let all = json!([
            self.json,
            variables,
            spec.os_image,
            spec.os_image_hash.to_string(),
            kms_urls.join(","),
            spec.size
        ]);
        hex::encode(Sha256::digest(all.to_string()))
    }
}

fn bucket_secret(spec: &Spec) -> Option<&str> {
    spec.backup.as_ref()?.secret.as_deref()
}

/// In the order of `allowed_envs`. With another order, the providers' CLIs rewrite the compose file.
pub(super) fn variable_names(spec: &Spec) -> Vec<&'static str> {
    let bucket = bucket_secret(spec).map(|_| BUCKET_VARIABLE);
    let secret = spec.variables.secret.as_ref().map(|_| SECRET_VARIABLE);
    Vec::from_iter(BTreeSet::from_iter(
        bucket.into_iter().chain(secret).chain(VARIABLES),
    ))
}

fn docker_file(spec: &Spec, format: Format, config: &[String]) -> Result<String> {
    let mut yaml = format!("services:\n  synod:\n    image: \"{}\"\n", spec.image);
    yaml += match format {
        Format::Release030 => "    restart: on-failure\n",
        Format::Current => "    restart: unless-stopped\n",
    };
    yaml += SERVICE;
    // Phala's script erases Docker's volumes. Docker creates the folder in their place for root only.
    let has_volume = spec.cleanup_script.is_none();
    yaml += &match has_volume {
        true => "      - data:/data\n".to_owned(),
        false => format!("      - {}\n    user: \"0:0\"\n", compose::PERSISTENT_DATA),
    };
    yaml += "    environment:\n";
    if format == Format::Current {
        yaml += "      SYNOD_AUTO_RESTART: \"true\"\n";
    }
    for name in variable_names(spec) {
        // The audit insists on a working gateway only if the variable is required.
        let is_required = name == "SYNOD_GATEWAY" && spec.provider != Kind::Simulator;
        let rule = match is_required {
            // Docker must start the node even without variables, so that its log says why it refuses them.
            true if spec.variables.secret.is_some() => "",
            true => ":?required",
            false => ":-",
        };
        yaml += &format!("      {name}: \"${{{name}{rule}}}\"\n");
    }
    yaml += "      SYNOD_CONFIG: |\n";
    for line in config {
        synod_input::checksum(line)?;
        yaml += &format!("        {}\n", line.replace('$', "$$"));
    }
    if has_volume {
        yaml += "volumes:\n  data:\n";
    }
    Ok(yaml)
}

fn config(spec: &Spec, kms: &Kms, contract: Address, anchor: Address) -> Vec<String> {
    let mut options = BTreeMap::from([
        ("chain-id", json!(spec.chain_id)),
        ("contract", json!(contract.to_string())),
        ("anchor-contract", json!(anchor.to_string())),
        ("app-ids", json!("none")),
        ("trades", json!("ask")),
        ("http-tls", json!("cluster")),
        ("transport", json!("link")),
        ("fast-elections", json!(true)),
        ("election-timeout", json!(0.5)),
    ]);
    if spec.provider == Kind::Simulator {
        options.insert("collateral", json!("agent"));
        options.extend(
            spec.simulator
                .root
                .iter()
                .map(|root| ("insecure-simulator-root", json!(root))),
        );
    } else {
        let hosts = BTreeSet::from_iter(spec.rpc.iter().filter_map(|url| url.host_str()));
        options.extend([
            ("rpc-hosts", json!(hosts)),
            ("rpc-agree", json!(hosts.len() / 2 + 1)),
            ("collateral", json!("https://api.trustedservices.intel.com")),
            ("data-dir", json!("/data")),
            ("dstack-socket", json!("/var/run/dstack.sock")),
            ("host", json!("0.0.0.0")),
            ("http-host", json!("0.0.0.0")),
            ("http-port", json!(8081)),
            ("link-port", json!(6001)),
        ]);
    }
    options.extend(spec.variables.hashes().map(|it| (HASHES_OPTION, it)));
    let mut policy = BTreeMap::from([
        ("same-as-own", json!(true)),
        ("contract-delay-s", json!(spec.delay_s)),
    ]);
    for setting in &spec.settings {
        let table = if setting.is_policy {
            &mut policy
        } else {
            &mut options
        };
        table.insert(&setting.name, setting.value.clone());
    }
    let roots = app_kms_roots(kms, options.get("app-kms-roots"));
    options.insert("app-kms-roots", roots);
    let lines = |table: BTreeMap<&str, Value>| {
        Vec::from_iter(
            table
                .iter()
                .map(|(name, value)| format!("{name} = {value}")),
        )
    };
    [lines(options), vec!["[policy]".to_owned()], lines(policy)].concat()
}

/// The cluster's own KMS is the default one, unless the owner has listed a root for that. It thus follows each rotation.
fn app_kms_roots(kms: &Kms, setting: Option<&Value>) -> Value {
    let own = hex::encode(Sha256::digest(&kms.id));
    let Some(setting) = setting else {
        return json!(own);
    };
    let items = setting
        .as_array()
        .map_or(std::slice::from_ref(setting), Vec::as_slice);
    let roots = Vec::from_iter(
        items
            .iter()
            .filter_map(Value::as_str)
            .flat_map(synod_input::list),
    );
    let is_further = |root: &&str| {
        root.split_once('=')
            .is_some_and(|(name, _)| synod_input::word(name) != "default")
    };
    match !roots.is_empty() && roots.iter().all(is_further) {
        true => json!([vec![own.as_str()], roots].concat()),
        false => setting.clone(),
    }
}

/// The release with placeholders for the contracts, which may not exist yet.
pub(super) fn example(spec: &Spec, kms: &Kms) -> Result<Release> {
    Release::new(
        spec,
        Format::Current,
        kms,
        Address([2; 20]),
        Address([3; 20]),
    )
}

/// `SYNOD_CONFIG` with placeholders for the contracts and the KMS.
pub(super) fn example_config(spec: &Spec) -> String {
    config(spec, &example_kms(), Address([2; 20]), Address([3; 20])).join("\n")
}

fn example_kms() -> Kms {
    Kms {
        root: Address([1; 20]),
        key: None,
        id: vec![1],
    }
}

/// Audits `[options]` and `[policy]` before the contracts exist.
pub(super) fn validate(spec: &Spec) -> Result<()> {
    for it in &spec.settings {
        if it.name == SIMULATOR_ROOT && !it.is_policy && spec.provider != Kind::Simulator {
            ensure!(
                spec.chain_id == DEVELOPMENT_CHAIN,
                "line {}: {SIMULATOR_ROOT}: anybody can forge a simulator's quotes, so this works only on the \
                 development chain (id {DEVELOPMENT_CHAIN}). Remove the line",
                it.line
            );
            continue;
        }
        ensure!(
            !TOP_KEYS.split(' ').any(|name| name == it.name),
            "line {}: {}: this setting belongs to no table. Move the line above the first one",
            it.line,
            it.name
        );
        let is_variable = VARIABLES
            .contains(&format!("SYNOD_{}", it.name.to_uppercase().replace('-', "_")).as_str());
        ensure!(
            !is_variable && !RESERVED.split(' ').any(|name| name == it.name),
            "line {}: {}: `synod deploy` sets this option. Remove the line",
            it.line,
            it.name
        );
    }
    let mut plain = spec.clone();
    plain.compose_keys.clear();
    validate_settings(&plain)
}

/// Audits the whole compose file of a valid `spec`, and returns its warnings.
pub(super) fn check_compose_keys(spec: &Spec) -> Result<Vec<String>> {
    ensure!(
        !manifest::has_os_version(&spec.compose_keys),
        "compose-keys: newer guests do not boot with requirements.os_version. Remove it"
    );
    // The real KMS's key is not known yet, so any pin passes here.
    let pin = spec
        .compose_keys
        .get("key_provider_id")
        .and_then(Value::as_str);
    let pin = pin
        .and_then(|it| synod_command::parse::typed_hex(it).ok())
        .filter(|it| !it.is_empty());
    let mut kms = example_kms();
    kms.id = pin.unwrap_or(kms.id);
    Ok(example(spec, &kms)?.warnings)
}

fn validate_settings(spec: &Spec) -> Result<()> {
    let build = |spec: &Spec| example(spec, &example_kms()).map_err(|why| format!("{why:#}"));
    let why = match build(spec) {
        Ok(_) => return Ok(()),
        Err(why) => why,
    };
    // The owner has written none of these.
    let places = [
        "docker_compose_file: ",
        "SYNOD_CONFIG: ",
        "the measured configuration: ",
        " in the measured configuration",
    ];
    let why = places.iter().fold(why, |why, it| why.replacen(it, "", 1));
    // The node reports no line of this file. Blame the setting that follows the longest valid list of settings.
    let mut shorter = spec.clone();
    while let Some(last) = shorter.settings.pop() {
        ensure!(
            build(&shorter).is_err(),
            "line {}: {}: {why}",
            last.line,
            last.name
        );
    }
    bail!(why)
}

pub(super) fn rpc(spec: &Spec) -> String {
    Vec::from_iter(spec.rpc.iter().map(|url| url.as_str())).join(",")
}

pub(super) fn variables(spec: &Spec, node: u64, api_token: &str) -> String {
    let own = spec.nodes[&node].gateway.as_str();
    let others = BTreeSet::from_iter(
        spec.nodes
            .values()
            .map(|it| it.gateway.as_str())
            .filter(|it| *it != own),
    );
    let gateways = Vec::from_iter([own].into_iter().chain(others)).join(",");
    let values = [
        &gateways,
        api_token,
        &rpc(spec),
        &node.to_string(),
        &spec.webhook,
    ];
    let mut all = BTreeMap::from_iter(VARIABLES.into_iter().zip(values));
    all.extend(bucket_secret(spec).map(|it| (BUCKET_VARIABLE, it)));
    all.extend(
        spec.variables
            .secret
            .as_deref()
            .map(|it| (SECRET_VARIABLE, it)),
    );
    all.iter()
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect()
}

/// A policy that accepts these hashes and processors under these KMSs.
pub(super) fn policy(
    spec: &Spec,
    contract: Address,
    entries: &BTreeSet<Entry>,
    kms_ids: &BTreeSet<String>,
) -> String {
    let mut lists = BTreeMap::<&str, Vec<String>>::new();
    for entry in entries {
        let (name, hash) = match entry {
            Entry::Compose(hash) => ("compose-hashes", hash),
            Entry::Image(hash) => ("os-image-hashes", hash),
            Entry::Device(hash) => ("ppid-hashes", hash),
        };
        lists.entry(name).or_default().push(hash.to_string());
    }
    lists.insert("app-ids", vec![contract.to_string()]);
    lists.insert(
        "key-providers",
        kms_ids.iter().map(|id| compose::key_provider(id)).collect(),
    );
    let settings = spec
        .settings
        .iter()
        .filter(|it| it.is_policy && it.name != "kms-root");
    let mut keys = BTreeMap::from_iter(settings.map(|it| (it.name.as_str(), it.value.clone())));
    keys.extend(lists.into_iter().map(|(name, list)| (name, json!(list))));
    keys.extend(
        spec.simulator
            .root
            .iter()
            .map(|root| ("insecure-simulator-root", json!(root))),
    );
    keys.iter()
        .map(|(name, value)| format!("{} = {value}\n", name.replace('-', "_")))
        .collect()
}
