//! What an application's CVMs run: the protected compose file and its variables.

use super::env_file::{self, Variables};
use super::site::Site;
use super::versions::{Recorded, Slot};
use crate::file::{self, App, Spec};
use crate::journal::{Folder, Journal};
use crate::manifest::{self, Keys};
use crate::protect::deployed::{self, Input};
use crate::protect::ingress::Domains;
use crate::release::{self, Release};
use crate::{Published, following, secrets};
use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use synod_attest::variables::{HASHES_OPTION, SECRET_VARIABLE};
use synod_audit::compose::{self, Logs};
use synod_bucket::{Credentials, Location};
use synod_chain::Roots;
use synod_chain::pinned::Entry;
use synod_compose::Application;
use synod_compose::variables::GATEWAY_DOMAIN;
use synod_wire::{Address, Hash};

const NODES: &str = "SYNOD_GUARD_NODES";
const MIN_KEY_EPOCH: &str = "min-key-epoch";

/// Before the provider has changed anything.
pub(super) struct Draft {
    pub release: Release,
    pub application: Application,
    pub domains: Domains,
    pub bucket: Option<Bucket>,
    /// The audit's lines about services, volumes and ports.
    pub summary: Vec<String>,
    /// The folder on this machine for each volume under `import`.
    pub imports: BTreeMap<String, PathBuf>,
    /// Every name of `allowed_envs`. With other names, the providers' CLIs would rewrite the compose file.
    variables: Variables,
}

pub(super) struct Bucket {
    pub location: Location,
    /// The text of guard's option.
    url: String,
    /// `KEY_ID:SECRET`, and perhaps `:token=TOKEN`.
    key: Option<String>,
    ca: Option<String>,
}

impl Bucket {
    fn load(site: &Site<'_>, app: &App) -> Result<Option<Self>> {
        let (Some(mut url), base) = (app.bucket.clone(), &site.folder.base) else {
            return Ok(None);
        };
        let parse = |url: &str| {
            url.parse::<Location>()
                .map_err(|why| anyhow!("`bucket`: {why}"))
        };
        if let Location::Folder(path) = parse(&url)? {
            url = std::path::absolute(base.join(path))?.display().to_string();
        }
        let key = app
            .bucket_credentials
            .as_ref()
            .map(|it| file::bucket_secret(it, base));
        let ca = app.bucket_ca.as_ref().map(|it| file::read_named(it, base));
        Ok(Some(Self {
            location: parse(&url)?,
            url,
            key: key
                .transpose()
                .context("cannot read `bucket-credentials`")?,
            ca: ca.transpose().context("cannot read `bucket-ca`")?,
        }))
    }

    pub(super) fn open(&self) -> Result<synod_bucket::Bucket> {
        let key = self
            .key
            .as_deref()
            .map(str::parse::<Credentials>)
            .transpose()
            .map_err(|why| anyhow!(why))?;
        let roots = self
            .ca
            .as_deref()
            .map(Roots::from_pem)
            .transpose()
            .map_err(|why| anyhow!("`bucket-ca`: {why}"))?;
        Ok(synod_bucket::Bucket::open(
            &self.location,
            key.as_ref(),
            &roots.unwrap_or_default(),
        )?)
    }

    pub(super) fn fingerprint(&self) -> String {
        manifest::hash(&serde_json::json!([self.url, self.key, self.ca]).to_string()).to_string()
    }

    fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let key = self.key.as_deref().unwrap_or_default();
        let (key, token) = key.split_once(":token=").unwrap_or((key, ""));
        let (id, secret) = key.split_once(':').unwrap_or_default();
        let all = [("KEY_ID", id), ("SECRET", secret), ("TOKEN", token)];
        all.into_iter()
            .map(|(name, value)| (format!("SYNOD_GUARD_BUCKET_{name}"), value.to_owned()))
    }
}

