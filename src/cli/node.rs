//! `synod node N`: one node in this process, until a signal or a word at its prompt. `--join` starts it as a child
//! instead (`join`).

use anyhow::Context;
use clap::{Arg, ArgAction, ArgMatches, Command};
use rustix::process::{
    DumpableBehavior, Pid, Resource, Rlimit, Signal, getppid, set_dumpable_behavior,
    set_parent_process_death_signal, setrlimit,
};
use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;
use synod_node::disk::CONTROL;
use synod_node::{Config, NodeError, SOURCES, Said};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// After the second signal, or this long after the first, the process ends whatever is still running.
const STOP_WITHIN: Duration = Duration::from_secs(3);

pub(crate) fn command() -> Command {
    let command = Command::new("node")
        .about("One node: register, elect, replicate, serve")
        .arg(
            Arg::new("print-config")
                .long("print-config")
                .action(ArgAction::SetTrue)
                .help("Show each value and where it comes from, then stop"),
        )
        .arg(
            Arg::new("supervised-by")
                .long("supervised-by")
                .value_name("PID")
                .hide(true),
        )
        .arg(
            Arg::new("debug")
                .long("debug")
                .action(ArgAction::SetTrue)
                .conflicts_with("quiet")
                .help("As --log-level debug"),
        )
        .arg(
            Arg::new("quiet")
                .long("quiet")
                .action(ArgAction::SetTrue)
                .help("Errors only on the terminal; everything in node.log in the data directory"),
        )
        .arg(
            Arg::new("join")
                .long("join")
                .value_name("HOST:PORT")
                .conflicts_with_all(["print-config", "supervised-by"])
                .help("Join the class whose chain `synod devnet` keeps there; finds chain, contract and guest agent itself"),
        )
        .arg(
            Arg::new("class")
                .long("class")
                .value_name("WORDS")
                .requires("join")
                .help("Class code that `synod devnet` printed, five words"),
        );
    settings(command)
}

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

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    if args.contains_id("join") {
        #[cfg(feature = "demo")]
        return crate::join::run(args);
        #[cfg(not(feature = "demo"))]
        anyhow::bail!("--join: {}", crate::NO_DEMO);
    }
    let supervisor = args.get_one::<String>("supervised-by");
    let supervised = supervisor.is_some();
    if let Some(pid) = supervisor {
        die_with(pid)?;
    }
    let said = said(args);
    if args.get_flag("print-config") {
        return print(&said);
    }
    let config = Config::resolve(&said, &crate::variable)?;
    keep_memory_inside()?;
    let level = if args.get_flag("debug") {
        "debug"
    } else {
        &config.log_level
    };
    // somebody who types should not have the log between his words
    let prompt = cfg!(feature = "demo") && !supervised && std::io::stdin().is_terminal();
    let quiet = args.get_flag("quiet") || prompt && !args.get_flag("debug");
    let json = config.log_json;
    let json = json.unwrap_or(!supervised && !std::io::stderr().is_terminal());
    log(level, json, quiet.then_some(&config.data_dir))?;
    let (token, socket) = (config.token.0, config.data_dir.join(CONTROL));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(2)
        .build()?;
    let (stop, stopped) = watch::channel(false);
    let asked = stopped.clone();
    let ended = runtime.block_on(async {
        tokio::spawn(signals(stop));
        if !supervised {
            tokio::spawn(typed(token, socket));
        }
        synod_node::run(config, stopped).await
    });
    runtime.shutdown_timeout(Duration::from_millis(500));
    match ended {
        Err(NodeError::Anew(_)) if *asked.borrow() => Ok(()),
        Err(NodeError::Anew(_)) => start_again(),
        ended => Ok(ended?),
    }
}

/// What the options of [`settings`] say.
pub(crate) fn said(args: &ArgMatches) -> Said {
    let said = SOURCES
        .iter()
        .filter_map(|(name, _, _)| Some((*name, args.get_one::<String>(name)?.clone())));
    Said(said.collect())
}

/// The same command line, in the same process: whoever waits for it notices nothing.
fn start_again() -> anyhow::Result<()> {
    // what runs, also when another version has taken its place on the disk
    let mut program = std::process::Command::new("/proc/self/exe");
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        program.arg0(name);
    }
    Err(program.args(arguments).exec()).context("starting again")
}

/// Keys are in this process's memory: no core dump of it is ever written, and nobody without root reads it.
fn keep_memory_inside() -> anyhow::Result<()> {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, none).context("forbidding core dumps")?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable).context("closing this process's memory")
}

/// The prompt beside the node: whoever leaves it asks the node to leave, by its control socket.
#[cfg(feature = "demo")]
async fn typed(node: u64, socket: PathBuf) {
    // a node that nobody types at goes on; one that was left ends by itself
    let _ = crate::prompt::at_terminal(node, socket).await;
}

/// The measured image has no prompt.
#[cfg(not(feature = "demo"))]
async fn typed(_: u64, _: PathBuf) {}

/// To stderr; with a directory everything goes to `node.log` in it, and only errors to stderr.
fn log(level: &str, json: bool, quiet: Option<&PathBuf>) -> anyhow::Result<()> {
    // the engine talks to its own authors below "error"
    let filter = |level: &str| EnvFilter::try_new(format!("openraft=error,{level}"));
    let console = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(crate::output::is_coloured(&std::io::stderr()))
        .with_target(false);
    let console = if json {
        console.json().flatten_event(true).boxed()
    } else {
        console.boxed()
    };
    let Some(dir) = quiet else {
        tracing_subscriber::registry()
            .with(console.with_filter(filter(level)?))
            .init();
        return Ok(());
    };
    std::fs::create_dir_all(dir)?;
    let path = dir.join("node.log");
    let file = File::options().create(true).append(true).open(&path);
    let file = file.map_err(|why| anyhow::anyhow!("--quiet: {}: {why}", path.display()))?;
    let kept = tracing_subscriber::fmt::layer()
        .with_writer(Mutex::new(file))
        .with_ansi(false)
        .with_target(false);
    tracing_subscriber::registry()
        .with(console.with_filter(filter("error")?))
        .with(kept.with_filter(filter("debug")?))
        .init();
    Ok(())
}

async fn signals(stop: watch::Sender<bool>) {
    let (Ok(mut int), Ok(mut term)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
    ) else {
        tracing::error!(
            "signals cannot be handled on this system; only kill -9 will stop this node"
        );
        return;
    };
    let mut next = async || tokio::select! { _ = int.recv() => {}, _ = term.recv() => {} };
    next().await;
    tracing::info!("stopping");
    stop.send_replace(true);
    tokio::select! { () = next() => {}, () = tokio::time::sleep(STOP_WITHIN) => {} }
    tracing::warn!("still not stopped: ending the process");
    std::process::exit(crate::EXIT_REFUSED.into());
}

/// A child of `synod up` does not outlive it, not even after kill -9.
fn die_with(pid: &str) -> anyhow::Result<()> {
    let parent = pid.parse().ok().and_then(Pid::from_raw);
    set_parent_process_death_signal(Some(Signal::TERM))?;
    // it may have died between the fork and the line above
    anyhow::ensure!(
        parent.is_some() && getppid() == parent,
        "the supervisor {pid} is gone"
    );
    Ok(())
}

/// What is known, also when something is missing or wrong; the faults come after it.
fn print(said: &Said) -> anyhow::Result<()> {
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
