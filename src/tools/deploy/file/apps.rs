//! The tables `[app.NAME]`, and the key `cluster` of a file that has only applications.

use super::section::Section;
use super::values::{gigabytes, word};
use super::{Kind, Node, Spec, read_nodes};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use synod_audit::compose::application::client;
use synod_bucket::Location;
use synod_chain::operator::account;
use synod_command::owner::positive;
use synod_wire::Address;

/// With the deployment's name and a number, it must fit in the name of a CVM.
const NAME_BYTES_MAX: usize = 14;
/// The options of guard that come from other keys, or that `synod app` relies on.
const RESERVED: &str = "approval bucket bucket-ca chain-id contract health no-wait node owner restore rpc variables-hashes";

#[derive(Clone)]
pub(crate) struct App {
    pub name: String,
    /// This and the other paths are relative to the deployment file.
    pub compose: String,
    pub variables: Option<String>,
    pub hosts: BTreeMap<u64, Node>,
    /// Whether the copies may be where one URL cannot reach them all.
    pub has_several_urls: bool,
    pub size: Size,
    pub bucket: Option<String>,
    pub bucket_credentials: Option<String>,
    pub bucket_ca: Option<String>,
    pub quota_bytes: Option<u64>,
    /// Who signs approvals and requests, if that is not the deployment's owner.
    pub approver: Option<Address>,
    /// Further options of guard.
    pub guard: Vec<String>,
    /// The public key of the root CA of Phala's default KMS, if the application uses that.
    pub phala_kms_id: Option<Vec<u8>>,
}

/// Of a CVM.
#[derive(Clone)]
pub(crate) struct Size {
    pub disk_gb: u64,
    pub memory_gb: u64,
    pub vcpus: u64,
    pub instance_type: String,
}

impl Size {
    pub(super) fn read(table: &mut Section<'_>, provider: Kind) -> Self {
        let mut size = Self {
            disk_gb: 20,
            memory_gb: 4,
            vcpus: 2,
            instance_type: "tdx.medium".to_owned(),
        };
        if provider != Kind::Simulator {
            size.disk_gb = table.optional("disk", gigabytes).unwrap_or(size.disk_gb);
        }
        match provider {
            Kind::Simulator => {}
            Kind::Phala => {
                size.instance_type = table
                    .optional("instance-type", word)
                    .unwrap_or(size.instance_type)
            }
            Kind::Dstack => {
                size.vcpus = table.optional("vcpus", positive).unwrap_or(size.vcpus);
                size.memory_gb = table
                    .optional("memory", gigabytes)
                    .unwrap_or(size.memory_gb);
            }
        }
        size
    }
}

impl App {
    /// What the provider needs to know about its CVMs.
    pub(crate) fn spec(&self, deployment: &Spec) -> Spec {
        let mut spec = deployment.of_application(&self.name);
        spec.nodes = self.hosts.clone();
        spec.set_size(&self.size);
        spec.kms_contract = spec.kms_contract.filter(|_| self.phala_kms_id.is_none());
        spec
    }
}

impl Spec {
    /// It has no hosts, like an application that has left the file.
    pub(crate) fn of_application(&self, name: &str) -> Self {
        Self {
            name: format!("{}-{name}", self.name),
            application: Some(name.to_owned()),
            nodes: BTreeMap::new(),
            ..self.clone()
        }
    }
}

fn text(text: &str) -> Result<String> {
    (!text.is_empty()).then(|| text.to_owned()).context("empty")
}

/// Call it once the nodes are read.
pub(super) fn read(top: &mut Section<'_>, spec: &mut Spec) {
    if spec.provider != Kind::Simulator {
        spec.cluster = top.optional("cluster", text);
    }
    let has_own_cluster = !spec.nodes.is_empty() || !spec.apps.is_empty() || spec.backup.is_some();
    if spec.cluster.is_some() && has_own_cluster {
        top.report(
            "cluster",
            "it names somebody else's cluster. Remove it, or remove [node], [backup] and `apps`",
        );
    }
    let Some(mut tables) = top.table("app") else {
        return;
    };
    if spec.clients == Some(super::Clients::Pinned) {
        top.report(
            "clients",
            "each upgrade of the nodes would stop the applications in [app]. Write \"follow\"",
        );
    }
    for name in tables.keys() {
        let is_part =
            |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
        if !name.starts_with(char::is_alphabetic)
            || !name.split('-').all(is_part)
            || name.len() > NAME_BYTES_MAX
        {
            let why = format!(
                "name it with at most {NAME_BYTES_MAX} letters, digits and single dashes, as in [app.shop]"
            );
            tables.report(&name, why);
        } else if let Some(mut table) = tables.table(&name) {
            let app = read_one(&mut table, name, spec);
            spec.applications.push(app);
            table.finish();
        }
    }
}

