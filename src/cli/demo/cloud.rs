//! The hidden commands with which the simulated hosts start their own processes.

use super::text;
use clap::{Arg, ArgMatches, Command};
use synod_demo::cloud::{self, NAME};

pub(crate) fn command() -> Command {
    let tunnel =
        Command::new("tunnel").args(["folder", "ports"].map(|it| Arg::new(it).required(true)));
    Command::new(NAME)
        .hide(true)
        .subcommand_required(true)
        .subcommands([Command::new("serve"), tunnel])
}

pub(crate) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    match args.subcommand_matches("tunnel") {
        Some(args) => {
            let [folder, ports] = ["folder", "ports"].map(|it| text(args, it).unwrap_or_default());
            cloud::serve_guest(folder, ports).await
        }
        None => cloud::serve().await,
    }
}
