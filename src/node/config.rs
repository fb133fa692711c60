//! The node's configuration, from a configuration file, flags, environment variables and defaults. Every value keeps
//! its origin, and all errors are reported at once.

pub(crate) mod advertised;
mod anchor;
mod appraisal;
mod apps;
mod backup;
mod certificate;
mod chain;
mod development;
mod fault;
mod forms;
mod genesis;
#[cfg(test)]
mod input_tests;
mod kv;
mod measured;
mod network;
mod options;
mod resolver;
mod sources;
mod table;
#[cfg(test)]
mod tests;
mod token;
mod tuning;
mod unknown;
mod variables;

pub(crate) use anchor::AnchorOptions;
pub(crate) use backup::BackupOptions;
pub(crate) use development::{DEVELOPMENT_CHAIN, instance_id};
pub use fault::{Fault, Faults};
pub(crate) use kv::{KvOptions, QUOTA_MIB_MAX};
pub use sources::from_environment;
pub use table::{OPTION_GROUPS, OptionSpec, option_specs};
pub use token::TokenHash;
pub use unknown::unknown_variable;

use development::NodeName;
use forms::shown;
use measured::Measured;
use resolver::Resolver;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;
use synod_attest::contract::ContractRule;
use synod_attest::{NodePolicy, Policy};
use synod_chain::Roots;
use synod_election::RollbackTolerance;
use synod_election::Settings as Timing;
use synod_ledger::Settings as TradeSettings;
use synod_log::FeatureLevel;
use synod_net::certificate::Certificate;
use synod_net::certificate::{AppPolicy, ClientCa};
use synod_net::endpoint::Gateways;
use synod_net::paths::Transport;
use synod_wire::{Address, ClusterId, Token, Wh};

/// The largest integer that JavaScript reads exactly.
const TOKEN_MAX: u64 = (1 << 53) - 1;