impl Draft {
    pub(super) fn new(
        site: &Site<'_>,
        app: &App,
        spec: &Spec,
        folder: &Folder,
        cluster: &Published,
    ) -> Result<Self> {
        let (bucket, secret, compose) = (
            Bucket::load(site, app)?,
            secrets::of_application(folder)?,
            site.path(&app.compose)?,
        );
        let path = match &app.variables {
            Some(path) => site.path(path)?,
            None => compose.with_file_name(".env"),
        };
        let cvms = Journal::load(folder)?.cvms;
        let made = deployed::protect(&Input {
            compose: &compose,
            variables: &path,
            cluster,
            folder: &folder.path,
            has_had_cvm: cvms.iter().any(|it| it.runs.is_some() || it.url.is_some()),
            synod_image: &spec.image,
            words: &guard_options(site, app, bucket.as_ref(), &secret)?,
            parse: site.options.parse_guard,
        })?;
        let (kms_id, mut warnings) = (hex::encode(site.kms_id(app)), made.warnings.clone());
        // This command gives each CVM the domain of its gateway.
        warnings.retain(|it| !it.starts_with(GATEWAY_DOMAIN));
        // The owner of the cluster needs no warning about its operators.
        warnings.retain(|it| site.spec.cluster.is_some() || !it.contains("--publish "));
        let own =
            compose::application_compose(&spec.name, Some(&kms_id), Logs::Private, &made.yaml)?;
        let (fixed, mut keys): (Value, Keys) =
            (serde_json::from_str(&own)?, serde_json::from_str(&own)?);
        keys.extend(spec.compose_keys.clone());
        keys.retain(|_, value| !value.is_null());
        let json = serde_json::to_string(&keys)?;
        manifest::audit(&json, &kms_id, &fixed, None).context("compose-keys")?;
        warnings.extend(unused_warning(&made.unused, &path));
        let mut given = Variables::from_iter(made.packed);
        given.extend(bucket.iter().flat_map(Bucket::variables));
        given.extend([
            (SECRET_VARIABLE.to_owned(), secret),
            (NODES.to_owned(), cluster.urls().join(",")),
        ]);
        if let Some(Some(hosts)) = made.flags.get("rpc-hosts") {
            given.insert("SYNOD_GUARD_RPC".to_owned(), rpc(spec, cluster, hosts)?);
        }
        let names = fixed["allowed_envs"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let variables = names
            .map(|name| (name.to_owned(), given.remove(name).unwrap_or_default()))
            .collect();
        env_file::write(&variables, spec.provider)?;
        let hash = manifest::hash(&json);
        Ok(Self {
            release: Release {
                contract: Address::default(),
                kms_id,
                yaml: made.yaml,
                json,
                hash,
                warnings,
                phala_nonce: None,
            },
            application: made.application,
            domains: made.domains,
            bucket,
            summary: made.summary,
            imports: made.imports,
            variables,
        })
    }

    /// Empty if it is not set.
    pub(super) fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    pub(super) fn to_record(&self) -> Recorded {
        Recorded {
            kms_id: self.release.kms_id.clone(),
            yaml: self.release.yaml.clone(),
            json: self.release.json.clone(),
            summary: self.summary.clone(),
            domains: self.domains.clone(),
            variables: self.variables.clone(),
        }
    }

    /// The version in this slot, with today's nodes. It fails if that version can no longer run, or would accept a
    /// secret or a key that the owner has replaced.
    pub(super) fn earlier(
        site: &Site<'_>,
        app: &App,
        folder: &Folder,
        cluster: &Published,
        slot: Slot,
    ) -> Result<Self> {
        const ADVICE: &str = "Put the old compose file back, and deploy that";
        let mut old = (slot.read(folder)?)
            .with_context(|| format!("No earlier version is recorded. {ADVICE}"))?;
        let (guard, bucket) = (old.guard()?, Bucket::load(site, app)?);
        let newest = Recorded::newest(folder)?.map(|it| it.guard()).transpose()?;
        let has_same_epoch =
            newest.is_none_or(|it| it.value(MIN_KEY_EPOCH) == guard.value(MIN_KEY_EPOCH));
        for (is_same, what) in [
            (
                old.variables.get(SECRET_VARIABLE) == Some(&secrets::of_application(folder)?),
                "variables-secret",
            ),
            (
                old.kms_id == hex::encode(site.kms_id(app)) && has_same_epoch,
                "key epoch",
            ),
            (
                guard.value("bucket") == bucket.as_ref().map(|it| it.url.as_str()),
                "bucket",
            ),
        ] {
            ensure!(is_same, "The earlier version has another {what}. {ADVICE}");
        }
        // The earlier key of the bucket may have been revoked.
        let nodes = (NODES.to_owned(), cluster.urls().join(","));
        for (name, value) in bucket.iter().flat_map(Bucket::variables).chain([nodes]) {
            old.variables.entry(name).and_modify(|it| *it = value);
        }
        Ok(Self {
            application: old.application()?,
            release: Release {
                contract: Address::default(),
                kms_id: old.kms_id,
                hash: manifest::hash(&old.json),
                yaml: old.yaml,
                json: old.json,
                warnings: Vec::new(),
                phala_nonce: None,
            },
            bucket,
            summary: old.summary,
            domains: old.domains,
            imports: BTreeMap::new(),
            variables: old.variables,
        })
    }

    fn variables_on(&self, spec: &Spec, host: u64) -> Variables {
        let mut all = self.variables.clone();
        all.entry(GATEWAY_DOMAIN.to_owned())
            .and_modify(|it| it.clone_from(&spec.nodes[&host].gateway));
        all
    }

    /// The text of `--env-file`.
    pub(super) fn env_file(&self, spec: &Spec, host: u64) -> Result<String> {
        env_file::write(&self.variables_on(spec, host), spec.provider)
    }

    /// Changes whenever the CVM needs a restart. New nodes need none, because guard finds them in the contract.
    pub(super) fn fingerprint(&self, release: &Release, spec: &Spec, host: u64) -> String {
        let mut all = self.variables_on(spec, host);
        all.remove(NODES);
        release.fingerprint_with(spec, &serde_json::json!(all).to_string())
    }
}

fn guard_options(
    site: &Site<'_>,
    app: &App,
    bucket: Option<&Bucket>,
    secret: &str,
) -> Result<Vec<String>> {
    let mut words = app.guard.clone();
    words.push(format!("--owner={}", app.approver.unwrap_or(site.owner)));
    words.push(format!(
        "--{HASHES_OPTION}={}",
        synod_attest::variables::hash(secret)
    ));
    words.extend(bucket.map(|it| format!("--bucket={}", it.url)));
    if let Some(path) = &app.bucket_ca {
        words.push(format!("--bucket-ca={}", site.path(path)?.display()));
    }
    // Somebody else's cluster learns nothing unless the team asks for it.
    if site.spec.cluster.is_none() && !words.iter().any(|it| it == "--publish") {
        words.push("--publish".to_owned());
    }
    Ok(words)
}

fn unused_warning(names: &[String], path: &Path) -> Option<String> {
    let (path, names) = (path.display(), names.join(", "));
    (!names.is_empty())
        .then(|| format!("the application does not use these variables of {path}: {names}"))
}

/// One endpoint on each host that the cluster's policy names.
fn rpc(spec: &Spec, cluster: &Published, hosts: &str) -> Result<String> {
    let (own, hosts) = (following::endpoints(spec), synod_input::list(hosts));
    let urls: Option<Vec<_>> = hosts.iter().map(|it| Some(own.get(it)?.as_str())).collect();
    let urls = urls
        .map(|it| it.join(","))
        .or(cluster.flag("rpc").map(str::to_owned));
    urls.with_context(|| format!("guard reads the cluster's contract at {}. List an endpoint on each of those hosts in `rpc`", hosts.join(", ")))
}

/// The clients' files of a cluster that does not exist yet.
pub(super) fn imaginary_cluster(site: &Site<'_>, folder: &Folder) -> Result<Published> {
    let (spec, contract) = (site.spec, Address([2; 20]));
    let entries = BTreeSet::from([
        Entry::Compose(Hash([3; 32])),
        Entry::Image(spec.os_image_hash),
    ]);
    let policy = release::policy(
        spec,
        contract,
        &(&entries | &crate::plan::hardware(spec)),
        &[hex::encode(&site.kms.id)].into(),
    );
    folder.write(
        "work/policy.toml",
        &format!(
            "{policy}signer_quorum = {}\nkms_root = \"{}\"\n",
            spec.nodes.len() / 2 + 1,
            site.kms.root
        ),
    )?;
    let flags = format!(
        "--node https://node.example --chain-id {} --contract {contract} --policy policy.toml --max-cold-starts 0",
        spec.chain_id
    );
    folder.write("work/guard.flags", &flags)?;
    Published::open(&folder.path.join("work"))
}
