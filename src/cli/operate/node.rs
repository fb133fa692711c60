//! `synod node N`: runs one node in this process, until a signal arrives or the user quits the prompt. A simulated
//! node runs as a child process instead; see `join`.

use crate::args::{switch, value};
use crate::log_file::{self, LogFile};
use crate::log_queue;
use crate::options::{print, raw_options, settings};
use anyhow::Context;
use clap::{ArgMatches, Command};
use rustix::process::{
    DumpableBehavior, Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_dumpable_behavior,
    set_parent_process_death_signal, setrlimit,
};
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_command::runtime::spawn;
use synod_node::datadir::CONTROL;
use synod_node::{Config, Extension, NodeError};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, filter::Targets};

/// After the second signal, or this long after the first, the process ends whatever is still running. A last anchor gets
/// extra time.
const STOP_WITHIN: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  synod node 1                                         Form a simulated cluster with `synod node 2` and 3
  synod node 2 --class WORDS                           Join nodes on other machines without being asked
  synod node 2 --join 192.168.1.10:8545 --class WORDS  Join a devnet on another machine
  synod node 1 --config node.toml --data-dir /data     Run a node of a deployed cluster
  synod node 1 --config node.toml --print-config       Check a configuration without starting";

pub(crate) fn command() -> Command {
    let command = Command::new("node")
        .about("Run one node")
        .after_help(EXAMPLES)
        .arg(
            switch("print-config", "Print each option's value and its source, then exit"),
        )
        .arg(
            value("supervised-by", "PID")
                .hide(true),
        )
        .arg(
            switch("debug", "Same as --log-level debug")
                .conflicts_with("quiet"),
        )
        .arg(
            switch("quiet", "Print only errors, and write a debug log to node.log in the data directory"),
        )
        .arg(
            value("join", "HOST:PORT")
                .conflicts_with_all(["print-config", "supervised-by"])
                .help(
                    "Join the `synod devnet` at this address. Without --join and --contract, the node joins a devnet \
                     that runs on this machine, or else forms a simulated cluster with the other nodes here"),
        )
        .arg(
            value("class", "WORDS")
                .conflicts_with_all(["print-config", "supervised-by"])
                .help(
                    "Class code, the five words that admit a machine to a simulated cluster. Without --join, `new` \
                     creates a code, and `none` stays on this machine [default: the node's last class, or ask]"),
        );
    #[cfg(feature = "demo")]
    let command = command.arg(
        switch("experiments", "Accept network faults from synod up")
            .requires("supervised-by")
            .hide(true),
    );
    #[cfg(feature = "demo")]
    let command = command.arg(
        value("prune-after", "ENTRIES")
            .value_parser(synod_command::owner::positive)
            .requires("contract")
            .help("On the development chain, keep only so many Merkle leaves, and trust an anchor after a second"),
    );
    settings(command)
}

#[cfg(feature = "demo")]
fn with_early_pruning(mut config: Config, args: &ArgMatches) -> anyhow::Result<Config> {
    if let Some(entries) = args.get_one("prune-after") {
        let set = config.prune_early(*entries);
        set.map_err(|why| anyhow::anyhow!("--prune-after: {why}"))?;
    }
    Ok(config)
}

pub(crate) fn run(args: &ArgMatches, extension: Extension) -> anyhow::Result<()> {
    #[cfg(feature = "demo")]
    if let Some(options) = crate::demo::join::options(args, &synod_command::variable) {
        return synod_demo::join::run(&options, crate::args::progress(args));
    }
    #[cfg(not(feature = "demo"))]
    for flag in ["join", "class"] {
        anyhow::ensure!(
            !args.contains_id(flag),
            "--{flag}: {}",
            synod_command::NO_DEMO
        );
    }
    let supervisor = args.get_one::<String>("supervised-by");
    let supervised = supervisor.is_some();
    if let Some(pid) = supervisor {
        die_with(pid)?;
    }
    let raw_options = raw_options(args);
    if args.get_flag("print-config") {
        return print(&raw_options);
    }
    let resolved = Config::resolve(&raw_options, &synod_command::variable);
    #[cfg(feature = "demo")]
    let resolved = resolved.map_err(|faults| {
        crate::demo::join::explain(faults, &raw_options, &synod_command::variable)
    });
    let config = resolved.inspect(crate::options::warn)?;
    #[cfg(feature = "demo")]
    let config = with_early_pruning(config, args)?;
    keep_memory_inside()?;
    allow_more_files();
    #[cfg(feature = "demo")]
    if args.get_flag("experiments") {
        synod_demo::up::prepare_node(config.chain_id)?;
    }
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
    log(level, json, quiet, &config.data_dir)?;
    let (token, socket) = (config.token.0, config.data_dir.join(CONTROL));
    let (stop, stopped) = watch::channel(false);
    let (asked, stop_within) = (stopped.clone(), STOP_WITHIN + config.shutdown_delay());
    let ended = synod_command::runtime::serve(async {
        spawn(signals(stop, stop_within));
        if !supervised {
            spawn(typed(token, socket));
        }
        synod_node::run_extended(config, extension, stopped).await
    })?;
    match ended {
        Err(NodeError::Anew(_)) if *asked.borrow() => Ok(()),
        Err(NodeError::Anew(_)) => start_again(),
        ended => Ok(ended?),
    }
}

