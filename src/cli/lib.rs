//! The command line: arguments, dispatch, output and the small commands. The larger ones are in the crates `guard`,
//! `deploy`, `import`, `audit` and `demo`, which take typed options and do not use clap. It touches the terminal, the
//! environment, the files that users name, and the network.

mod api;
mod args;
#[cfg(feature = "tls")]
mod connect;
#[cfg(feature = "operator")]
mod connection;
#[cfg(feature = "operator")]
mod console;
#[cfg(feature = "demo")]
mod demo;
#[cfg(feature = "operator")]
mod deployment;
#[cfg(feature = "tls")]
mod guard;
#[cfg(feature = "operator")]
mod kv;
mod log_file;
mod log_queue;
mod operate;
mod options;
#[cfg(feature = "operator")]
mod owner;
#[cfg(feature = "operator")]
mod protect;
#[cfg(feature = "operator")]
mod receipt;
#[cfg(feature = "tls")]
mod sidecar;
#[cfg(feature = "operator")]
mod user;
mod verify;

use clap::{ArgMatches, Command};
#[cfg(feature = "demo")]
use demo::{bench, devnet, up};
use operate::{agent, check, compose, doctor, explain, health, inspect, node};
use std::io::ErrorKind;
use std::process::ExitCode;
use synod_command::output;
use synod_node::Extension;
use synod_node::config::unknown_variable;

/// Exit code of a refused configuration or start; see [`EXIT_CODES`].
pub(crate) const EXIT_REFUSED: u8 = 1;
/// Exit code of an invalid command line, as clap has it.
#[cfg(feature = "operator")]
const EXIT_USAGE: u8 = 2;

/// The sections of `synod --help`. The first has the commands that most people need.
const SECTIONS: [(&str, &[&str]); 7] = [
    (
        "Common commands",
        &["up", "deploy", "app", "check", "status", "verify", "kv"],
    ),
    (
        "Run a node",
        &["node", "devnet", "doctor", "health", "agent"],
    ),
    (
        "Protect an application",
        &["compose", "connect", "guard", "sidecar"],
    ),
    (
        "Operate a cluster",
        &[
            "members", "console", "snapshot", "recover", "upgrade", "contract", "leave", "bench",
        ],
    ),
    ("Trade as a token owner", &["request", "statement"]),
    ("Audit", &["receipt", "compose-hash"]),
    ("Help", &["explain", "completions"]),
];

const AFTER_HELP: &str = "\
Examples:
  synod up                              Start a local cluster of three nodes
  synod status localhost:8081           Show the state of node 1
  synod verify http://127.0.0.1:8081    Verify its attestation
  synod deploy --init simulator         Write a deployment file, to rehearse on this machine
  synod check --deployment deploy       Test the cluster that synod deploy has created
  synod node --help                     List a command's options

Exit codes:
  0  Success, or stopped on request
  1  Failure, or a check found a problem; the reason is on stderr
  2  Invalid command line
The commands verify, kv, deploy, app and guard have more exit codes; see their --help.

The manual begins at docs/README.md.";

#[cfg(not(all(feature = "demo", feature = "operator")))]
const NOT_BUILT: &str = "Not available in this node-only build";

/// Runs the command line and returns the exit code.
pub fn main() -> ExitCode {
    main_with(Extension::default())
}

