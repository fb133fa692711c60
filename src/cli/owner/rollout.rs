//! The command line of `synod deploy`.

use super::{options, rotate, signer};
use crate::args::{all, flag, switch};
#[cfg(feature = "demo")]
use crate::demo::cloud;
use anyhow::{Context, Result};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use synod_audit::compose::application::client;
use synod_deploy::{Error, Kind, Options, Restarts};

pub(crate) const EXIT_PAUSED: u8 = 3;

pub(super) fn command() -> Command {
    let file = Arg::new("file")
        .value_name("FILE")
        .default_value("deploy.toml");
    let command = Command::new("deploy")
        .about("Create or change a whole cluster from one file")
        .args([
            file.help("The deployment file. The directory of the same name holds its state and the clients' files"),
            flag("init", "PROVIDER", "Write a new file for simulator, dstack or phala").value_parser(synod_deploy::kind),
            switch("plan", "Show the steps and their cost, and take none"),
            options::yes_flag(),
            switch("top-up", "Also fund each node for 90 days at today's fees"),
            switch("unsigned", "Write the transactions to a file for a cold wallet").conflicts_with("keystore"),
            switch("restart-all", "Update all nodes at once, after a key rotation or without a quorum"),
            flag("restore", "BACKUP", "Rebuild a cluster whose disks are all lost, from the latest scheduled backup or from this file or URL")
                .num_args(0..=1).default_missing_value("").conflicts_with_all(["init", "stop"]),
            switch("recover", "Rebuild a cluster that has lost most of its disks, from the latest log that remains")
                .conflicts_with_all(["init", "stop", "revert"]),
            options::discard_flag().requires("loss"),
            flag("revert", "APP", "Return this application to the version before its last upgrade, and keep its data")
                .conflicts_with_all(["init", "stop", "restore"]),
            flag("restart", "CVM", "Also restart this CVM, once the others can spare it").conflicts_with_all(["init", "stop", "loss"]),
            flag("boot-log", "CVM", "Print this CVM's serial console, and change nothing").conflicts_with_all(["init", "stop", "loss", "restart", "revert"]),
            flag("absent", "CVM", "Declare these CVMs lost: names with commas, or `all` for each that is gone from its host").action(ArgAction::Append),
            flag("readopt", "NODE", "Adopt this node's CVM again after it left or was deactivated").action(ArgAction::Append).value_parser(synod_input::integer),
            rotate::earlier_root_flag(),
            flag("timeout", "DURATION", "How long each step may wait").default_value("45m").value_parser(synod_input::duration),
            flag("rpc-ca", "FILE", "Root certificates (PEM) for this command's RPC requests"),
            switch("stop", "Stop the simulator and its nodes, and keep their data").conflicts_with_all(["init", "plan"]),
        ])
        .group(ArgGroup::new("loss").args(["restore", "recover"]))
        .args(options::key_options())
        .after_help(signer::help(
            "synod deploy --init simulator\n\
             synod deploy\n\
             synod deploy production.toml --keystore owner.json",
        ) + "\n\nExit code 3 means that the plan waits for signatures, an approval or the upgrade delay.");
    #[cfg(feature = "demo")]
    let command = command
        .subcommand(cloud::command())
        .disable_help_subcommand(true);
    command
}

/// Checks options with guard's own parser.
pub(crate) type ParseGuard = fn(client::Kind, &client::Flags) -> Result<()>;

pub(super) async fn run(args: &ArgMatches, parse_guard: ParseGuard) -> Result<()> {
    #[cfg(feature = "demo")]
    if let Some((_, args)) = args.subcommand() {
        return cloud::run(args).await;
    }
    let mut file = options::path(args, "file")?.context("FILE is empty")?;
    let mut restore = args.get_one::<String>("restore").map(String::as_str);
    // In `synod deploy --restore production.toml`, the flag has taken the deployment file.
    if restore.is_some_and(|it| it.ends_with(".toml"))
        && args.value_source("file") == Some(ValueSource::DefaultValue)
    {
        (file, restore) = (options::path(args, "restore")?.unwrap_or(file), Some(""));
    }
    if let Some(kind) = args.get_one::<Kind>("init") {
        return synod_deploy::init(&file, *kind);
    }
    if args.get_flag("stop") {
        return synod_deploy::stop(&file);
    }
    if let Some(cvm) = args.get_one::<String>("boot-log") {
        return synod_deploy::show_boot_log(&file, synod_input::value(cvm));
    }
    let recovers = args.get_flag("recover");
    let options = Options {
        key: signer::source(args),
        unsigned: args.get_flag("unsigned"),
        plan_only: args.get_flag("plan"),
        never_asks: args.get_flag("yes"),
        tops_up: args.get_flag("top-up"),
        restarts: match args.get_flag("restart-all") || restore.is_some() || recovers {
            true => Restarts::AllAtOnce,
            false => Restarts::OneAtATime,
        },
        restore,
        recovers,
        revert: args
            .get_one::<String>("revert")
            .map(|it| synod_input::key(it)),
        restart: args
            .get_one::<String>("restart")
            .map(|it| synod_input::value(it).to_owned()),
        discards_newer_writes: args.get_flag(options::DISCARD_NEWER),
        absent: all::<String>(args, "absent")
            .iter()
            .flat_map(|it| synod_input::list(it))
            .map(str::to_owned)
            .collect(),
        readopt: all(args, "readopt"),
        allow_earlier_root: args.get_flag("allow-earlier-root"),
        timeout: *args.get_one("timeout").context("--timeout")?,
        rpc_ca: args.get_one::<String>("rpc-ca").map(String::as_str),
        parse_guard,
    };
    match synod_deploy::run(&file, &options).await {
        Ok(()) => Ok(()),
        Err(Error::Paused(paused)) => Err(paused.into()),
        Err(Error::Failed(why)) => Err(why),
    }
}
