//! The deployment file, which describes the cluster that the owner wants.

mod apps;
mod backup;
mod clients;
mod fund;
mod section;
mod tolerance;
mod values;
mod variables;

pub(super) use apps::{App, Size};
pub(super) use backup::{Backup, file as read_named, load as load_backup, secret as bucket_secret};
pub(super) use clients::Clients;
pub(super) use fund::{FUND_DEFAULT_WEI, Fund};
pub(super) use section::Setting;
pub(super) use variables::Variables;

use anyhow::{Context, Result, anyhow, bail};
use section::{Section, Source};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use synod_api::client::Url;
use synod_chain::operator::account as address;
use synod_command::owner::{positive, seconds};
use synod_command::parse::hash;
use synod_wire::{Address, Hash};
use values::{
    delay, device, endpoints, gateway, host, https, https_list, image, name, os_image,
    os_image_hash, within,
};

pub(super) const DEVELOPMENT_CHAIN: u64 = 31_337;
/// The limit on tokens with which a deployment creates its contract.
pub(super) const NODES_MAX: u64 = 100;
pub(super) const SIMULATOR_ROOT: &str = "insecure-simulator-root";
const DAY_S: u32 = 86_400;
/// How long the contract lets a registration last.
pub(super) const LIFETIME_S: u64 = 86_400;
const TCB_STATUSES: &str = "tcb-statuses";
const GRACE_PERIOD: &str = "out-of-date-grace-s";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Simulator,
    Dstack,
    Phala,
}

#[derive(Clone, Default)]
pub(super) struct Spec {
    pub name: String,
    pub provider: Kind,
    pub owner: Option<Address>,
    pub image: String,
    pub os_image: String,
    pub os_image_hash: Hash,
    pub chain_id: u64,
    pub rpc: Vec<Url>,
    /// `None` on the simulator, and under Phala's default KMS.
    pub kms_contract: Option<Address>,
    pub kms_urls: Vec<String>,
    /// Zero for "none". `None` leaves the contract's TCB rule as it is.
    pub tcb_grace_s: Option<u64>,
    /// The hash of Phala's init script, which the owner has accepted in place of Synod's.
    pub cleanup_script: Option<Hash>,
    pub webhook: String,
    pub backup: Option<Backup>,
    pub variables: Variables,
    pub delay_s: u32,
    pub clients: Option<Clients>,
    pub fund: Fund,
    /// What an adoption fills a wallet up to, once the chain's fees are known.
    pub fund_wei: u128,
    pub apps: Vec<Address>,
    /// A CVM's size, as the plan shows it and as Phala's tool takes it.
    pub size: Vec<String>,
    /// Zero on the simulator.
    pub disk_gb: u64,
    pub vcpus: u64,
    /// The name of the CVM that this run restarts in any case.
    pub restarted: Option<String>,
    /// Only for dstack.
    pub memory_gb: Option<u64>,
    /// Only for Phala.
    pub instance_type: String,
    /// In the `Spec` of an application, its hosts.
    pub nodes: BTreeMap<u64, Node>,
    pub applications: Vec<App>,
    /// The folder with the clients' files of somebody else's cluster. The file then has no nodes.
    pub cluster: Option<String>,
    /// The name of the application whose CVMs this describes, in place of the nodes'.
    pub application: Option<String>,
    pub settings: Vec<Setting>,
    /// The file has `anchor-reserve`, but `settings` has `anchor-pause` in its place.
    pub replaces_reserve: bool,
    /// The file turns `strict-signing` off, but `settings` keeps it for one more run.
    pub defers_plain_signing: bool,
    /// Keys that replace those of `app-compose.json`. Null removes one.
    pub compose_keys: BTreeMap<String, Value>,
    pub simulator: Simulator,
    /// About values that are valid, but probably not what was meant.
    pub warnings: Vec<String>,
    /// Unsafe choices that the file does not name. Only `synod deploy` refuses them, so that other commands can still
    /// read the file of an earlier release.
    pub omissions: Vec<String>,
}

