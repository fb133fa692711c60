//! Describes every node option, for `--help` and for docs/configuration.md.

/// Name, value name, default, description. An empty default means the one in `SOURCES`, if there is one.
pub(super) type Row = (&'static str, &'static str, &'static str, &'static str);

#[rustfmt::skip]
pub(super) const GROUPS: &[(&str, &[Row])] = &[
    ("Node", &[
        ("token", "N", "", "Token id of this node's membership NFT"),
        ("config", "PATH", "", "TOML file, or TOML text, whose options cannot be overridden"),
        ("data-dir", "PATH", "", "Directory for this node's Raft log and wallet salt"),
        ("log-level", "LEVEL", "", "error, warn, info, debug or trace"),
        ("log-format", "FORMAT", "text on a terminal, else json", "text or json"),
        ("webhook", "URL", "", "https:// URL that receives alerts"),
        ("webhook-ca", "PATH", "built-in roots", "PEM root certificates for the webhook"),
    ]),
    ("Chain", &[
        ("contract", "ADDRESS", "", "Address of the membership contract"),
        ("chain-id", "ID", "", "Chain id that the endpoints must report"),
        ("rpc", "URLS", "", "JSON-RPC endpoints, at most 8"),
        ("rpc-agree", "COUNT", "a majority", "Endpoints that must give the same answer"),
        ("rpc-hosts", "HOSTS", "any", "Hosts that --rpc may name, over https:// only"),
        ("rpc-ca", "PATH", "built-in roots", "PEM root certificates for the endpoints"),
        ("confirmations", "BLOCKS", "12 (chain 31337: 0)", "Blocks before a membership change takes effect"),
        ("stale-after", "SECONDS", "300 (chain 31337: never)", "Send no transactions while the newest block is older"),
        ("gas-budget", "ETHER", "", "Most that transactions may cost per UTC day"),
    ]),
    ("HTTP API", &[
        ("http-host", "IP", "", "Listen address; on chain 31337, only loopback without --http-token"),
        ("http-port", "PORT", "8080 + N", "Listen port"),
        ("http-token", "SECRET", "", "Bearer token for writes: 32 to 512 characters, or file:PATH"),
        ("http-keys", "ADDRESSES", "", "Accounts that may sign writes, besides the NFT's owner"),
        ("http-rate", "COUNT", "", "Requests per second per IP or key; also scales the connection limit"),
        ("http-names", "HOSTS", "", "More names to accept in the Host header"),
        ("http-tls", "MODE", "", "self: serve HTTPS with a certificate that is bound to the attestation"),
        ("http-tls-cert", "PATH", "", "PEM certificate chain for HTTPS; reloaded within a minute"),
        ("http-tls-key", "PATH", "", "PEM private key of that certificate"),
        ("advertise-url", "URL", "from --gateway, --http-host or --host", "API URL given to clients"),
    ]),
    ("Peer network", &[
        ("host", "IP", "", "IPv4 address at which peers reach this node"),
        ("transport", "MODE", "", "auto, udp, or link (TLS over TCP only, for gateways)"),
        ("gateway", "DOMAINS", "", "dstack gateways as DOMAIN[:PORT]; the first serves this node"),
        ("udp-port", "PORT", "base + N", "UDP port for unicast messages"),
        ("udp-port-base", "PORT", "", "Base of the default UDP ports"),
        ("link-port", "PORT", "the UDP port", "TCP port for TLS links between peers"),
        ("multicast-group", "IP", "", "Group for discovery and heartbeats"),
        ("multicast-port", "PORT", "", "Port of that group"),
        ("interface", "IP", "", "Address of the interface used for multicast"),
        ("peers", "PEERS", "", "Peers that multicast does not reach, as ID:IP[:PORT]"),
        ("nodes", "IDS", "", "Expected token ids; missing ones are reported at startup"),
    ]),
    ("Attestation", &[
        ("dstack-socket", "PATH", "DSTACK_SIMULATOR_ENDPOINT, then dstack's paths", "Socket of the guest agent"),
        ("agent-wait", "SECONDS", "", "How long to wait for the guest agent"),
        ("policy", "PATH", "same code, up-to-date hardware", "Policy file that decides which peers to admit"),
        ("collateral", "SOURCE", "from the evidence (simulator: agent)", "PCCS or PCS URL, file, unix:PATH or agent"),
    ]),
    ("Failure detection and elections", &[
        ("profile", "NAME", "", "Timing defaults: lan (sub-second failover), or seed (slow enough to watch)"),
        ("heartbeat-interval", "SECONDS", "0.1 (seed: 2)", "Time between heartbeats; the same on all nodes"),
        ("heartbeat-timeout", "SECONDS", "0.4 (seed: 10)", "Silence until SUSPECTED; FAILED at twice this"),
        ("election-timeout", "SECONDS", "0.2 (seed: 5)", "Wait for a higher id to answer an election"),
        ("preempt-after", "SECONDS", "", "Healthy time before a higher id takes over as leader"),
        ("no-preempt", "BOOL", "", "Keep a healthy leader unless an election is requested"),
        ("rollback-tolerance", "N|all", "1 (single voter, chain 31337: 0)", "Stale disks that a cold start survives"),
        ("multicast-retries", "COUNT", "3", "Copies of each JOIN and COORDINATOR message"),
    ]),
    ("Trades and the log", &[
        ("trades", "MODE", "", "auto accepts offers; ask waits for the owner"),
        ("offer-ttl", "SECONDS", "30", "Lifetime of this node's offers, at most 600"),
        ("message-retry-count", "COUNT", "5", "Resends of an open offer before backing off"),
        ("message-retry-delay", "SECONDS", "0.3", "Time between those resends"),
        ("initial-credits", "CREDITS", "100", "Each member's first balance; fixed at bootstrap"),
        ("snapshot-after", "KIB", "8192", "Log growth between snapshots; fixed at bootstrap"),
        ("gossip-interval", "SECONDS", "", "No effect; accepted for compatibility"),
    ]),
    ("Development (chain 31337 only)", &[
        ("insecure-simulator-root", "SHA256", "", "Accept quotes under this simulator root, as SIMULATED"),
        ("insecure-unattested-peers", "BOOL", "", "Admit UNATTESTED nodes, for dstack's own simulator"),
        ("node-name", "NAME", "", "Distinguishes nodes that share one guest agent"),
    ]),
];
