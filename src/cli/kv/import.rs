//! The command line of `synod kv import`.

use crate::args::{flag, switch};
use crate::connection;
use clap::{ArgMatches, Command};
use synod_import::{Etcd, Switch, Users};

const HELP: &str = "\
The command only reads etcd. Synod's store must be empty, and refuses clients until the switch.
It follows etcd's changes until you press Enter, or run it again with --switch. Stop etcd's clients before that.
After an interruption, run it again: it sends only what is missing.
Users, roles and permissions are copied. etcd does not reveal passwords, so the command lists the users who need one.

Examples:
  synod kv import --from localhost:2379 --node localhost:8081
  synod kv import --from https://etcd1:2379 --from-ca ca.crt --from-cert client.crt --from-key client.key --switch
  synod kv import --abort";

pub(super) fn command() -> Command {
    Command::new("import")
        .about("Copy a running etcd with its revisions and leases")
        .after_help(HELP)
        .args([
            flag("from", "URL", "One member of etcd, as HOST:PORT or a URL")
                .required_unless_present("abort"),
            flag(
                "from-ca",
                "FILE",
                "Trust only these PEM certificates for etcd",
            ),
            flag("from-cert", "FILE", "Present this PEM certificate to etcd").requires("from-key"),
            flag("from-key", "FILE", "The PEM private key of --from-cert").requires("from-cert"),
            flag("from-user", "NAME", "An etcd user with the role root")
                .requires("from-password"),
            flag(
                "from-password",
                "SECRET|file:PATH",
                "That user's password. Prefer file:PATH",
            )
            .requires("from-user"),
            switch(
                "switch",
                "Wait until etcd gets no writes, compare both sides, and open the copy to clients",
            ),
            switch(
                "skip-users",
                "Copy no users or roles, even if clients then get more rights. --from-user need only read every key",
            ),
            switch("abort", "Discard an unfinished copy").conflicts_with("switch"),
        ])
        .args(connection::options().map(|arg| {
            // A namespace takes no import.
            let is_hidden = arg.get_id() == "dstack-socket";
            arg.hide(is_hidden)
        }))
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let node = connection::client(args).await?;
    if args.get_flag("abort") {
        return synod_import::abort(node).await;
    }
    let text = |name| args.get_one::<String>(name).map(String::as_str);
    let from = Etcd {
        address: text("from").unwrap_or_default(),
        ca: text("from-ca"),
        cert_and_key: text("from-cert").zip(text("from-key")),
        user_and_password: text("from-user").zip(text("from-password")),
    };
    let switch = match args.get_flag("switch") {
        true => Switch::WhenQuiet,
        false => Switch::OnEnter,
    };
    let users = match args.get_flag("skip-users") {
        true => Users::Skip,
        false => Users::Copy,
    };
    synod_import::run(node, from, switch, users).await
}