#[derive(Clone, Default)]
pub(super) struct Simulator {
    pub port: u64,
    #[cfg_attr(not(feature = "demo"), allow(dead_code))]
    pub kms_epoch: u64,
    /// Where this run serves the simulated hosts' API.
    pub socket: Option<std::path::PathBuf>,
    /// The root of its quotes, once it runs. A rehearsal of another provider names it in `[options]`.
    pub root: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct Node {
    pub host: String,
    pub device: Hash,
    pub gateway: String,
    pub owner: Option<Address>,
    /// These three are only for dstack. The credential is `file:PATH`, `env:NAME` or the secret.
    pub credential: Option<String>,
    pub user: Option<String>,
    pub gateway_urls: Vec<String>,
}

impl Spec {
    /// The table that describes a CVM's host.
    pub(super) fn table_of(&self, node: u64) -> String {
        match &self.application {
            Some(name) => format!("host {node} of [app.{name}]"),
            None => format!("[node.{node}]"),
        }
    }

    pub(super) fn restarts(&self, cvm: &crate::journal::Cvm) -> bool {
        self.restarted.as_ref() == Some(&cvm.name)
    }

    pub(super) fn set_size(&mut self, size: &Size) {
        let Size {
            disk_gb,
            memory_gb,
            vcpus,
            instance_type,
        } = size;
        let options = match self.provider {
            Kind::Simulator => return,
            Kind::Phala => {
                self.instance_type.clone_from(instance_type);
                format!("--instance-type {instance_type} --disk-size {disk_gb}G")
            }
            Kind::Dstack => {
                (self.memory_gb, self.vcpus) = (Some(*memory_gb), *vcpus);
                format!("--vcpu {vcpus} --memory {memory_gb}G --disk {disk_gb}G")
            }
        };
        (self.disk_gb, self.size) = (*disk_gb, options.split(' ').map(str::to_owned).collect());
    }

    /// The text of a key in `[options]` or `[policy]`.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings
            .iter()
            .find(|it| it.name == name)?
            .value
            .as_str()
    }

    /// A duration in `[options]`, `[policy]` or `[backup]`.
    pub(super) fn seconds(&self, name: &str) -> Option<u64> {
        let duration = synod_input::duration(self.setting(name)?);
        duration.ok().map(|it| it.as_secs())
    }

    /// Whether the nodes' policy admits any TCB status that the contract refuses by default.
    pub(super) fn admits_outdated_hosts(&self) -> bool {
        let mut statuses = self
            .settings
            .iter()
            .filter(|it| it.is_policy && it.name == TCB_STATUSES);
        statuses.any(|it| {
            let letters = it
                .value
                .to_string()
                .replace(|c: char| !c.is_alphabetic(), "");
            !letters.to_lowercase().replace("uptodate", "").is_empty()
        })
    }
}

pub fn kind(text: &str) -> Result<Kind> {
    match synod_input::word(text).as_str() {
        "simulator" => Ok(Kind::Simulator),
        "dstack" => Ok(Kind::Dstack),
        "phala" => Ok(Kind::Phala),
        _ => bail!("write simulator, dstack or phala"),
    }
}

#[cfg(test)]
pub(super) fn three_simulated_nodes() -> String {
    template(Kind::Simulator).replace("[node.4]\nhost = \"4\"", "")
}

pub(super) fn template(kind: Kind) -> &'static str {
    match kind {
        Kind::Simulator => include_str!("templates/simulator.toml"),
        Kind::Dstack => include_str!("templates/dstack.toml"),
        Kind::Phala => include_str!("templates/phala.toml"),
    }
}

