//! The table of node options. `--help`, docs/reference/configuration.md, the resolver and `synod compose` all read it.

use super::forms::Form::{self, *};
use synod_input::SizeUnit::{KiB, MiB};

/// The options under their `--help` headings.
#[rustfmt::skip]
pub const OPTION_GROUPS: &[(&str, &[OptionSpec])] = &[
    ("Node", &[
        option("token", "SYNOD_TOKEN", Integer, "N", "Token id of this node's membership NFT")
            .required().host_may_set(),
        option("config", "SYNOD_CONFIG", PathOrContent, "PATH",
            "TOML file, or TOML text, whose options cannot be overridden"),
        option("data-dir", "SYNOD_DATA_DIR", Path, "PATH", "Directory for this node's Raft log and wallet salt")
            .required(),
        option("auto-restart", "SYNOD_AUTO_RESTART", Boolean, "BOOL",
            "Set this if a supervisor always restarts the node. It then does not rejoin after synod leave, and waits \
             between repeated crashes")
            .default("false"),
        option("log-level", "DS_LOG_LEVEL", Word, "LEVEL", "error, warn, info, debug or trace").default("info"),
        option("log-format", "SYNOD_LOG_FORMAT", Word, "FORMAT", "text or json")
            .described_default("text on a terminal, else json"),
        option("webhook", "SYNOD_WEBHOOK", Text, "URL", "https:// URL that receives alerts")
            .host_may_set().secret(Secret::UrlPath),
        option("webhook-ca", "SYNOD_WEBHOOK_CA", PathOrContent, "PATH", "PEM root certificates for the webhook")
            .described_default("built-in roots"),
    ]),
    ("Chain", &[
        option("contract", "SYNOD_CONTRACT", Hex, "ADDRESS", "Address of the membership contract").required(),
        option("chain-id", "SYNOD_CHAIN_ID", Integer, "ID", "Chain id that the endpoints must report").default("31337"),
        option("rpc", "SYNOD_RPC", Urls, "URLS", "JSON-RPC endpoints, at most 8")
            .default("http://127.0.0.1:8545").host_may_set().secret(Secret::UrlPath),
        option("rpc-agree", "SYNOD_RPC_AGREE", Integer, "COUNT", "Endpoints that must give the same answer")
            .described_default("a majority"),
        option("rpc-hosts", "SYNOD_RPC_HOSTS", Words, "HOSTS", "Hosts that --rpc may name, over https:// only")
            .described_default("any"),
        option("rpc-ca", "SYNOD_RPC_CA", PathOrContent, "PATH", "PEM root certificates for the endpoints")
            .described_default("built-in roots"),
        option("confirmations", "SYNOD_CONFIRMATIONS", Integer, "BLOCKS",
            "Blocks that must confirm a membership change. With an odd number of voters, a leader that a bare \
             majority has elected on chain waits as long")
            .described_default("12 (chain 31337: 0)"),
        option("stale-after", "SYNOD_STALE_AFTER", Duration, "SECONDS",
            "Send no transactions while the newest block is older").described_default("300 (chain 31337: never)"),
        option("gas-budget", "SYNOD_GAS_BUDGET", Text, "ETHER",
            "Most ether that transactions may cost per day; the budget refills gradually")
            .default("0.1"),
        option("anchor-contract", "SYNOD_ANCHOR_CONTRACT", Hex, "ADDRESS",
            "Contract that records checkpoints, which limits a rollback of all disks"),
        option("anchor-interval", "SYNOD_ANCHOR_INTERVAL", Duration, "SECONDS",
            "Time between anchors while the log grows").described_default("1h"),
        option("anchor-pause", "SYNOD_ANCHOR_PAUSE", Boolean, "BOOL", "Refuse writes while an anchor is overdue")
            .described_default("true (false on chain 31337, or with --anchor-reserve)"),
        option("anchor-reserve", "SYNOD_ANCHOR_RESERVE", Boolean, "BOOL", "Hold back routine anchors while gas is low")
            .default("false"),
    ]),
    ("HTTP API", &[
        option("http-host", "SYNOD_HTTP_HOST", Ip, "IP",
            "Listen address; on chain 31337, only loopback without --http-token").default("127.0.0.1"),
        option("http-port", "SYNOD_HTTP_PORT", Integer, "PORT", "Listen port").described_default("8080 + N"),
        option("http-token", "SYNOD_HTTP_TOKEN", Verbatim, "SECRET",
            "Bearer token and etcd password: 32 to 512 characters, or file:PATH").host_may_set().secret(Secret::Value),
        option("http-keys", "SYNOD_HTTP_KEYS", Words, "ADDRESSES",
            "Accounts that may sign writes, besides the NFT's owner"),
        option("http-rate", "SYNOD_HTTP_RATE", Integer, "COUNT",
            "Requests per second per IP or key. Further ones wait if they have a credential, and are refused \
             otherwise")
            .default("500"),
        option("http-names", "SYNOD_HTTP_NAMES", Words, "HOSTS",
            "More names for the Host header and for the certificate of --http-tls cluster"),
        option("http-tls", "SYNOD_HTTP_TLS", Word, "MODE",
            "Serve HTTPS with the attested key: cluster (signed by the cluster's CA) or self (self-signed)"),
        option("http-tls-cert", "SYNOD_HTTP_TLS_CERT", Path, "PATH",
            "PEM certificate chain for HTTPS; reloaded within a minute"),
        option("http-tls-key", "SYNOD_HTTP_TLS_KEY", Path, "PATH", "PEM private key of that certificate"),
        option("http-client-ca", "SYNOD_HTTP_CLIENT_CA", PathOrContent, "PATH",
            "PEM CAs whose client certificates open the shared etcd keyspace").host_may_set(),
        option("advertise-url", "SYNOD_ADVERTISE_URL", Text, "URL", "API URL given to clients")
            .described_default("from --gateway, --http-host or --host").host_may_set().secret(Secret::UrlPath),
    ]),
    ("Attested callers", &[
        option("app-kms-roots", "SYNOD_APP_KMS_ROOTS", Words, "HASHES",
            "Identify apps by client certificates under these KMS roots (SHA-256 of each public key; NAME=HASH for a further KMS)"),
        option("app-ids", "SYNOD_APP_IDS", Words, "IDS",
            "Ids of the apps that need no admission by the owner, or the word none")
            .described_default("every app of the default KMS"),
        option("app-rate", "SYNOD_APP_RATE", Integer, "COUNT", "Requests per second per app").described_default("500"),
    ]),
    ("Peer network", &[
        option("host", "DS_HOST", Ip, "IP", "IPv4 address at which peers reach this node")
            .default("127.0.0.1").host_may_set(),
        option("transport", "SYNOD_TRANSPORT", Word, "MODE", "auto, udp, or link (TLS over TCP only, for gateways)")
            .default("auto"),
        option("gateway", "SYNOD_GATEWAY", Words, "DOMAINS",
            "dstack gateways as DOMAIN[:PORT]; the first serves this node").host_may_set(),
        option("udp-port", "SYNOD_UDP_PORT", Integer, "PORT", "UDP port for unicast messages")
            .described_default("base + N"),
        option("udp-port-base", "DS_UNICAST_PORT_BASE", Integer, "PORT", "Base of the default UDP ports")
            .default("6000"),
        option("link-port", "SYNOD_LINK_PORT", Integer, "PORT", "TCP port for TLS links between peers")
            .described_default("the UDP port"),
        option("multicast-group", "DS_MULTICAST_GROUP", Ip, "IP", "Group for discovery and heartbeats")
            .default("224.1.1.1"),
        option("multicast-port", "DS_MULTICAST_PORT", Integer, "PORT", "Port of that group").default("5007"),
        option("interface", "SYNOD_INTERFACE", Ip, "IP", "Address of the interface used for multicast")
            .default("127.0.0.1").host_may_set(),
        option("peers", "SYNOD_PEERS", Words, "PEERS", "Peers that multicast does not reach, as ID:IP[:PORT]")
            .host_may_set(),
        option("nodes", "SYNOD_NODES", Words, "IDS", "Expected token ids; missing ones are reported at startup"),
    ]),
    ("Attestation", &[
        option("dstack-socket", "DSTACK_SOCKET", Path, "PATH", "Socket of the guest agent")
            .described_default("DSTACK_SIMULATOR_ENDPOINT, then dstack's paths"),
        option("agent-wait", "SYNOD_AGENT_WAIT", Duration, "SECONDS", "How long to wait for the guest agent")
            .default("60"),
        option("policy", "SYNOD_POLICY", Path, "PATH", "Policy file that decides which peers to admit")
            .described_default("same code, up-to-date hardware"),
        option("collateral", "SYNOD_COLLATERAL", Collateral, "SOURCE",
            "Where to get Intel's certificates and TCB data for checking quotes: a PCCS or PCS URL, a file, unix:PATH \
             or agent")
            .described_default("from the evidence (simulator: agent)").host_may_set(),
        option("variables-hashes", "SYNOD_VARIABLES_HASHES", Words, "HASHES",
            "Start only if --variables-secret has one of these hashes; set it in --config"),
        option("variables-secret", "SYNOD_VARIABLES_SECRET", Verbatim, "SECRET",
            "Secret that shows that the owner, and not the host, wrote the node's environment variables")
            .host_may_set().secret(Secret::Value),
    ]),
    ("Failure detection and elections", &[
        option("profile", "SYNOD_PROFILE", Word, "NAME",
            "Named set of timing defaults: lan fails over within a second, and seed is slow enough to watch")
            .default("lan"),
        option("heartbeat-interval", "DS_HEARTBEAT_INTERVAL", Duration, "SECONDS",
            "Time between heartbeats; the same on all nodes").described_default("0.1 (seed: 2)"),
        option("heartbeat-timeout", "DS_HEARTBEAT_TIMEOUT", Duration, "SECONDS",
            "Silence until SUSPECTED; FAILED at twice this").described_default("0.4 (seed: 10)"),
        option("election-timeout", "DS_ELECTION_TIMEOUT", Duration, "SECONDS",
            "Wait for a higher id to answer an election").described_default("0.2 (seed: 5)"),
        option("fast-elections", "SYNOD_FAST_ELECTIONS", Boolean, "BOOL",
            "Elect leaders first, and record them on chain afterwards").default("false"),
        option("preempt-after", "SYNOD_PREEMPT_AFTER", Duration, "SECONDS",
            "Healthy time before a higher id takes over as leader").default("30"),
        option("no-preempt", "SYNOD_NO_PREEMPT", Boolean, "BOOL",
            "Keep a healthy leader unless an election is requested").default("false"),
        option("rollback-tolerance", "SYNOD_ROLLBACK_TOLERANCE", Word, "N|all",
            "Stale disks that a cold start survives").described_default("1 (0 with a single voter, or on chain 31337)"),
        option("strict-signing", "SYNOD_STRICT_SIGNING", Boolean, "BOOL",
            "Let signed answers survive one compromised voter of four or six").default("false"),
        option("multicast-retries", "DS_MULTICAST_RETRIES", Integer, "COUNT",
            "Copies of each JOIN and COORDINATOR message").described_default("3"),
    ]),
    ("Trades and the log", &[
        option("trades", "SYNOD_TRADES", Word, "MODE", "auto accepts offers; ask waits for the owner")
            .described_default("ask (chain 31337: auto)"),
        option("offer-ttl", "SYNOD_OFFER_TTL", Duration, "SECONDS", "Lifetime of this node's offers, at most 600")
            .described_default("30"),
        option("message-retry-count", "DS_MESSAGE_RETRY_COUNT", Integer, "COUNT",
            "Resends of an open offer before backing off").described_default("5"),
        option("message-retry-delay", "DS_MESSAGE_RETRY_DELAY", Duration, "SECONDS", "Time between those resends")
            .described_default("0.3"),
        option("initial-credits", "DS_INITIAL_CREDITS", Text, "CREDITS",
            "Each member's first balance; fixed at bootstrap").described_default("100"),
        option("snapshot-after", "SYNOD_SNAPSHOT_AFTER", Size(KiB), "KIB",
            "Log growth between snapshots (KiB, or a unit); fixed at bootstrap").described_default("8192"),
        option("max-feature-level", "SYNOD_MAX_FEATURE_LEVEL", Integer, "LEVEL",
            "Support no feature level above this one (5 or more)").described_default("the highest"),
        option("gossip-interval", "DS_GOSSIP_INTERVAL", Duration, "SECONDS", "Refused, because it never had an effect"),
    ]),
    ("Key-value store", &[
        option("kv-quota", "SYNOD_KV_QUOTA", Size(MiB), "MIB",
            "Size (MiB, or a unit as in 2GiB) at which the store raises NOSPACE and refuses puts").described_default("512"),
        option("kv-app-quota", "SYNOD_KV_APP_QUOTA", Size(MiB), "MIB",
            "The same for the namespace of each attested application").described_default("16"),
        option("kv-all-apps-quota", "SYNOD_KV_ALL_APPS_QUOTA", Size(MiB), "MIB",
            "Size in MiB at which all applications' namespaces together refuse puts").described_default("256"),
        option("kv-retention", "SYNOD_KV_RETENTION", Word, "HISTORY",
            "History that automatic compaction keeps: space (all that fits), an age, a count such as 10000rev, or off")
            .described_default("space"),
    ]),
    ("Scheduled backups", &[
        option("backup-to", "SYNOD_BACKUP_TO", Text, "URL|DIR",
            "Bucket as https://HOST/BUCKET[/PREFIX], or a folder that all nodes share"),
        option("backup-credentials", "SYNOD_BACKUP_CREDENTIALS", Verbatim, "SECRET",
            "The bucket's access key: KEY_ID:SECRET, or file:PATH").host_may_set().secret(Secret::Value),
        option("backup-ca", "SYNOD_BACKUP_CA", PathOrContent, "PATH", "PEM root certificates for the bucket")
            .described_default("built-in roots"),
        option("backup-interval", "SYNOD_BACKUP_INTERVAL", Duration, "SECONDS", "Time between backups")
            .described_default("1h"),
        option("backup-keep", "SYNOD_BACKUP_KEEP", Integer, "COUNT",
            "Keep this many newest backups, and the last one of this many days").described_default("14"),
    ]),
    ("Development (chain 31337 only)", &[
        option("insecure-simulator-root", "SYNOD_INSECURE_SIMULATOR_ROOT", Hex, "SHA256",
            "Accept quotes under this simulator root, as SIMULATED"),
        option("insecure-unattested-peers", "SYNOD_INSECURE_UNATTESTED_PEERS", Boolean, "BOOL",
            "Admit UNATTESTED nodes, for dstack's own simulator").default("false"),
        option("node-name", "SYNOD_NODE_NAME", Word, "NAME", "Distinguishes nodes that share one guest agent"),
    ]),
];

