//! The command line. `synod node` is all that the measured image needs; `synod up`, `synod devnet`, `--join` and
//! their simulated world exist only with the feature `demo`, and a build without it says so instead of pretending.

mod agent;
mod api;
#[cfg(feature = "demo")]
mod bench;
mod check;
#[cfg(feature = "demo")]
mod class;
#[cfg(feature = "operator")]
mod completions;
mod compose;
#[cfg(feature = "demo")]
mod devnet;
mod doctor;
mod explain;
mod findings;
mod health;
#[cfg(feature = "demo")]
mod join;
mod kms;
mod look;
mod node;
mod options;
mod output;
#[cfg(feature = "operator")]
mod owner;
mod progress;
#[cfg(feature = "demo")]
mod prompt;
mod status;
#[cfg(feature = "demo")]
mod up;
mod verify;
mod web;
#[cfg(feature = "demo")]
mod world;

use clap::{ArgMatches, Command};
use std::io::{ErrorKind, Write};
use std::process::ExitCode;

/// Exit code of a refused configuration or start; see [`EXIT_CODES`].
pub(crate) const EXIT_REFUSED: u8 = 1;

/// What each exit code means; shown by `synod --help`.
const EXIT_CODES: &str = "Exit codes: 0 done, stopped as asked, or nothing wrong found; 1 refused, stopped by itself, or something wrong found, the \
                          reason is on stderr; 2 the command line is wrong. synod verify has its own: see synod verify --help.";

/// Why a command of the simulated world is refused.
#[cfg(not(feature = "demo"))]
pub(crate) const NO_DEMO: &str = "this build has no simulator and no development chain; build it with the feature `demo` (the default)";

/// Parse, run, and say how it ended.
pub fn main() -> ExitCode {
    let matches = command().get_matches();
    if let Some(("verify", args)) = matches.subcommand() {
        return verify::run(args);
    }
    match run(&matches) {
        Ok(()) => ExitCode::SUCCESS,
        // `synod contract history | head`
        Err(why) if why.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::BrokenPipe) => {
            ExitCode::SUCCESS
        }
        Err(why) => {
            // nothing more can be done when stderr is gone too
            let _ = writeln!(std::io::stderr(), "synod: {}", output::told(&why));
            ExitCode::from(EXIT_REFUSED)
        }
    }
}

/// A variable of the environment, as it is asked for by name.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn command() -> Command {
    let up = Command::new("up").about(
        "Simulator, development chain, contract and three nodes: the whole world on this machine",
    );
    #[cfg(feature = "demo")]
    let up = up::arguments(up);
    let devnet = Command::new("devnet").about(
        "Development chain and contract of a class, for nodes on this and other machines (node N --join)",
    );
    #[cfg(feature = "demo")]
    let devnet = devnet::arguments(devnet);
    #[cfg(feature = "demo")]
    let bench = bench::command();
    #[cfg(not(feature = "demo"))]
    let bench = Command::new("bench").about("Not in this build, which only runs nodes");
    Command::new("synod")
        .about(
            "A confidential cluster node: elected by contract, replicated by log, attested by TDX",
        )
        .version(env!("CARGO_PKG_VERSION"))
        .after_help(EXIT_CODES)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(up)
        .subcommand(devnet)
        .subcommand(bench)
        .subcommand(node::command())
        .subcommand(compose::command())
        .subcommand(health::command())
        .subcommands(look::commands())
        .subcommand(check::command())
        .subcommand(doctor::command())
        .subcommand(explain::command())
        .subcommand(agent::command())
        .subcommand(verify::command())
        .subcommand(compose::hash_command())
        .subcommands(owners())
        .subcommand(completions())
}

#[cfg(feature = "operator")]
fn owners() -> [Command; 5] {
    owner::commands()
}

#[cfg(feature = "operator")]
fn completions() -> Command {
    completions::command()
}

#[cfg(not(feature = "operator"))]
fn completions() -> Command {
    absent("completions")
}

/// Said instead of pretended.
#[cfg(not(feature = "operator"))]
fn owners() -> [Command; 5] {
    ["contract", "leave", "recover", "request", "statement"].map(absent)
}

#[cfg(not(feature = "operator"))]
fn absent(name: &'static str) -> Command {
    let anything = clap::Arg::new("rest")
        .num_args(..)
        .trailing_var_arg(true)
        .allow_hyphen_values(true);
    Command::new(name)
        .about("Not in this build, which only runs nodes")
        .arg(anything)
}

fn run(matches: &ArgMatches) -> anyhow::Result<()> {
    match matches.subcommand() {
        Some(("node", args)) => node::run(args),
        Some(("compose", args)) => compose::run(args),
        Some(("health", args)) => health::run(args),
        Some((name @ ("status" | "members"), args)) => look::run(name, args),
        Some(("check", args)) => check::run(args),
        Some(("doctor", args)) => doctor::run(args),
        Some(("explain", args)) => explain::run(args),
        Some(("agent", args)) => agent::run(args),
        Some(("compose-hash", args)) => compose::show_hash(args),
        #[cfg(feature = "operator")]
        Some((name @ ("contract" | "leave" | "recover" | "request" | "statement"), args)) => {
            owner::run(name, args)
        }
        #[cfg(feature = "operator")]
        Some(("completions", args)) => completions::run(args, command()),
        #[cfg(not(feature = "operator"))]
        Some((
            name @ ("contract" | "leave" | "recover" | "request" | "statement" | "completions"),
            _,
        )) => {
            anyhow::bail!(
                "synod {name} is for people; this build runs nodes: build it with the feature `operator` (the default)"
            )
        }
        #[cfg(feature = "demo")]
        Some(("up", args)) => up::run(args),
        #[cfg(feature = "demo")]
        Some(("devnet", args)) => devnet::run(args),
        #[cfg(feature = "demo")]
        Some(("bench", args)) => bench::run(args),
        #[cfg(not(feature = "demo"))]
        Some(("up" | "devnet" | "bench", _)) => anyhow::bail!("{NO_DEMO}"),
        _ => anyhow::bail!("no such command; see synod --help"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../docs/cli.md");

    #[test]
    fn every_command_has_its_line_in_the_documentation_and_every_line_a_command() {
        let commands = command();
        let listed: Vec<&str> = PAGE
            .lines()
            .filter_map(|line| line.strip_prefix("| `synod ")?.split(['`', ' ']).next())
            .collect();
        for command in commands.get_subcommands() {
            let name = command.get_name();
            assert!(listed.contains(&name), "docs/cli.md does not list {name}");
        }
        for name in listed {
            assert!(
                commands.find_subcommand(name).is_some(),
                "docs/cli.md lists {name}, which does not exist"
            );
        }
    }

    /// What clap finds wrong with a command is found when the command is used; here all of them are.
    #[test]
    fn every_option_fits_the_others() {
        command().debug_assert();
    }
}