pub(super) fn parse(bytes: &[u8]) -> Result<Spec> {
    let text = synod_input::text(bytes)?;
    let source = Source {
        text: &text,
        mistakes: Default::default(),
        warnings: Default::default(),
        omissions: Default::default(),
    };
    let table = toml::de::DeTable::parse(&text).map_err(|why| {
        let line = source.line(why.span().map_or(0, |span| span.start));
        anyhow!("line {line}: this is not valid TOML: {}", why.message())
    })?;
    let mut top = Section::new(&source, 1, table.get_ref());
    // The provider decides which other keys exist.
    let provider = top.required("provider", |it| kind(it).map(Some));
    let spec = provider.map(|provider| read(top, provider));
    let mut warnings = source.warnings.take();
    warnings.extend(spec.as_ref().and_then(tolerance::warning));
    let omissions = source.omissions.take();
    let spec = spec.map(|spec| Spec {
        warnings,
        omissions,
        ..spec
    });
    let mut mistakes = source.mistakes.take();
    mistakes.sort();
    let lines = mistakes
        .iter()
        .map(|(line, why)| format!("line {line}: {}", synod_command::output::plain(why)));
    spec.filter(|_| mistakes.is_empty())
        .with_context(|| Vec::from_iter(lines).join("\n       "))
}

fn read(mut top: Section<'_>, provider: Kind) -> Spec {
    let apps = |text: &str| {
        synod_input::list(text)
            .into_iter()
            .map(address)
            .collect::<Result<_, _>>()
    };
    let mut spec = Spec {
        provider,
        name: top.required("name", name),
        owner: top.optional("owner", address),
        webhook: top
            .optional("webhook", https)
            .map(String::from)
            .unwrap_or_default(),
        delay_s: top.optional("delay", delay).unwrap_or(DAY_S),
        clients: top.optional("clients", Clients::parse),
        fund: top.optional("fund", Fund::parse).unwrap_or_default(),
        apps: top.optional("apps", apps).unwrap_or_default(),
        variables: Variables::read(&mut top),
        settings: [top.settings("options"), top.settings("policy")].concat(),
        ..Spec::default()
    };
    match provider {
        Kind::Simulator => read_simulator(&mut top, &mut spec),
        Kind::Dstack | Kind::Phala => read_hardware(&mut top, &mut spec),
    }
    backup::read(&mut top, &mut spec);
    if let Some(nodes) = top.table("node") {
        spec.nodes = read_nodes(nodes, provider, "node");
    }
    apps::read(&mut top, &mut spec);
    if spec.cluster.is_none() && matches!(spec.nodes.len(), 0 | 2) {
        top.report(
            "node",
            "a cluster needs one node, or three and more. Write [node.1], [node.2] and [node.3]",
        );
    }
    top.finish();
    spec
}

fn read_simulator(top: &mut Section<'_>, spec: &mut Spec) {
    spec.image = top
        .optional("image", image)
        .unwrap_or_else(|| format!("synod@sha256:{:064}", 0));
    (spec.os_image, spec.kms_urls) = ("simulated".to_owned(), vec!["simulated".to_owned()]);
    spec.chain_id = DEVELOPMENT_CHAIN;
    spec.simulator.port = top
        .optional("port", |it| within(it, 1_024, 65_500))
        .unwrap_or(8_180);
    spec.simulator.kms_epoch = top
        .optional("kms-epoch", |it| within(it, 0, u32::MAX.into()))
        .unwrap_or(0);
    tolerance::read(top, spec);
}