/// Like [`main`], for a program whose nodes have their own state machines and routes. `up` starts the same program.
pub fn main_with(extension: Extension) -> ExitCode {
    let words = Vec::from_iter(std::env::args_os());
    #[cfg(feature = "operator")]
    let words = match deployment::complete(command, words) {
        Ok(words) => words,
        Err(why) => {
            output::warn(&format!("synod: {}", output::told(&why)));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let matches = command().get_matches_from(words);
    if let Some(("verify", args)) = matches.subcommand() {
        return verify::run(args);
    }
    #[cfg(feature = "tls")]
    if let Some(("guard", args)) = matches.subcommand() {
        return guard::run(args);
    }
    let _flush = log_queue::FlushOnDrop;
    if matches.subcommand_name() == Some("node") {
        // A restarted node can inherit a full pipe. If this fails, setting up the log reports it.
        let _ = log_queue::stderr();
    }
    match check_environment(&matches).and_then(|()| run(&matches, extension)) {
        Ok(()) => ExitCode::SUCCESS,
        // `synod contract history | head`
        Err(why) if why.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::BrokenPipe) => {
            ExitCode::SUCCESS
        }
        Err(why) => {
            #[cfg(feature = "operator")]
            if let Some(owner::CommandFailed(code)) = why.downcast_ref() {
                return ExitCode::from(*code);
            }
            // Standard error may be the log file, which must end with this line.
            log_queue::flush();
            log_queue::warn(&format!("synod: {}", output::told(&why)));
            #[cfg(feature = "operator")]
            if why.is::<kv::NoSuchKey>() {
                return ExitCode::from(kv::EXIT_NO_SUCH_KEY);
            }
            #[cfg(feature = "operator")]
            if why.is::<synod_deploy::Paused>() {
                return ExitCode::from(owner::rollout::EXIT_PAUSED);
            }
            ExitCode::from(EXIT_REFUSED)
        }
    }
}

/// For the commands that read node options from the environment.
fn check_environment(matches: &ArgMatches) -> anyhow::Result<()> {
    let Some((name @ ("node" | "up" | "devnet" | "doctor"), args)) = matches.subcommand() else {
        return Ok(());
    };
    // The supervisor has warned already.
    if name == "node" && args.contains_id("supervised-by") {
        return Ok(());
    }
    for (variable, _) in std::env::vars_os() {
        if let Some(warning) = unknown_variable(&variable.to_string_lossy()) {
            log_queue::warn(&format!("warning: {warning}"));
        }
    }
    // A node that has a contract reports these errors together with all others, and so does `doctor`.
    let resolves_itself = match name {
        "node" => {
            let has_contract = args.contains_id("contract") || args.contains_id("config");
            args.get_flag("print-config") || has_contract
        }
        _ => name == "doctor",
    };
    if !resolves_itself {
        options::check_environment(args)?;
    }
    Ok(())
}

fn command() -> Command {
    let up = Command::new("up")
        .about("Start a local cluster with simulated TEEs and a development chain");
    #[cfg(feature = "demo")]
    let up = up::arguments(up);
    let devnet = Command::new("devnet")
        .about("Start a development chain and contract for nodes that you start separately");
    #[cfg(feature = "demo")]
    let devnet = devnet::arguments(devnet);
    #[cfg(feature = "demo")]
    let bench = bench::command();
    #[cfg(not(feature = "demo"))]
    let bench = Command::new("bench").about(NOT_BUILT);
    let compose = compose::command();
    #[cfg(feature = "operator")]
    let compose = protect::add_to(compose);
    let synod = Command::new("synod")
        .about(
            "An attested cluster for confidential VMs: an etcd store, rollback-protected volumes, a counter and a ledger",
        )
        .version(env!("CARGO_PKG_VERSION"))
        .after_help(AFTER_HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(up)
        .subcommand(devnet)
        .subcommand(bench)
        .subcommand(node::command())
        .subcommand(compose)
        .subcommand(health::command())
        .subcommands(inspect::commands())
        .subcommand(check::command())
        .subcommand(doctor::command())
        .subcommand(explain::command())
        .subcommand(agent::command())
        .subcommand(verify::command())
        .subcommand(compose::hash_command())
        .subcommands(operator_commands());
    #[cfg(feature = "tls")]
    let synod = synod.subcommands([guard::command(), sidecar::command(), connect::command()]);
    #[cfg(feature = "operator")]
    let synod = synod.mut_subcommands(deployment::add_option);
    let template = help_template(&synod);
    synod.help_template(template)
}

/// clap cannot put commands under headings, so the template lists them itself.
fn help_template(synod: &Command) -> String {
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in SECTIONS {
        template += &format!("\n{heading}:\n");
        for command in names.iter().filter_map(|name| synod.find_subcommand(*name)) {
            let about = command.get_about().map(ToString::to_string);
            let (name, about) = (command.get_name(), about.unwrap_or_default());
            template += &format!("  {name:<14}{about}\n");
        }
    }
    template + "\nOptions:\n{options}{after-help}"
}

#[cfg(feature = "operator")]
fn operator_commands() -> impl Iterator<Item = Command> {
    let owners = owner::commands().into_iter();
    owners.chain([
        console::command(),
        kv::command(),
        receipt::command(),
        operate::completions::command(),
    ])
}

/// Placeholders that accept any arguments, so that `run` can say what is missing.
#[cfg(not(feature = "operator"))]
fn operator_commands() -> impl Iterator<Item = Command> {
    let anything = clap::Arg::new("rest")
        .num_args(..)
        .trailing_var_arg(true)
        .allow_hyphen_values(true);
    let names =
        "app console contract deploy kv leave receipt recover request snapshot statement upgrade completions"
            .split(' ');
    names.map(move |name| Command::new(name).about(NOT_BUILT).arg(anything.clone()))
}

fn run(matches: &ArgMatches, extension: Extension) -> anyhow::Result<()> {
    match matches.subcommand() {
        Some(("node", args)) => node::run(args, extension),
        #[cfg(feature = "operator")]
        Some(("compose", args)) if args.subcommand().is_some() => protect::run(args),
        Some(("compose", args)) => compose::run(args),
        Some(("health", args)) => health::run(args),
        Some((name @ ("status" | "members"), args)) => inspect::run(name, args),
        Some(("check", args)) => check::run(args),
        Some(("doctor", args)) => doctor::run(args),
        Some(("explain", args)) => explain::run(args),
        #[cfg(feature = "tls")]
        Some(("sidecar", args)) => sidecar::run(args),
        #[cfg(feature = "tls")]
        Some(("connect", args)) => connect::run(args),
        Some(("agent", args)) => agent::run(args),
        Some(("compose-hash", args)) => compose::show_hash(args),
        #[cfg(feature = "operator")]
        Some((
            name @ ("app" | "contract" | "leave" | "recover" | "request" | "snapshot" | "statement"
            | "upgrade" | "deploy"),
            args,
        )) => owner::run(name, args, protect::parse),
        #[cfg(feature = "operator")]
        Some(("console", args)) => console::run(args),
        #[cfg(feature = "operator")]
        Some(("kv", args)) => kv::run(args),
        #[cfg(feature = "operator")]
        Some(("receipt", args)) => receipt::run(args),
        #[cfg(feature = "operator")]
        Some(("completions", args)) => operate::completions::run(args, command()),
        #[cfg(not(feature = "operator"))]
        Some((
            name @ ("app" | "contract" | "leave" | "recover" | "request" | "snapshot" | "statement"
            | "upgrade" | "deploy" | "completions" | "console" | "kv" | "receipt"),
            _,
        )) => {
            anyhow::bail!(
                "This node-only build has no synod {name}. Rebuild with the default feature `operator`."
            )
        }
        #[cfg(feature = "demo")]
        Some(("up", args)) => up::run(args),
        #[cfg(feature = "demo")]
        Some(("devnet", args)) => devnet::run(args),
        #[cfg(feature = "demo")]
        Some(("bench", args)) => bench::run(args),
        #[cfg(not(feature = "demo"))]
        Some(("up" | "devnet" | "bench", _)) => anyhow::bail!(synod_command::NO_DEMO),
        _ => anyhow::bail!("Unknown command. See synod --help."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../docs/reference/cli.md");

    #[test]
    fn documented_commands_match_the_command_line() {
        let commands = command();
        let listed: Vec<&str> = PAGE
            .lines()
            .filter_map(|line| line.strip_prefix("| `synod ")?.split(['`', ' ']).next())
            .collect();
        for command in commands.get_subcommands() {
            let name = command.get_name();
            assert!(
                listed.contains(&name),
                "docs/reference/cli.md does not list {name}"
            );
        }
        for name in listed {
            assert!(
                commands.find_subcommand(name).is_some(),
                "docs/reference/cli.md lists {name}, which does not exist"
            );
        }
    }

    #[test]
    fn the_help_lists_every_command_once() {
        let mut synod = command();
        let names = synod.get_subcommands().map(|it| it.get_name().to_owned());
        let names: Vec<String> = names.collect();
        let help = synod.render_help().to_string();
        for name in names {
            let lines = help
                .lines()
                .filter(|it| it.starts_with(&format!("  {name} ")));
            assert_eq!(lines.count(), 1, "{name} in {help}");
        }
    }

    /// What clap finds wrong with a command is found when the command is used; here all of them are.
    #[test]
    fn clap_definitions_are_consistent() {
        command().debug_assert();
    }
}