/// Runs the same command line again in this process, so its parent sees no exit.
fn start_again() -> anyhow::Result<()> {
    // what runs, also when another version has taken its place on the disk
    let mut program = std::process::Command::new("/proc/self/exe");
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        program.arg0(name);
    }
    log_queue::flush();
    Err(program.args(arguments).exec()).context("cannot restart the node")
}

/// Keys are in this process's memory: no core dump of it is ever written, and nobody without root reads it.
fn keep_memory_inside() -> anyhow::Result<()> {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, none).context("cannot disable core dumps")?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .context("cannot protect the process's memory from debuggers")
}

/// etcd clients may open thousands of connections, and the usual soft limit is 1,024 files.
fn allow_more_files() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    // On failure the API sizes its connection pools for the current limit.
    setrlimit(Resource::Nofile, files).ok();
}

/// Runs the prompt beside the node. When the prompt ends, it asks the node to stop, through the control socket.
#[cfg(feature = "demo")]
async fn typed(node: u64, socket: PathBuf) {
    // a node that nobody types at goes on; one that was left ends by itself
    let _ = synod_demo::at_terminal(node, socket).await;
}

/// The measured image has no prompt.
#[cfg(not(feature = "demo"))]
async fn typed(_: u64, _: PathBuf) {}

/// The log filter for a level. Only Synod's own crates log below `info`, because libraries then log URLs, frames and
/// entries, which carry credentials and values.
fn directives(level: &str) -> String {
    let libraries = match level {
        "debug" | "trace" => "info",
        level => level,
    };
    format!("{libraries},openraft=error,h2=error,synod={level}")
}

/// Logs to stderr. With `quiet`, everything goes to `node.log` in `dir`, and only errors go to stderr.
fn log(level: &str, json: bool, quiet: bool, dir: &Path) -> anyhow::Result<()> {
    let filter = |level: &str| directives(level).parse::<Targets>();
    let path = dir.join("node.log");
    let open = || {
        let file = LogFile::open(&path).and_then(log_queue::file);
        file.with_context(|| format!("cannot open log file {}", path.display()))
    };
    // A supervisor sends stderr to node.log. Only one writer may rotate the file.
    let is_redirected = log_file::is_stderr(&path);
    let writer = match is_redirected {
        true => open()?,
        false => log_queue::stderr().context("cannot start the log's thread")?,
    };
    let console = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(synod_command::output::is_coloured(&std::io::stderr()))
        .with_target(false);
    let console = if json {
        console.json().flatten_event(true).boxed()
    } else {
        console.boxed()
    };
    if !quiet || is_redirected {
        let level = if quiet { "debug" } else { level };
        tracing_subscriber::registry()
            .with(console.with_filter(filter(level)?))
            .init();
        return Ok(());
    }
    std::fs::create_dir_all(dir)
        .with_context(|| format!("cannot create data directory {}", dir.display()))?;
    let kept = tracing_subscriber::fmt::layer()
        .with_writer(open()?)
        .with_ansi(false)
        .with_target(false);
    tracing_subscriber::registry()
        .with(console.with_filter(filter("error")?))
        .with(kept.with_filter(filter("debug")?))
        .init();
    Ok(())
}

async fn signals(stop: watch::Sender<bool>, stop_within: Duration) {
    let (Ok(mut int), Ok(mut term)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
    ) else {
        tracing::error!("Cannot install signal handlers, so this node cannot shut down cleanly.");
        return;
    };
    let mut next = async || tokio::select! { _ = int.recv() => {}, _ = term.recv() => {} };
    next().await;
    tracing::info!("stopping");
    stop.send_replace(true);
    tokio::select! { () = next() => {}, () = tokio::time::sleep(stop_within) => {} }
    tracing::warn!("Shutdown did not finish. Exiting now.");
    log_queue::flush();
    std::process::exit(crate::EXIT_REFUSED.into());
}

/// Ties this node to its supervisor. A supervisor that exits normally stops the node first, so its death is a crash, and
/// the node must not say goodbye to its peers.
fn die_with(pid: &str) -> anyhow::Result<()> {
    let parent = pid.parse().ok().and_then(Pid::from_raw);
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The supervisor may have died between the fork and the line above.
    anyhow::ensure!(
        parent.is_some() && getppid() == parent,
        "The supervisor process {pid} has exited, so this node does not start."
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn no_log_level_turns_on_the_details_of_a_library() {
        let filter: Targets = directives("trace").parse().unwrap();
        assert!(filter.would_enable("synod_node::driver", &Level::TRACE));
        for library in ["alloy_transport_http", "h2", "openraft", "reqwest", "tonic"] {
            assert!(!filter.would_enable(library, &Level::DEBUG), "{library}");
        }
    }
}