fn read_hardware(top: &mut Section<'_>, spec: &mut Spec) {
    spec.image = top.required("image", image);
    spec.os_image = top.required("os-image", os_image);
    spec.os_image_hash = top.required("os-image-hash", os_image_hash);
    spec.chain_id = top.required("chain-id", positive);
    spec.rpc = top.required("rpc", |it| endpoints(it, spec.chain_id));
    spec.kms_contract = Some(top.required("kms-contract", address));
    spec.compose_keys = top
        .optional("compose-keys", |it| serde_json::from_str(it))
        .unwrap_or_default();
    read_tcb_grace(top, spec);
    // `delay = 24` would give new code the keys after 24 seconds.
    if let Some(why) = top.lacks_unit("delay") {
        top.omit("delay", &why);
    }
    let root = spec
        .settings
        .iter()
        .find(|it| !it.is_policy && it.name == SIMULATOR_ROOT);
    spec.simulator.root = root.and_then(|it| it.value.as_str()).map(str::to_owned);
    if spec.provider == Kind::Phala {
        if ![0, 1, 8_453, DEVELOPMENT_CHAIN].contains(&spec.chain_id) {
            top.report(
                "chain-id",
                "Phala has a KMS only on Ethereum (1) and Base (8453)",
            );
        }
        spec.cleanup_script = top.optional("cleanup-script", hash);
    } else {
        spec.kms_urls = top.required("kms-url", https_list);
    }
    spec.set_size(&Size::read(top, spec.provider));
}

/// A period becomes two keys of the nodes' policy.
fn read_tcb_grace(top: &mut Section<'_>, spec: &mut Spec) {
    const KEY: &str = "tcb-grace";
    let period = |text: &str| {
        match synod_input::word(text).as_str() {
        "none" => Ok(0),
        // A shorter period is a mistake: "30" means seconds, and "30m" minutes.
        _ => seconds(text)
            .ok()
            .filter(|it| *it == 0 || *it >= DAY_S.into())
            .context("write \"none\", or a period of at least a day, such as \"30d\" (docs/cluster/tcb-updates.md)"),
    }
    };
    spec.tcb_grace_s = top.optional(KEY, period);
    let Some(grace_s) = spec.tcb_grace_s else {
        return;
    };
    let policy = [
        (TCB_STATUSES, json!(["UpToDate", "OutOfDate"])),
        (GRACE_PERIOD, json!(grace_s)),
    ];
    for (name, value) in policy {
        if spec
            .settings
            .iter()
            .any(|it| it.is_policy && it.name == name)
        {
            top.report(
                KEY,
                format!("it also sets {name} of [policy]. Remove one of the two"),
            );
        } else if grace_s > 0 {
            let (line, name) = (top.line_of(KEY), name.to_owned());
            spec.settings.push(Setting {
                line,
                is_policy: true,
                name,
                value,
            });
        }
    }
}

fn read_nodes(mut tables: Section<'_>, provider: Kind, noun: &str) -> BTreeMap<u64, Node> {
    let shared = format!(
        "another {noun} has the same one, so one fault would hit both. Give each {noun} its own"
    );
    let mut nodes = BTreeMap::<u64, Node>::new();
    for key in tables.keys() {
        let id = positive(&key).ok().filter(|id| !nodes.contains_key(id));
        let Some(id) = id else {
            tables.report(
                &key,
                format!("give each {noun} its own number, as in [{noun}.1]"),
            );
            continue;
        };
        let Some(mut table) = tables.table(&key) else {
            continue;
        };
        let mut node = Node {
            host: table.required("host", |it| host(it, provider)),
            owner: (noun == "node")
                .then(|| table.optional("owner", address))
                .flatten(),
            ..Node::default()
        };
        if provider != Kind::Simulator {
            node.device = table.required("device", device);
            node.gateway = table.required("gateway", gateway);
        }
        if provider == Kind::Dstack {
            let text = |it: &str| (!it.is_empty()).then(|| it.to_owned()).context("empty");
            node.credential = table.optional("credential", text);
            node.user = table.optional("user", text);
            node.gateway_urls = table
                .optional("gateway-url", https_list)
                .unwrap_or_default();
            if node.user.is_some() && node.credential.is_none() {
                table.report("user", "it needs a password. Add `credential`");
            }
        }
        if !node.host.is_empty() && nodes.values().any(|it| it.host == node.host) {
            table.report("host", &shared);
        }
        if node.device != Hash::default() && nodes.values().any(|it| it.device == node.device) {
            table.report("device", &shared);
        }
        table.finish();
        nodes.insert(id, node);
    }
    nodes
}