/// Every node option, in the order of `--help`.
pub fn option_specs() -> impl Iterator<Item = &'static OptionSpec> {
    OPTION_GROUPS.iter().flat_map(|(_, specs)| *specs)
}

/// For names that are written in the code, not for user input.
pub(super) fn spec(name: &str) -> &'static OptionSpec {
    let found = option_specs().find(|spec| spec.name == name);
    found.expect("the option is in the table")
}

/// One row of [`OPTION_GROUPS`].
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct OptionSpec {
    /// The flag without its dashes, and the key in a configuration file.
    pub name: &'static str,
    /// The placeholder in `--help`.
    pub value_name: &'static str,
    /// The description in `--help`.
    pub help: &'static str,
    /// The text that is parsed if nothing sets the option. `None` if the option is required.
    pub default: Option<&'static str>,
    /// The default as `--help` shows it. It may describe a value that the code chooses. Empty if there is none.
    pub shown_default: &'static str,
    /// Whether the host of a CVM may choose the value. Any other option must be measured in the compose file.
    pub host_may_set: bool,
    pub(crate) variable: &'static str,
    pub(super) form: Form,
    pub(super) secret: Secret,
}

/// The part of a value that messages and `--print-config` hide.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Secret {
    Nothing,
    /// The path and credentials of a URL, which may hold an API key.
    UrlPath,
    /// The option is also rejected in a configuration file, which is public.
    Value,
}

/// An option that may be left out, must be measured and is not secret.
const fn option(
    name: &'static str,
    variable: &'static str,
    form: Form,
    value_name: &'static str,
    help: &'static str,
) -> OptionSpec {
    OptionSpec {
        name,
        value_name,
        help,
        default: Some(""),
        shown_default: "",
        host_may_set: false,
        variable,
        form,
        secret: Secret::Nothing,
    }
}

impl OptionSpec {
    /// The environment variables: `SYNOD_<NAME>`, then the one in the table if that is another one.
    pub fn variables(&self) -> Vec<String> {
        let regular = format!("SYNOD_{}", self.name.to_ascii_uppercase().replace('-', "_"));
        let mut names = vec![regular, self.variable.to_owned()];
        names.dedup();
        names
    }

    const fn required(mut self) -> Self {
        self.default = None;
        self
    }

    const fn default(mut self, text: &'static str) -> Self {
        self.default = Some(text);
        self.described_default(text)
    }

    const fn described_default(mut self, text: &'static str) -> Self {
        self.shown_default = text;
        self
    }

    const fn host_may_set(mut self) -> Self {
        self.host_may_set = true;
        self
    }

    const fn secret(mut self, secret: Secret) -> Self {
        self.secret = secret;
        self
    }
}
