//! `synod kv import`: copies a running etcd, follows its changes, and switches once both sides are equal. All progress
//! is in the cluster, so the command can be repeated from any machine.

mod copier;
mod grpc;
mod merge;
mod report;
mod source;
mod target;

use crate::args::{flag, read_file, switch, typed_path};
use crate::gateway::Gateway;
use crate::{connection, output};
use anyhow::{Context, ensure};
use clap::{ArgMatches, Command};
use copier::Copier;
use report::Report;
use source::Source;
use std::io::{self, IsTerminal as _};
use synod_etcd::pb;
use synod_etcd::pb::import::{Action, Phase};
use target::Target;

const PASSWORD_LEN_MAX: u64 = 4_096;

const HELP: &str = "\
The command only reads etcd. Synod's store must be empty, and refuses clients until the switch.
It follows etcd's changes until you press Enter, or run it again with --switch. Stop etcd's clients before that.
After an interruption, run it again: it sends only what is missing. Users and roles are not copied.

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
            flag("from-user", "NAME", "An etcd user who may read every key")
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
            switch("abort", "Discard an unfinished copy").conflicts_with("switch"),
        ])
        .args(connection::options().map(|arg| {
            // A namespace takes no import.
            let is_hidden = arg.get_id() == "dstack-socket";
            arg.hide(is_hidden)
        }))
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let (mut target, status) =
        Target::connect(Gateway::new(connection::client(args).await?)).await?;
    if args.get_flag("abort") {
        target.step(Action::Abort, Default::default()).await?;
        let is_finished = target.status().await?.phase == Phase::Finished as i32;
        ensure!(
            !is_finished,
            "the import is finished, so its keys are in use. Nothing was discarded"
        );
        return Ok(output::write(match status.phase == Phase::None as i32 {
            true => "No import is in progress.\n",
            false => "Discarded the unfinished copy.\n",
        })?);
    }
    let source = Source::connect(grpc::Endpoint::new(args)?, login(args)?).await?;
    let header = status.header.unwrap_or_default();
    ensure!(
        source.cluster_id != header.cluster_id,
        "--from names the Synod cluster itself. Give the address of etcd"
    );
    let is_repeat = status.phase == Phase::Finished as i32 && status.source == source.cluster_id;
    // A store that was emptied after a rehearsal takes the same etcd again.
    let copier = match is_repeat && header.revision == status.revision {
        true => None,
        false => match Copier::open(&source, target, Report::new(args)).await {
            Err(why) if is_repeat && is_not_empty(&why) => None,
            opened => Some(opened?),
        },
    };
    let revision = match copier {
        Some(mut copier) => {
            if !args.get_flag("switch") {
                follow(&mut copier).await?;
            }
            copier.switch().await?
        }
        None => {
            report::note(
                "An earlier import has finished, so nothing was copied. To import again, delete all keys and leases first.",
            );
            status.revision
        }
    };
    let switched = format!("Synod serves etcd's data of revision {revision}");
    let is_written = source.is_written_after(revision).await;
    ensure!(
        !is_written
            .with_context(|| format!("{switched}, but later writes to etcd cannot be ruled out"))?,
        "{switched}, but a client has written to etcd since, and Synod lacks those writes. Stop that client. To list \
         them, run on etcd: etcdctl watch '' --prefix --rev {}",
        revision + 1
    );
    Ok(output::write(&format!(
        "{switched}. Stop etcd, and point its clients at Synod.\n"
    ))?)
}

/// etcd's protocol tells errors with the same code apart by their text.
fn is_not_empty(why: &anyhow::Error) -> bool {
    format!("{why:#}").contains("the store has keys or leases")
}

/// Returns when the user presses Enter.
async fn follow(copier: &mut Copier<'_>) -> anyhow::Result<()> {
    copier.catch_up().await?;
    let (press, pressed) = std::sync::mpsc::channel();
    let mut how = "run this command with --switch";
    if io::stdin().is_terminal() {
        how = "press Enter";
        // A key that was pressed during the copy is no decision to switch.
        rustix::termios::tcflush(io::stdin(), rustix::termios::QueueSelector::IFlush)?;
        std::thread::spawn(move || {
            matches!(io::stdin().read_line(&mut String::new()), Ok(1..)).then(|| press.send(()))
        });
    }
    report::note(&format!(
        "The copy is up to date and follows etcd. To switch, stop etcd's clients and {how}."
    ));
    while pressed.try_recv().is_err() {
        copier.poll().await?;
    }
    Ok(())
}

fn login(args: &ArgMatches) -> anyhow::Result<Option<pb::AuthenticateRequest>> {
    let text = |name| args.get_one::<String>(name).cloned();
    let Some((name, mut password)) = text("from-user").zip(text("from-password")) else {
        return Ok(None);
    };
    if let Some(path) = password.strip_prefix("file:") {
        let read = || {
            anyhow::Ok(synod_input::secret(&read_file(
                &typed_path(path)?,
                PASSWORD_LEN_MAX,
            )?)?)
        };
        password = read().with_context(|| format!("cannot read --from-password file:{path}"))?;
    }
    Ok(Some(pb::AuthenticateRequest { name, password }))
}
