//! The node's configuration, from a configuration file, flags, environment variables and defaults. Every value keeps
//! its origin, and all errors are reported at once.

pub(crate) mod advertised;
mod appraisal;
mod certificate;
mod chain;
mod development;
mod fault;
mod forms;
#[cfg(test)]
mod input_tests;
mod measured;
mod network;
mod options;
mod resolver;
pub(crate) mod simulator;
mod sources;
mod token;
mod tuning;

pub use token::TokenHash;

pub use fault::{Fault, Faults};
pub use options::Options;
pub use sources::{from_environment, variables};

use crate::config::simulator::NodeName;
use forms::shown;
use measured::Measured;
use resolver::Resolver;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;
use synod_attest::Policy;
use synod_chain::Roots;
use synod_cluster::Settings as Timing;
use synod_ledger::Settings as TradeSettings;
use synod_net::certificate::Certificate;
use synod_net::endpoint::Gateways;
use synod_net::paths::Transport;
use synod_wire::{Address, ClusterId, Token, Wh};

/// What was said, by option name (`token`, `rpc`, …); nothing is believed yet.
#[derive(Clone, Debug, Default)]
pub struct Said(pub BTreeMap<&'static str, String>);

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
    /// What the API's port shows to whoever is not on this machine; none = nothing is encrypted there.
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
    /// What each member is credited once; none = the default at a birth, whatever the log says afterwards.
    pub initial_credit: Option<Wh>,
    /// Bytes of entries between two snapshots of the log; none = the default at a birth, whatever the log says afterwards.
    pub snapshot_after_bytes: Option<u64>,
    /// Where frames to these members go until a frame of theirs has verified.
    pub peers: BTreeMap<Token, SocketAddrV4>,
    /// Members that are expected (`--nodes` of the prototype); the contract decides who is one.
    pub expected: BTreeSet<Token>,
    /// What an operator should read once, at the start.
    pub notices: Vec<String>,
    /// The log's filter.
    pub log_level: String,
    /// One JSON object a line, or text; none = text for a terminal and JSON for whatever collects logs.
    pub log_json: Option<bool>,
}

impl Config {
    /// Which cluster this configuration belongs to.
    pub fn cluster(&self) -> ClusterId {
        ClusterId::of(self.chain_id, self.contract)
    }

    /// Where clients reach the API without a dstack gateway: `--advertise-url`, or else the listen address, with
    /// `--host` in place of an unspecified one. The address at a gateway depends on the instance id; `/info` shows it.
    pub fn api_url(&self) -> String {
        advertised::without_gateway(self)
    }

    /// The same in a heartbeat, where a host and port alone speak `http`.
    pub fn api(&self) -> String {
        advertised::short(&self.api_url())
    }

    /// Scheme, host and port of each endpoint: its path may hold a key.
    pub fn rpc_shown(&self) -> String {
        shown(&self.rpc)
    }

    /// As [`Options::resolve`], but fails if an option that this type cannot hold differs from its default.
    pub fn resolve(args: &Said, env: &dyn Fn(&str) -> Option<String>) -> Result<Self, Faults> {
        Options::resolve(args, env)?.into_config()
    }

