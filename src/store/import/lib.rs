//! `synod kv import`: copies a running etcd, follows its changes, and switches once both sides are equal. All progress
//! is in the cluster, so the command can be repeated from any machine. It touches the terminal, the source etcd and the
//! cluster.
//!
//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

mod copier;
mod grpc;
mod merge;
mod report;
mod rights;
mod source;
mod target;
mod users;

pub use grpc::Etcd;
pub use users::Users;

use anyhow::{Context, ensure};
use copier::Copier;
use report::Report;
use source::Source;
use std::io::{self, IsTerminal as _};
use synod_api::client::Client;
use synod_command::files::read_password;
use synod_command::output;
use synod_etcd::pb;
use synod_etcd::pb::import::{Action, Phase};
use target::Target;
use users::UserCopier;

/// When the copy is opened to clients.
#[derive(PartialEq, Eq)]
pub enum Switch {
    /// As soon as etcd gets no writes.
    WhenQuiet,
    /// The copy follows etcd until the user presses Enter.
    OnEnter,
}

/// Discards an unfinished copy.
pub async fn abort(node: Client) -> anyhow::Result<()> {
    let (mut target, status) = Target::connect(node, None).await?;
    target.step(Action::Abort, Default::default()).await?;
    let is_finished = target.status().await?.phase == Phase::Finished as i32;
    ensure!(
        !is_finished,
        "the import is finished, so its keys are in use. Nothing was discarded"
    );
    Ok(output::write(match status.phase == Phase::None as i32 {
        true => "No import is in progress.\n",
        false => "Discarded the unfinished copy. Any users and roles that it has copied remain.\n",
    })?)
}

/// Copies etcd into the cluster of `node`.
pub async fn run(node: Client, from: Etcd<'_>, switch: Switch, users: Users) -> anyhow::Result<()> {
    let login = login(from)?;
    let copied_login = login.as_ref().filter(|_| users == Users::Copy);
    let (target, status) = Target::connect(node, copied_login).await?;
    let source = Source::connect(grpc::Endpoint::new(from)?, login).await?;
    let header = status.header.unwrap_or_default();
    ensure!(
        source.cluster_id != header.cluster_id,
        "--from names the Synod cluster itself. Give the address of etcd"
    );
    let is_repeat = status.phase == Phase::Finished as i32 && status.source == source.cluster_id;
    let users = UserCopier::new(&source, users);
    if !is_repeat {
        // This refusal must come before the import closes the store.
        users.check(&target).await?;
    }
    // A store that was emptied after a rehearsal takes the same etcd again.
    let copier = match is_repeat && header.revision == status.revision {
        true => None,
        false => match Copier::open(&source, target, users, Report::start()).await {
            Err(why) if is_repeat && is_not_empty(&why) => None,
            opened => Some(opened?),
        },
    };
    let revision = match copier {
        Some(mut copier) => {
            if switch == Switch::OnEnter {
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
    copier.report_users().await?;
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

fn login(from: Etcd<'_>) -> anyhow::Result<Option<pb::AuthenticateRequest>> {
    let Some((name, password)) = from.user_and_password else {
        return Ok(None);
    };
    Ok(Some(pb::AuthenticateRequest {
        name: name.to_owned(),
        password: read_password(password).context("cannot read --from-password")?,
    }))
}
