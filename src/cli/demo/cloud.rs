//! The hidden command line of the simulated hosts, which imitates dstack's `vmm-cli.py`.

use super::text;
use crate::args::{switch, value};
use clap::{Arg, ArgMatches, Command};
use synod_demo::cloud::{self, NAME, Request};

pub(crate) fn command() -> Command {
    let options = [
        "url", "name", "compose", "app-id", "image", "env-file", "kms-url",
    ];
    Command::new(NAME)
        .hide(true)
        .args([
            Arg::new("verb").required(true),
            Arg::new("id"),
            Arg::new("file"),
        ])
        .args(options.map(|name| value(name, "VALUE")))
        .args([
            switch("json", "Print JSON"),
            switch("force", "Stop at once"),
        ])
}

pub(crate) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let request = Request {
        verb: text(args, "verb").unwrap_or_default(),
        id: text(args, "id"),
        file: text(args, "file"),
        url: text(args, "url"),
        name: text(args, "name"),
        compose: text(args, "compose"),
        app_id: text(args, "app-id"),
        env_file: text(args, "env-file"),
    };
    cloud::run(&request).await
}
