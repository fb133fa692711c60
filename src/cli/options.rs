//! The node's options on the command line.

use clap::{Arg, ArgMatches, Command};
use std::io::Write;
use synod_node::{Config, SOURCES, Said};

/// Every setting of a node as an option, for whoever starts one or asks what it would lack.
pub(crate) fn settings(command: Command) -> Command {
    SOURCES
        .iter()
        .fold(command, |command, (name, variable, default)| {
            let origin = match default {
                Some("") | None => format!("[env {variable}]"),
                Some(default) => format!("[env {variable}, default {default}]"),
            };
            let arg = Arg::new(*name)
                .value_name("VALUE")
                .help(format!("{} {origin}", help(name)));
            command.arg(match *name {
                "token" => arg.index(1).value_name("N"),
                "insecure-unattested-peers" | "no-preempt" => {
                    let flag = arg.long(*name).num_args(0..=1);
                    flag.require_equals(true).default_missing_value("true")
                }
                _ => arg.long(*name),
            })
        })
}

#[expect(clippy::too_many_lines, reason = "a table: one row for each setting")]
fn help(name: &str) -> &'static str {
    match name {
        "token" => "Token id of the NFT that this node runs under",
        "config" => {
            "A file that fixes options, or its text; whoever says something else is refused (docs/deploy-dstack.md)"
        }
        "rpc" => {
            "JSON-RPC endpoint of the chain, http:// or https://; several by commas have to agree"
        }
        "rpc-ca" => {
            "Root certificates (PEM) of an https:// endpoint; empty = the public ones, which are compiled in"
        }
        "contract" => "Address of the membership contract",
        "chain-id" => "Chain id, compared with what the endpoint says",
        "data-dir" => "Directory for log and salt; one node, one directory",
        "dstack-socket" => {
            "Socket of the guest agent; empty = DSTACK_SIMULATOR_ENDPOINT, then the standard paths"
        }
        "node-name" => "Tells nodes apart that share one guest agent (development chains only)",
        "insecure-unattested-peers" => {
            "Run on dstack's official simulator, whose evidence proves nothing (development chains only)"
        }
        "policy" => {
            "Policy file for evidence; empty = whoever runs what this node runs, on hardware, up to date"
        }
        "insecure-simulator-root" => {
            "SHA-256 of a simulator's root certificate whose evidence is let through as SIMULATED (development chains only)"
        }
        "collateral" => {
            "Where collateral comes from: a file, unix:PATH, http(s)://… of a PCCS or of Intel's PCS, or agent (a simulator's socket)"
        }
        "agent-wait" => "Seconds that the guest agent may take to appear",
        "host" => "Address on which other members reach this node (link and frames)",
        "rpc-hosts" => {
            "Hosts that --rpc may name, by commas, by https:// only; for the measured file: else the host of a CVM chooses the chain"
        }
        "rpc-agree" => "How many endpoints have to say the same; empty = the majority",
        "gateway" => {
            "dstack gateways that forward TLS, DOMAIN[:PORT] by commas; the first one is before this node"
        }
        "advertise-url" => {
            "URL that clients are given for this node's API, http(s)://HOST[:PORT]; empty = derived from --gateway, --http-host or --host"
        }
        "stale-after" => {
            "Seconds that the newest block may be old; older: nothing is sent, and /status says why; empty = 300, on development chains any age"
        }
        "confirmations" => {
            "Blocks that follow before a token that came or went changes the log's members; empty = 12, on development chains 0"
        }
        "gas-budget" => "Ether that this node's transactions may cost on one day (UTC)",
        "webhook" => {
            "https:// address that hears of trouble: attestation_expires, gas_low, disk_full, suspected, deposed, older_disk, diverged, alarm"
        }
        "webhook-ca" => {
            "Root certificates (PEM) of the webhook's address; empty = the public ones, which are compiled in"
        }
        "http-host" => {
            "Address of the API; on development chains others than loopback want --http-token"
        }
        "http-token" => {
            "Who may write: a token of 32 characters or more, or file:PATH. Others sign (synod request); without one a development chain's API is open"
        }
        "http-keys" => "Accounts that may sign writes besides the token's owner, by commas",
        "http-rate" => {
            "Requests a second that one address, or one key, may make; more are answered 429, unless the API is open (a development chain). A higher rate also allows more connections"
        }
        "http-names" => "Further names that Host may carry, by commas",
        "http-tls" => {
            "self: the API's port shows this boot's own certificate, whose key the evidence names (tls_spki); on this machine http:// does, too"
        }
        "http-tls-cert" => {
            "Certificate with its chain (PEM) that the API's port shows instead; a renewed one is read within a minute"
        }
        "http-tls-key" => "Its private key (PEM)",
        "http-port" => "Port of the API; empty = 8080 + N",
        "link-port" => "TCP port of the link; empty = the UDP port's number",
        "udp-port" => "Port of unicast frames; empty = base + N",
        "udp-port-base" => "Base of unicast ports",
        "transport" => {
            "How frames travel: auto, udp, or link (inside the TLS links, where a gateway passes no datagrams)"
        }
        "multicast-group" => "Multicast group of discovery and heartbeats",
        "multicast-port" => "Its port",
        "interface" => "Address of the interface that carries the group",
        "peers" => "Where members are that multicast does not reach: 1:IP[:PORT],2:IP",
        "nodes" => "Token ids that should be members; missing ones are named at the start",
        "profile" => "Timing profile: lan (sub-second) or seed (the prototype's)",
        "heartbeat-interval" => {
            "Seconds between heartbeats; three round trips to the farthest member at least"
        }
        "heartbeat-timeout" => "Seconds of silence until SUSPECTED; FAILED at twice that",
        "election-timeout" => "Seconds to wait for OK; COORDINATOR after twice that",
        "preempt-after" => {
            "Seconds that a node with a higher id than the leader's is well before it takes over; then not again for twenty times as long"
        }
        "no-preempt" => {
            "Nobody takes over from a healthy leader, unless somebody calls an election"
        }
        "multicast-retries" => "Copies of JOIN and COORDINATOR",
        "trades" => {
            "Who agrees to trades that others offer: auto (this node, when it can) or ask (you: accept, reject)"
        }
        "offer-ttl" => {
            "Seconds that an offer of this node lives, at most 600; the other side's owner answers within them"
        }
        "message-retry-count" => "Copies of an undecided offer before the pause between them grows",
        "message-retry-delay" => "Seconds between copies of an undecided offer",
        "gossip-interval" => "Of the prototype; accepted without effect: the log replicates",
        "initial-credits" => {
            "Credits of each new member, agreed on at the cluster's birth; another value than the cluster's is refused"
        }
        "snapshot-after" => {
            "Kilobytes of log entries after which each node writes the state down and lets old entries go, agreed on at the cluster's birth (8192); another value than the cluster's is refused"
        }
        "log-level" => "Filter of the log: error, warn, info, debug, trace",
        "log-format" => {
            "json or text; empty = text on a terminal and under a supervisor, json elsewhere"
        }
        _ => "",
    }
}

/// What the options of [`settings`] say.
pub(crate) fn said(args: &ArgMatches) -> Said {
    let said = SOURCES
        .iter()
        .filter_map(|(name, _, _)| Some((*name, args.get_one::<String>(name)?.clone())));
    Said(said.collect())
}

/// What is known, also when something is missing or wrong; the faults come after it.
pub(crate) fn print(said: &Said) -> anyhow::Result<()> {
    let (origins, faults) = Config::explain(said, &crate::variable);
    let mut out = std::io::stdout().lock();
    for (name, value, origin) in &origins {
        writeln!(out, "{name:<27} {value:<46} {origin}")?;
    }
    if faults.0.is_empty() {
        return Ok(());
    }
    Err(faults.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_explained() {
        for (name, ..) in SOURCES {
            assert!(!help(name).is_empty(), "--{name} has no help");
        }
    }
}
