//! The options with which `synod guard` runs a program on a volume.

use crate::args::{all, flag, switch};
use clap::{Arg, ArgMatches, Command, value_parser};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;
use synod_api::types::CopyState;
use synod_command::output;
use synod_guard::copy::{self, CommitOn, Replication};
use synod_guard::failover;
use synod_guard::{Failure, say};

const LEASE_DEFAULT: Duration = Duration::from_secs(5);
const LEASE_MIN: Duration = Duration::from_secs(2);
const LEASE_MAX: Duration = Duration::from_secs(3600);

pub(super) fn args() -> impl Iterator<Item = Arg> {
    let details = [
        flag("import", "DIR", "At the very first start, copy this plain directory in. It may be --dir. With the counter of a local directory, it must be the latest copy").value_parser(value_parser!(PathBuf)),
        switch("export", "Run no program, but write the latest files into the empty --dir").conflicts_with_all(["program", "import"]),
        flag("compose", "TEXT", "Run this Docker Compose file instead of a program. `synod compose protect` writes this option").conflicts_with_all(["program", "import"]).conflicts_with_all(super::volume::TASKS),
        flag("lease", "DURATION", "How long after this copy's failure a standby starts [default: 5s]").value_parser(lease),
        switch("no-wait", "Fence a running copy at once, instead of waiting as its standby"),
        flag("commit-on", "WHEN", "With fsync, a host can undo every write that the program has not synced. With reply, the program's output waits for the cluster, and its writes do not [default: write]").value_parser(["write", "fsync", "reply"]),
        flag("health", "ADDRESS", "Serve /health, /live, /metrics and /approval on this IP:PORT, such as 127.0.0.1:9090").value_parser(value_parser!(SocketAddr)),
    ];
    // Measured files have this option, because it selects a volume in the image of any release.
    let replicate = switch("replicate", "Mount a volume, which is the default").hide(true);
    (details.into_iter().chain([replicate])).map(|arg| arg.conflicts_with("local"))
}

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
        Ok((text, _)) if text == CopyState::Serving.to_string() && !check.is_empty() => {
            let why = std::process::Command::new(&check[0])
                .args(&check[1..])
                .env_remove(synod_attest::variables::SECRET_VARIABLE)
                .exec();
            say(&format!("cannot run {}: {why}", check[0].display()));
            Ok(1)
        }
        Ok((text, is_healthy)) => {
            for line in text.lines() {
                output::write(&format!("{}\n", output::plain(line)))?;
            }
            Ok(u8::from(!is_healthy))
        }
        Err(why) => {
            say(&format!("{why:#}"));
            Ok(1)
        }
    }
}

fn lease(text: &str) -> Result<Duration, String> {
    let lease = synod_input::duration(text).map_err(|why| why.to_string())?;
    (LEASE_MIN..=LEASE_MAX)
        .contains(&lease)
        .then_some(lease)
        .ok_or_else(|| "a lease lasts from 2s to 1h".to_owned())
}

pub(super) fn exec(args: &ArgMatches) -> Result<u8, Failure> {
    failover::exec(&all(args, "words"))
}

pub(super) fn run(args: &ArgMatches) -> Result<u8, Failure> {
    if let Some(dir) = args.get_one::<PathBuf>("dir") {
        copy::detach_stale(dir)?;
    }
    let (options, volume) = (super::read(args)?, super::volume::read(args)?);
    let mut replication = read(args);
    if let Some(text) = args.get_one::<String>("compose") {
        if replication.commit_on == CommitOn::Fsync {
            return Err(anyhow::anyhow!(
                "--commit-on fsync is for a single program. See `volumes` in x-synod"
            )
            .into());
        }
        replication.application = Some(synod_guard::application::set_up(text, &options.dir)?);
    }
    failover::run(&options, &replication, volume)
}

fn read(args: &ArgMatches) -> Replication {
    Replication {
        import: args.get_one("import").cloned(),
        exports: args.get_flag("export"),
        lease: args.get_one("lease").copied().unwrap_or(LEASE_DEFAULT),
        waits: !args.get_flag("no-wait"),
        health: args.get_one("health").copied(),
        publishes: args.get_flag("publish"),
        application: None,
        holds_output: super::volume::commits_on(args, "reply"),
        ignores_dir: args.get_flag("snapshots") || args.get_flag("delete"),
        commit_on: if super::volume::commits_on(args, "fsync") {
            CommitOn::Fsync
        } else {
            CommitOn::Write
        },
    }
}