/// Option values by name (`token`, `rpc`, …), before validation.
#[derive(Clone, Debug, Default)]
pub struct RawOptions(pub BTreeMap<&'static str, String>);

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Which NFT this node runs under.
    pub token: Token,
    /// The contract's chain, asked at `rpc` and compared.
    pub chain_id: u64,
    /// JSON-RPC endpoint, or several by commas.
    pub rpc: String,
    /// How many of them have to say the same; none = the majority.
    pub rpc_agree: Option<usize>,
    /// By a newest block that is older nothing is decided or signed; none = blocks only come with transactions.
    pub stale_after: Option<Duration>,
    /// Blocks that have to follow before a token that came or went counts in the log.
    pub confirmations: u64,
    /// Most that a day's gas may cost.
    pub gas_budget_wei: u128,
    /// Whom operators hear from.
    pub webhook: Option<reqwest::Url>,
    /// Whose certificate that address may show.
    pub webhook_roots: Roots,
    /// Whose certificate it may show, if it is an `https://` one.
    pub rpc_roots: Roots,
    /// The membership contract.
    pub contract: Address,
    /// Everything that must survive a restart; one node, one directory.
    pub data_dir: PathBuf,
    /// The guest agent, when it is not at a standard path.
    pub dstack_socket: Option<PathBuf>,
    /// Tells nodes apart that share one guest agent; development only.
    pub node_name: Option<NodeName>,
    /// Run although the own evidence, and that of others, proves nothing; development only.
    pub insecure_unattested_peers: bool,
    /// The rules for everybody's evidence, our own included.
    pub policy: Policy,
    /// Where collateral comes from: a file, `unix:PATH`, `http://…`, or `agent` (a simulator's socket); none = only what the
    /// evidence brings along.
    pub collateral: Option<String>,
    /// How long the guest agent may take to appear.
    pub agent_wait: Duration,
    /// Where the API listens.
    pub http: SocketAddr,
    /// Who may write besides the token's owner; none on a development chain = the API is open, on loopback only.
    pub http_token: Option<TokenHash>,
    /// Accounts besides the owner's that may sign writes.
    pub http_keys: BTreeSet<Address>,
    /// Requests a second of one key or one address.
    pub http_rate: u32,
    /// Names besides `localhost` and literal addresses that `Host` may carry.
    pub http_names: Vec<String>,
    /// The certificate for remote clients of the API. Without one, the API is not encrypted.
    pub http_tls: Option<Certificate>,
    /// Where the TLS link listens; what the contract publishes, without a gateway.
    pub link: SocketAddrV4,
    /// Gateways that forward TLS, the first of them to this node. Also holds `--advertise-url`.
    pub gateways: Gateways,
    /// Where unicast frames arrive.
    pub udp: SocketAddrV4,
    /// How frames travel.
    pub transport: Transport,
    /// Multicast group.
    pub group: SocketAddrV4,
    /// Interface of the group.
    pub interface: Ipv4Addr,
    /// Detector and elections.
    pub timing: Timing,
    /// Re-sending and expiry of trades.
    pub trades: TradeSettings,
    /// Each member's initial credit. `None` takes the default at a bootstrap, and the log's value afterwards.
    pub initial_credit: Option<Wh>,
    /// Bytes of entries between two Raft snapshots. `None` takes the default at a bootstrap, and the log's value afterwards.
    pub snapshot_after_bytes: Option<u64>,
    /// Where frames to these members go until a frame of theirs has verified.
    pub peers: BTreeMap<Token, SocketAddrV4>,
    /// The members that `--nodes` expects. Only the contract decides who is a member.
    pub expected: BTreeSet<Token>,
    /// What an operator should read once, at the start.
    pub notices: Vec<String>,
    /// The log's filter.
    pub log_level: String,
    /// One JSON object a line, or text; none = text for a terminal and JSON for whatever collects logs.
    pub log_json: Option<bool>,
    /// How many restarted voters may have stale disks without any acknowledged write being lost.
    pub rollback_tolerance: RollbackTolerance,
    /// The highest feature level that this node supports.
    pub max_feature_level: FeatureLevel,
    pub(crate) fast_elections: bool,
    pub(crate) strict_signing: bool,
    /// Whether a supervisor starts the node again after every exit, even a clean one.
    pub(crate) auto_restart: bool,
    /// Whether the variables have passed the check of `variables-hashes`.
    pub(crate) checks_variables: bool,
    /// See [`Self::prune_early`].
    pub(crate) leaf_window: Option<u64>,
    pub(crate) kv: KvOptions,
    pub(crate) anchor: Option<AnchorOptions>,
    pub(crate) backup: Option<BackupOptions>,
    /// Whether the cluster's CA certifies the node's own TLS key (`--http-tls cluster`).
    pub(crate) cluster_ca: bool,
    pub(crate) apps: Option<AppPolicy>,
    pub(crate) client_ca: Option<ClientCa>,
    /// The policy's `contract_delay_s`.
    pub contract_rule: Option<ContractRule>,
    pub(crate) warnings: Vec<String>,
}

impl Config {
    /// `args` win over `env`, and neither may contradict the `config` file. `env` is asked only for each option's
    /// [`OptionSpec::variables`], and for `HOME` if a path starts with `~`.
    pub fn resolve(
        args: &RawOptions,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, Faults> {
        let mut resolver = Resolver::new(args, env);
        let options = resolver.config().filter(|_| resolver.faults.is_empty());
        options.ok_or(Faults(resolver.faults))
    }

    /// Likely mistakes that do not stop the node, such as an address with a wrong checksum.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Keeps only the Merkle leaves of so many entries, and takes an anchor as final after a second. No option of the
    /// table leads here, only a flag of development builds.
    pub fn prune_early(&mut self, entries: u64) -> Result<(), &'static str> {
        if self.chain_id != DEVELOPMENT_CHAIN {
            return Err("it works only on the development chain. Remove it");
        }
        self.leaf_window = Some(entries);
        if let Some(anchor) = &mut self.anchor {
            anchor.final_after_s = 1;
        }
        Ok(())
    }

    /// The longest time by which a hand-over and a last anchor delay a clean shutdown.
    pub fn shutdown_delay(&self) -> Duration {
        Duration::from_millis(synod_election::HAND_OVER_MAX_MS)
            + self
                .anchor
                .map_or(Duration::ZERO, |_| synod_replica::LAST_ANCHOR_TIMEOUT)
    }