fn read_one(table: &mut Section<'_>, name: String, spec: &Spec) -> App {
    let quota = |text: &str| {
        let mib = synod_input::size(text, synod_input::SizeUnit::MiB)
            .ok()
            .filter(|it| (1..1 << 30).contains(it));
        mib.map(|it| it << 20)
            .context("write a size of at least 1MiB, such as \"256MiB\"")
    };
    let mut app = App {
        compose: table.required("compose", text),
        variables: table.optional("variables", text),
        hosts: hosts(table, &name, spec),
        has_several_urls: table.optional("several-urls", synod_input::boolean) == Some(true),
        size: Size::read(table, spec.provider),
        bucket: bucket(table, spec.provider),
        bucket_credentials: table.optional("bucket-credentials", text),
        bucket_ca: table.optional("bucket-ca", text),
        quota_bytes: table.optional("quota", quota),
        approver: table.optional("approver", account),
        guard: table.words("guard"),
        phala_kms_id: None,
        name,
    };
    if spec.provider == Kind::Phala {
        let key = |text: &str| {
            let key = synod_command::parse::typed_hex(text)
                .ok()
                .filter(|it| it.len() > 32);
            key.context("write the `key_provider_id` of any CVM under Phala's default KMS")
        };
        app.phala_kms_id = table.optional("phala-kms", key);
    }
    if let Err(why) = check_options(&app.guard) {
        table.report("guard", why);
    }
    let has_key = app.bucket_credentials.is_some();
    let mistake = match app.bucket.as_ref().and_then(|it| it.parse().ok()) {
        Some(Location::S3(_)) if !has_key => {
            "it needs `bucket-credentials`, such as \"file:bucket.key\""
        }
        Some(Location::Folder(_)) if spec.provider != Kind::Simulator => {
            "a folder in a CVM would be lost with its disk. Write the URL of a bucket"
        }
        Some(Location::Folder(_)) | None if has_key || app.bucket_ca.is_some() => {
            "`bucket-credentials` and `bucket-ca` need the URL of a bucket here"
        }
        Some(_) | None => return app,
    };
    table.report("bucket", mistake);
    app
}

fn bucket(table: &mut Section<'_>, provider: Kind) -> Option<String> {
    if table.is_none("bucket") {
        return None;
    }
    if !table.has("bucket") && provider != Kind::Simulator {
        table.omit(
            "bucket",
            "without a bucket, the application has no snapshots, and only the cluster holds its data. Add `bucket` and \
             `bucket-credentials` (docs/applications/buckets.md), or write bucket = \"none\"",
        );
    }
    table.optional("bucket", |it| it.parse::<Location>().map(|_| it.to_owned()))
}

fn check_options(words: &[String]) -> Result<()> {
    for name in client::flags(words)?.keys() {
        ensure!(
            !RESERVED.split(' ').any(|it| it == name),
            "`synod deploy` decides about --{name}. Remove it"
        );
    }
    Ok(())
}

/// The hosts of the nodes in `hosts`, and those of the tables `[app.NAME.host.N]`.
fn hosts(table: &mut Section<'_>, name: &str, spec: &Spec) -> BTreeMap<u64, Node> {
    let noun = format!("app.{name}.host");
    let own = table
        .table("host")
        .map(|it| read_nodes(it, spec.provider, &noun));
    let mut all = own.unwrap_or_default();
    let is_listed = table.keys().iter().any(|it| it == "hosts");
    table.optional("hosts", |text| {
        ensure!(
            !synod_input::list(text).is_empty(),
            "write the numbers of nodes, such as [1, 2]"
        );
        for item in synod_input::list(text) {
            let found = positive(item)
                .ok()
                .and_then(|it| spec.nodes.get_key_value(&it));
            let (number, node) = found.with_context(|| {
                format!("there is no [node.{item}]. List the numbers of nodes, or write [{noun}.1]")
            })?;
            ensure!(
                all.iter()
                    .all(|(other, it)| other != number && it.host != node.host),
                "the number or the host of node {number} is used twice. Give each copy its own"
            );
            all.insert(*number, node.clone());
        }
        Ok(())
    });
    if all.is_empty() && !is_listed {
        table.report("hosts", format!("this setting is missing. Give each copy a host that runs no node, in the tables [{noun}.1] and [{noun}.2]"));
    }
    all
}
