//! The options with which `synod guard` runs a program on a volume.

use crate::args::all;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;
use synod_api::types::CopyState;
use synod_command::output;
use synod_guard::Failure;
use synod_guard::copy::{self, CommitMode, Mode, Replication};
use synod_guard::failover;

const LEASE_DEFAULT: Duration = Duration::from_secs(5);

/// The step between guard and its program. It takes guard's pid, the directory and the program.
pub(super) fn exec_command() -> Command {
    let words = Arg::new("words").num_args(3..).last(true).required(true);
    Command::new("exec")
        .about("Start the program on its volume")
        .hide(true)
        .arg(words.value_parser(value_parser!(OsString)))
}

pub(super) fn health_command() -> Command {
    let address = Arg::new("address").value_name("ADDRESS").required(true);
    let check = Arg::new("words")
        .value_name("CHECK")
        .num_args(1..)
        .last(true);
    Command::new("health")
        .about("Exit with 0 if a guard serves or is a standby, and otherwise with 1")
        .arg(address.help("The HOST:PORT of its --health"))
        .arg(
            check
                .value_parser(value_parser!(OsString))
                .help("The program's own check, which decides while guard serves"),
        )
}

pub(super) fn health(args: &ArgMatches) -> Result<u8, Failure> {
    let address = args.get_one::<String>("address").map_or("", String::as_str);
    let check: Vec<OsString> = all(args, "words");
    match copy::check_health(address) {
        Ok((text, _)) if CopyState::parse(&text) == CopyState::Serving && !check.is_empty() => {
            let why = std::process::Command::new(&check[0])
                .args(&check[1..])
                .env_remove(synod_attest::variables::SECRET_VARIABLE)
                .exec();
            tracing::info!("cannot run {}: {why}", check[0].display());
            Ok(1)
        }
        Ok((text, is_healthy)) => {
            for line in text.lines() {
                output::write(&format!("{}\n", output::plain(line)))?;
            }
            Ok(u8::from(!is_healthy))
        }
        Err(why) => {
            tracing::info!("{why:#}");
            Ok(1)
        }
    }
}

pub(super) fn exec(args: &ArgMatches) -> Result<u8, Failure> {
    failover::exec(&all(args, "words"))
}

pub(super) fn run(args: &ArgMatches) -> Result<u8, Failure> {
    if let Some(dir) = args.get_one::<PathBuf>("dir") {
        copy::detach_stale(dir)?;
    }
    let (options, volume) = (super::read(args)?, super::volume::read(args)?);
    let mode = match (volume.task, args.get_one::<String>("compose")) {
        (Some(task), _) => Mode::Task(task),
        (None, Some(text)) => Mode::Application(Box::new(synod_guard::application::set_up(
            text,
            &options.dir,
        )?)),
        (None, None) => Mode::Program,
    };
    failover::run(&options, &read(args, mode)?, volume)
}

fn read(args: &ArgMatches, mode: Mode) -> anyhow::Result<Replication> {
    let commit_on = args.get_one::<String>("commit-on").map(String::as_str);
    Ok(Replication {
        mode,
        import: args.get_one("import").cloned(),
        lease: args.get_one("lease").copied().unwrap_or(LEASE_DEFAULT),
        waits: !args.get_flag("no-wait"),
        health: args.get_one("health").copied(),
        publishes: args.get_flag("publish"),
        commit_mode: CommitMode::of_option(commit_on)?,
    })
}