    /// Which cluster this configuration belongs to.
    pub fn cluster(&self) -> ClusterId {
        ClusterId::of(self.chain_id, self.contract)
    }

    /// Where clients reach the API without a dstack gateway: `--advertise-url`, or else the listen address, with
    /// `--host` in place of an unspecified one. The address at a gateway depends on the instance id; `/info` shows it.
    pub fn api_url(&self) -> String {
        advertised::without_gateway(self)
    }

    /// Scheme, host and port of each endpoint: its path may hold a key.
    pub fn rpc_shown(&self) -> String {
        shown(&self.rpc)
    }

    /// For `--print-config`: each value with its origin, also when some are missing or wrong; the second says which.
    pub fn explain(
        args: &RawOptions,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> (Vec<Origin>, Faults) {
        let mut r = Resolver::new(args, env);
        // only what was read on the way is wanted
        let _ = r.config();
        (r.origins, Faults(r.faults))
    }
}

/// Checks the syntax and option names of a `--config` text, but not its values.
pub fn check_measured(text: &str) -> Result<(), Faults> {
    measured_options(text).map(drop)
}

/// The options to which this `--config` text gives a value that is not empty.
pub fn measured_options(text: &str) -> Result<Vec<&'static str>, Faults> {
    let (measured, faults) = Measured::read(&format!("{text}\n"));
    if !faults.is_empty() {
        return Err(Faults(faults));
    }
    let values = measured.values.into_iter();
    let fixed = values.filter(|(_, it)| !synod_input::list(it).is_empty());
    Ok(fixed.map(|(name, _)| name).collect())
}

/// Whether this `--config` text sets `contract_delay_s`, but lets a single endpoint report the contract's events.
pub fn one_endpoint_decides_delay(text: &str) -> bool {
    let (measured, _) = Measured::read(&format!("{text}\n"));
    let agree = measured.values.get("rpc-agree");
    let agree = agree.and_then(|text| synod_input::integer(text).ok());
    measured.policy.is_some_and(|it| it.contract.is_some()) && agree.is_none_or(|agree| agree < 2)
}

/// Validates a container's environment as [`Config::resolve`] would, before it is deployed. It skips the variables in
/// `passed_on`, whose values are not known yet, and opens no files. Returns the values that are known.
pub fn check_deployment(
    literals: &BTreeMap<String, String>,
    passed_on: &BTreeSet<String>,
) -> Result<Vec<Origin>, Faults> {
    let (args, env) = (RawOptions::default(), |name: &str| {
        literals.get(name).cloned()
    });
    let mut resolver = Resolver::new(&args, &env);
    resolver.passed_on = Some(passed_on);
    // The result is incomplete without the host's values.
    let _ = resolver.config();
    match resolver.faults.is_empty() {
        true => Ok(resolver.origins),
        false => Err(Faults(resolver.faults)),
    }
}

/// Name of an option, its value, where it comes from; a missing value is empty, and the origin says how to give it.
pub type Origin = (String, String, String);