    /// For `--print-config`: each value with its origin, also when some are missing or wrong; the second says which.
    pub fn explain(args: &Said, env: &dyn Fn(&str) -> Option<String>) -> (Vec<Origin>, Faults) {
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

/// Validates a container's environment as [`Config::resolve`] would, before it is deployed. It skips the variables in
/// `passed_on`, whose values are not known yet, and opens no files. Returns the values that are known.
pub fn check_deployment(
    literals: &BTreeMap<String, String>,
    passed_on: &BTreeSet<String>,
) -> Result<Vec<Origin>, Faults> {
    let (args, env) = (Said::default(), |name: &str| literals.get(name).cloned());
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

/// Option, environment variable, default. [`variables`] lists all variables of an option.
pub const SOURCES: &[(&str, &str, Option<&str>)] = &[
    ("config", "SYNOD_CONFIG", Some("")),
    ("token", "SYNOD_TOKEN", None),
    ("rpc", "SYNOD_RPC", Some("http://127.0.0.1:8545")),
    ("rpc-ca", "SYNOD_RPC_CA", Some("")),
    ("rpc-hosts", "SYNOD_RPC_HOSTS", Some("")),
    ("rpc-agree", "SYNOD_RPC_AGREE", Some("")),
    ("stale-after", "SYNOD_STALE_AFTER", Some("")),
    ("confirmations", "SYNOD_CONFIRMATIONS", Some("")),
    ("gas-budget", "SYNOD_GAS_BUDGET", Some("0.1")),
    ("webhook", "SYNOD_WEBHOOK", Some("")),
    ("webhook-ca", "SYNOD_WEBHOOK_CA", Some("")),
    ("contract", "SYNOD_CONTRACT", None),
    ("chain-id", "SYNOD_CHAIN_ID", Some("31337")),
    ("data-dir", "SYNOD_DATA_DIR", None),
    ("dstack-socket", "DSTACK_SOCKET", Some("")),
    ("node-name", "SYNOD_NODE_NAME", Some("")),
    (
        "insecure-unattested-peers",
        "SYNOD_INSECURE_UNATTESTED_PEERS",
        Some("false"),
    ),
    ("policy", "SYNOD_POLICY", Some("")),
    (
        "insecure-simulator-root",
        "SYNOD_INSECURE_SIMULATOR_ROOT",
        Some(""),
    ),
    ("collateral", "SYNOD_COLLATERAL", Some("")),
    ("agent-wait", "SYNOD_AGENT_WAIT", Some("60")),
    ("host", "DS_HOST", Some("127.0.0.1")),
    ("gateway", "SYNOD_GATEWAY", Some("")),
    ("advertise-url", "SYNOD_ADVERTISE_URL", Some("")),
    ("http-host", "SYNOD_HTTP_HOST", Some("127.0.0.1")),
    ("http-token", "SYNOD_HTTP_TOKEN", Some("")),
    ("http-keys", "SYNOD_HTTP_KEYS", Some("")),
    ("http-rate", "SYNOD_HTTP_RATE", Some("500")),
    ("http-names", "SYNOD_HTTP_NAMES", Some("")),
    ("http-tls", "SYNOD_HTTP_TLS", Some("")),
    ("http-tls-cert", "SYNOD_HTTP_TLS_CERT", Some("")),
    ("http-tls-key", "SYNOD_HTTP_TLS_KEY", Some("")),
    ("http-port", "SYNOD_HTTP_PORT", Some("")),
    ("link-port", "SYNOD_LINK_PORT", Some("")),
    ("udp-port", "SYNOD_UDP_PORT", Some("")),
    ("udp-port-base", "DS_UNICAST_PORT_BASE", Some("6000")),
    ("transport", "SYNOD_TRANSPORT", Some("auto")),
    ("multicast-group", "DS_MULTICAST_GROUP", Some("224.1.1.1")),
    ("multicast-port", "DS_MULTICAST_PORT", Some("5007")),
    ("interface", "SYNOD_INTERFACE", Some("127.0.0.1")),
    ("peers", "SYNOD_PEERS", Some("")),
    ("nodes", "SYNOD_NODES", Some("")),
    ("profile", "SYNOD_PROFILE", Some("lan")),
    ("heartbeat-interval", "DS_HEARTBEAT_INTERVAL", Some("")),
    ("heartbeat-timeout", "DS_HEARTBEAT_TIMEOUT", Some("")),
    ("election-timeout", "DS_ELECTION_TIMEOUT", Some("")),
    ("preempt-after", "SYNOD_PREEMPT_AFTER", Some("30")),
    ("no-preempt", "SYNOD_NO_PREEMPT", Some("false")),
    ("rollback-tolerance", "SYNOD_ROLLBACK_TOLERANCE", Some("")),
    ("multicast-retries", "DS_MULTICAST_RETRIES", Some("")),
    ("trades", "SYNOD_TRADES", Some("auto")),
    ("offer-ttl", "SYNOD_OFFER_TTL", Some("")),
    ("message-retry-count", "DS_MESSAGE_RETRY_COUNT", Some("")),
    ("message-retry-delay", "DS_MESSAGE_RETRY_DELAY", Some("")),
    ("gossip-interval", "DS_GOSSIP_INTERVAL", Some("")),
    ("initial-credits", "DS_INITIAL_CREDITS", Some("")),
    ("snapshot-after", "SYNOD_SNAPSHOT_AFTER", Some("")),
    ("log-level", "DS_LOG_LEVEL", Some("info")),
    ("log-format", "SYNOD_LOG_FORMAT", Some("")),
];

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn said(pairs: &[(&'static str, &str)]) -> Said {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "d"),
        ];
        Said(
            least
                .iter()
                .chain(pairs)
                .map(|(name, text)| (*name, (*text).to_owned()))
                .collect(),
        )
    }

    pub(super) fn none(_: &str) -> Option<String> {
        None
    }

    #[test]
    fn nobody_takes_over_if_the_leader_is_to_stay() {
        let after = |more: &[(&'static str, &str)]| {
            let config = Config::resolve(&said(more), &none).expect("complete");
            config.timing.preempt_after_ms
        };
        assert_eq!(after(&[]), Some(30_000));
        assert_eq!(after(&[("preempt-after", "1.5")]), Some(1_500));
        assert_eq!(after(&[("no-preempt", "true")]), None);
        // what has no effect is read all the same
        let wrong = said(&[("preempt-after", ""), ("no-preempt", "maybe")]);
        let Faults(faults) = Config::resolve(&wrong, &none).expect_err("no such word");
        assert_eq!(faults.len(), 1, "{faults:?}");
    }

    #[test]
    fn ports_follow_the_token_as_in_the_prototype() {
        let config = Config::resolve(&said(&[]), &none).expect("complete");
        assert_eq!(config.http.to_string(), "127.0.0.1:8082");
        assert_eq!(config.udp.to_string(), "127.0.0.1:6002");
        assert_eq!(config.link.to_string(), "127.0.0.1:6002");
    }

    #[test]
    fn all_faults_are_named_at_once_with_value_and_origin() {
        let env = |name: &str| match name {
            "DS_HEARTBEAT_INTERVAL" => Some("2,5".to_owned()),
            "DS_MULTICAST_GROUP" => Some("10.0.0.1".to_owned()),
            "DS_INITIAL_CREDITS" => Some("1e3".to_owned()),
            _ => None,
        };
        let args = said(&[
            ("contract", "0x12"),
            ("rpc", "ftp://x"),
            ("http-port", "70000"),
            ("token", "zero"),
        ]);
        let text = Config::resolve(&args, &env)
            .expect_err("faulty")
            .to_string();
        for part in [
            "DS_HEARTBEAT_INTERVAL",
            "2,5",
            "DS_MULTICAST_GROUP",
            "DS_INITIAL_CREDITS",
            "1e3",
            "--contract",
            "0x12",
            "--rpc",
            "70000",
            "zero",
        ] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
    }

    #[test]
    fn a_wrong_entry_of_a_list_is_quoted_with_its_position_and_nothing_else_is() {
        let list = "1:192.168.1.10,two:192.168.1.11,3:192.168.1.12:6003,1:192.168.1.13,4:nowhere";
        let args = said(&[("peers", list), ("nodes", "1, 2,x")]);
        let Faults(faults) = Config::resolve(&args, &none).expect_err("four wrong entries");
        let told: Vec<(&str, &str)> = faults
            .iter()
            .map(|fault| (fault.origin.as_str(), fault.found.as_str()))
            .collect();
        let expected = [
            ("--peers, entry 2 of 5", "two:192.168.1.11"),
            ("--peers, entry 4 of 5", "1:192.168.1.13"),
            ("--peers, entry 5 of 5", "4:nowhere"),
            ("--nodes, entry 3 of 3", "x"),
        ];
        assert_eq!(told, expected);
        let many: Vec<String> = (1..=65).map(|id| format!("{id}:10.0.0.1")).collect();
        let text = Config::resolve(&said(&[("peers", &many.join(","))]), &none)
            .expect_err("too many")
            .to_string();
        assert!(text.contains("at most 64") && text.contains("65"), "{text}");
    }

    #[test]
    fn what_is_known_is_explained_beside_what_is_missing() {
        let args = Said([("token", "2".to_owned())].into());
        let (origins, Faults(faults)) = Config::explain(&args, &none);
        let row = |name: &str| origins.iter().find(|(n, ..)| n == name).cloned();
        let (_, value, origin) = row("token").expect("known");
        assert_eq!(
            (value.as_str(), origin.starts_with("N ")),
            ("2", true),
            "{origin}"
        );
        for (name, variable) in [
            ("contract", "SYNOD_CONTRACT"),
            ("data-dir", "SYNOD_DATA_DIR"),
        ] {
            let (_, value, origin) = row(name).expect("named");
            assert!(value.is_empty() && origin.contains("missing"), "{origin}");
            assert!(origin.contains(variable), "{origin}");
        }
        assert_eq!((origins.len(), faults.len()), (SOURCES.len(), 2));
    }

    #[test]
    fn a_timeout_below_twice_the_interval_is_refused_with_both_values() {
        let args = said(&[("heartbeat-interval", "1"), ("heartbeat-timeout", "1.5")]);
        let text = Config::resolve(&args, &none)
            .expect_err("contradiction")
            .to_string();
        assert!(
            text.contains("1500 ms") && text.contains("1000 ms"),
            "{text}"
        );
    }

    #[test]
    fn what_proves_nothing_is_for_development_chains_only() {
        let both = [
            ("node-name", "node2"),
            ("insecure-unattested-peers", "true"),
        ];
        let config = Config::resolve(&said(&both), &none).expect("31337 is the default");
        assert!(config.insecure_unattested_peers && config.node_name.is_some());
        assert_eq!(config.notices.len(), 1, "{:?}", config.notices);

        let elsewhere = [&both[..], &[("chain-id", "1")]].concat();
        let Faults(faults) = Config::resolve(&said(&elsewhere), &none).expect_err("mainnet");
        let origins: Vec<&str> = faults.iter().map(|fault| fault.origin.as_str()).collect();
        assert_eq!(origins, ["--node-name", "--insecure-unattested-peers"]);

        let wrong = [
            ("node-name", "Node 2"),
            ("insecure-unattested-peers", "maybe"),
        ];
        let Faults(faults) = Config::resolve(&said(&wrong), &none).expect_err("both malformed");
        assert_eq!(faults.len(), 2, "{faults:?}");
    }

    #[test]
    fn a_simulators_root_is_for_development_chains_and_a_wrong_policy_is_told_with_all_other_faults()
     {
        let root = "ab".repeat(32);
        let config = Config::resolve(&said(&[("insecure-simulator-root", &root)]), &none);
        let config = config.expect("31337 is the default");
        assert_eq!(config.policy.insecure_simulator_root, Some([0xab; 32]));
        let prefixed = format!("0x{root}");
        let prefixed = Config::resolve(&said(&[("insecure-simulator-root", &prefixed)]), &none);
        let prefixed = prefixed.expect("with the prefix it is the same");
        assert_eq!(prefixed.policy, config.policy);
        assert!(config.policy.same_as_own && config.policy.compose_hashes.is_empty());
        assert_eq!(config.collateral.as_deref(), Some("agent"));
        assert!(
            config.notices[0].contains("SIMULATED"),
            "{:?}",
            config.notices
        );
        let production = Config::resolve(&said(&[]), &none).expect("complete");
        assert_eq!(production.policy.insecure_simulator_root, None);
        assert_eq!(production.collateral, None);

        let wrong = [
            ("insecure-simulator-root", "abcd"),
            ("policy", "/nowhere/policy.toml"),
            ("collateral", "ftp://x"),
            ("chain-id", "1"),
        ];
        let Faults(faults) = Config::resolve(&said(&wrong), &none).expect_err("four");
        let origins: Vec<&str> = faults.iter().map(|fault| fault.origin.as_str()).collect();
        let (option, policy, collateral) =
            ("--insecure-simulator-root", "--policy", "--collateral");
        assert_eq!(origins, [policy, option, option, collateral]);

        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("policy.toml");
        std::fs::write(&file, format!("insecure_simulator_root = \"{root}\"")).expect("written");
        let named = [
            ("policy", file.to_str().expect("a path")),
            ("chain-id", "1"),
        ];
        let Faults(faults) = Config::resolve(&said(&named), &none).expect_err("a production chain");
        assert!(
            faults.len() == 1 && faults[0].origin == policy,
            "{faults:?}"
        );
        Config::resolve(&said(&named[..1]), &none).expect("a development chain");
    }

    #[test]
    fn the_api_stays_on_loopback() {
        let text = Config::resolve(&said(&[("http-host", "0.0.0.0")]), &none)
            .expect_err("public")
            .to_string();
        assert!(
            text.contains("0.0.0.0") && text.contains("loopback"),
            "{text}"
        );
    }

    #[test]
    fn a_variable_of_the_prototype_keeps_its_unit_and_the_command_line_wins() {
        let env = |name: &str| (name == "DS_HEARTBEAT_TIMEOUT").then(|| "0.6".to_owned());
        let config = Config::resolve(&said(&[]), &env).expect("complete");
        assert_eq!(
            (config.timing.suspect_ms, config.timing.fail_ms),
            (600, 1_200)
        );
        let config =
            Config::resolve(&said(&[("heartbeat-timeout", "0.5")]), &env).expect("complete");
        assert_eq!(config.timing.suspect_ms, 500);
    }
}