impl Resolver<'_> {
    /// Reads every option. `None` if a required value is missing or invalid.
    #[expect(
        clippy::too_many_lines,
        reason = "one line to read each option, and one to store it"
    )]
    fn config(&mut self) -> Option<Config> {
        self.read_measured();
        let checks_variables = self.authenticate_variables()?;
        let token: Option<u64> = self.number("token", 1..=TOKEN_MAX);
        let chain_id = self.number("chain-id", 1..=u64::MAX);
        let contract = self.parse::<Address>(
            "contract",
            "0x followed by 40 hex digits",
            "copy the whole address of the membership contract",
        );
        let hosts = self.rpc_hosts();
        let rpc = self.rpc(hosts.as_deref(), chain_id);
        let rpc_agree = self.rpc_agree(rpc.as_deref(), hosts.as_deref());
        let rpc_roots = self.roots("rpc-ca");
        let stale_after = self.stale_after(chain_id);
        let confirmations = self.confirmations(chain_id);
        let gas_budget_wei = self.gas_budget();
        let anchor = self.anchor(chain_id);
        let webhook = self.webhook(chain_id);
        let webhook_roots = self.roots("webhook-ca");
        let data_dir = self.value("data-dir").map(|v| PathBuf::from(v.text));
        let gateways = self.gateways().with_advertised(self.advertise_url());
        let host = self.host(&gateways);
        let (http_token, has_token) = self.http_token();
        let http_host = self.http_host(has_token, chain_id);
        let http_keys = self.http_keys();
        let http_rate = self.number("http-rate", 1..=1_000_000);
        let remedy = "write an IP address or localhost, without a port";
        let interface = self.parse(
            "interface",
            "the IPv4 address of a network interface",
            remedy,
        );
        let transport = self.parse("transport", "auto, udp or link", "choose one of these");
        let group = self.group();
        let base = self.number("udp-port-base", 1..=65_535);
        let by_id = |start: u64| Some(token?.saturating_add(start));
        let http_port = self.port("http-port", by_id(8_080));
        let udp_port = self.port("udp-port", base.and_then(by_id));
        let link_port = self.port("link-port", udp_port.map(u64::from));
        let timing = self.timing();
        let fast_elections = self.flag("fast-elections").is_some();
        let rollback_tolerance = self.rollback_tolerance(chain_id);
        let max_feature_level = self.max_feature_level();
        let auto_restart = self.flag("auto-restart").is_some();
        let strict_signing = self.flag("strict-signing").is_some();
        let dstack_socket = self.optional("dstack-socket").map(|v| v.text.into());
        let agent_wait = self.milliseconds("agent-wait");
        let node_name = self.node_name(chain_id);
        let insecure_unattested_peers = self.insecure(chain_id);
        let NodePolicy {
            policy,
            contract: contract_rule,
            ..
        } = self.appraisal(chain_id);
        let collateral = self.collateral(&policy);
        let http_names = self.http_names(&gateways);
        let (http_tls, cluster_ca) = self.http_tls();
        let apps = self.apps();
        let client_ca = self.client_ca();
        let kv = self.kv();
        let backup = self.backup();
        let log_level = self.log_level();
        let log_json = self.choice("log-format", [("json", true), ("text", false)]);
        let trades = self.trades(chain_id);
        let initial_credit = self.initial_credit();
        let snapshot_after_bytes = self.snapshot_after_bytes();
        let peers = self.peers(base);
        let expected = self.expected();
        self.gossip_interval();
        let mut notices = std::mem::take(&mut self.notices);
        notices.extend(self.insecure_notices(insecure_unattested_peers, &policy));
        let host = host?;
        notices.extend(network::loopback_notice(http_host?, host, &gateways));
        Some(Config {
            token: Token(token?),
            chain_id: chain_id?,
            rpc: rpc?,
            rpc_agree,
            rpc_roots,
            stale_after,
            confirmations,
            gas_budget_wei: gas_budget_wei?,
            webhook,
            webhook_roots,
            contract: contract?,
            data_dir: data_dir?,
            dstack_socket,
            node_name,
            insecure_unattested_peers,
            policy,
            collateral,
            agent_wait: Duration::from_millis(agent_wait?),
            http: SocketAddr::new(http_host?, http_port?),
            http_token,
            http_keys,
            http_rate: http_rate?,
            http_names,
            http_tls,
            link: SocketAddrV4::new(host, link_port?),
            gateways,
            udp: SocketAddrV4::new(host, udp_port?),
            transport: transport?,
            group: group?,
            interface: interface?,
            timing,
            trades,
            initial_credit,
            snapshot_after_bytes,
            peers,
            expected,
            notices,
            log_level: log_level?,
            log_json,
            fast_elections,
            max_feature_level,
            strict_signing,
            auto_restart,
            checks_variables,
            anchor,
            backup,
            kv,
            cluster_ca,
            apps,
            client_ca,
            contract_rule,
            warnings: std::mem::take(&mut self.warnings),
            rollback_tolerance,
            leaf_window: None,
        })
    }
}
