//! The command line of `synod guard`.
//!
//! The host may control the environment. So a variable can give only what is verified or needs an approval: the
//! addresses of nodes and RPC endpoints, a snapshot to restore, and the approval itself. For the same reason `~` is not
//! expanded in paths.

pub(crate) mod cluster;
mod container;
mod log;
pub(crate) mod options;
mod replicated;
pub(crate) mod variables;
mod volume;

use crate::args::all;
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use rustix::fs::{Access, access};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use synod_audit::compose::application::layout::INLINE;
use synod_client::Address;
use synod_command::files::read_file;
use synod_compose::options::trusted_files;
use synod_guard::{Failure, Options};

/// Bytes of the policy, the CA and the approval file.
const FILE_LEN_MAX: u64 = 64 * 1024;

const EXAMPLES: &str = "\
Guard mounts a volume at --dir: a directory that is stored in the cluster, and survives crashes. See docs/applications/volumes.md.

Examples:
  synod guard --deployment deploy --volume db --dir /data --owner 0x… -- /usr/bin/server --data /data
  synod guard --dir /data --counter db --node https://node1.example:8081 --chain-id 8453 --contract 0x… \\
      --policy /etc/policy.toml --owner 0x… -- /usr/bin/server --data /data
  synod guard approve 'Synod guard approval: …' --keystore owner.json";

const EXIT_CODES: &str = "\
Exit codes (any other is the program's, or 128 plus the number of a signal):
  120  The volume or local directory is not the latest copy, is damaged, or has no counter
  121  The start needs the application owner's approval
  122  Another copy has advanced the counter
  123  The cluster or the guest agent is unavailable; try again
  124  The program ended, but its last state was not committed, or an outage kept it from stopping
  125  Another failure of guard, such as a cluster that the policy refuses
  126  The program cannot be run
  127  The program was not found";

pub(crate) fn command() -> Command {
    let program = Arg::new("program")
        .value_name("PROGRAM")
        .num_args(1..)
        .last(true)
        .required_unless_present_any(volume::TASKS.into_iter().chain(["compose"]))
        .value_parser(value_parser!(OsString));
    let approve = Command::new("approve")
        .about("Sign the line that a refusal prints, as the application owner");
    let approve = approve.arg(Arg::new("message").value_name("LINE").required(true));
    #[cfg(feature = "operator")]
    let approve = approve.args(crate::owner::key_options());
    Command::new("guard")
        .about("Run a program only on the latest copy of its data")
        .after_help(format!("{EXAMPLES}\n\n{EXIT_CODES}"))
        .subcommand(approve)
        .subcommand(replicated::health_command())
        .subcommand(replicated::exec_command())
        .subcommands(container::commands())
        .disable_help_subcommand(true)
        .subcommand_negates_reqs(true)
        .args_conflicts_with_subcommands(true)
        .arg(program.help("The program and its arguments"))
        .args(options::of_guard())
        .group(volume::buckets())
}

pub(crate) fn run(args: &ArgMatches) -> ExitCode {
    log::start(args);
    let result = match args.subcommand() {
        Some(("exec", args)) => replicated::exec(args),
        Some(("health", args)) => replicated::health(args),
        Some(("install", args)) => container::install(args),
        Some(("application", args)) => container::application(args),
        Some(("as", args)) => container::run_as(args),
        Some((_, args)) => sign(args).map(|()| 0).map_err(Failure::from),
        None => start(args),
    };
    ExitCode::from(result.unwrap_or_else(|failure| {
        tracing::info!("{}", failure.message);
        if args.subcommand().is_none() && is_application(args) {
            // The first error is the one that matters.
            drop(show_failure(args));
        }
        failure.exit as u8
    }))
}

/// Whether this is the guard in the container of a whole application.
fn is_application(args: &ArgMatches) -> bool {
    args.contains_id("compose") && std::process::id() == 1
}

fn show_failure(args: &ArgMatches) -> anyhow::Result<()> {
    let names = synod_guard::copy::Names {
        socket: required(args, "dstack-socket")?,
        counter: required(args, "counter")?,
        owner: args.get_one("owner").copied().map(Address),
    };
    let compose: String = required(args, "compose")?;
    synod_guard::copy::show_failure(required(args, "health")?, names, &compose)
}

fn start(args: &ArgMatches) -> Result<u8, Failure> {
    variables::authenticate(args)?;
    if !args.get_flag("local") {
        return replicated::run(args);
    }
    if volume::restore(args).is_ok_and(|it| it.is_some()) {
        return Err(anyhow::anyhow!(
            "a local directory has no snapshots. Remove --restore or --local"
        )
        .into());
    }
    synod_guard::local::run(&read(args)?)
}

/// `synod guard approve`.
#[cfg(feature = "operator")]
fn sign(args: &ArgMatches) -> anyhow::Result<()> {
    let message = args
        .get_one::<String>("message")
        .map_or("", |text| text.trim());
    ensure!(
        message.lines().count() <= 1,
        "this text has several lines. If guard offers several choices, pass only the line that you choose"
    );
    let chain_id = synod_guard::approval_chain_id(message)
        .context("this is not a message of synod guard. Copy the whole line from its refusal, in single quotes")?;
    ensure!(
        args.contains_id("keystore") || synod_command::variable("SYNOD_KEY").is_some(),
        "no signing key. Pass --keystore FILE, set SYNOD_KEY on the development chain, or sign the line with any wallet \
         (EIP-191)"
    );
    let wallet = crate::owner::open_wallet(args, chain_id)?;
    let signature =
        synod_chain::operator::sign(&wallet, synod_wire::key::message_digest(message.as_bytes()));
    synod_command::output::warn(&format!(
        "Signed by {}. Give guard this signature in SYNOD_GUARD_APPROVAL, --approval-file or POST /approval:",
        wallet.address()
    ));
    Ok(synod_command::output::write(&format!(
        "0x{}\n",
        hex::encode(signature)
    ))?)
}

#[cfg(not(feature = "operator"))]
fn sign(_: &ArgMatches) -> anyhow::Result<()> {
    anyhow::bail!(
        "This node-only build cannot sign. Use a full build of synod, or any Ethereum wallet."
    )
}

fn read(args: &ArgMatches) -> anyhow::Result<Options> {
    let path = |name| args.get_one::<PathBuf>(name).cloned();
    // Only the tasks that do not use it may leave it out.
    let given = path("dir").unwrap_or_else(|| "/proc/self".into());
    let dir = given.canonicalize().with_context(|| {
        format!(
            "cannot open --dir {}. Create or mount it first",
            given.display()
        )
    })?;
    for name in trusted_files().chain(["approval-file", "receipts"]) {
        let file = path(name).filter(|it| inline(it).is_none());
        let existing = file.and_then(|it| {
            let absolute = std::path::absolute(it).ok()?;
            absolute.ancestors().find_map(|it| it.canonicalize().ok())
        });
        ensure!(
            !existing.is_some_and(|it| it.starts_with(&dir)),
            "--{name} is inside --dir. Move it out of the protected directory"
        );
    }
    if let Some(receipts) = path("receipts") {
        ensure!(
            receipts.is_dir() && access(&receipts, Access::WRITE_OK | Access::EXEC_OK).is_ok(),
            "--receipts {} is not a writable directory. Create or mount it first",
            receipts.display()
        );
    }
    let mut approvals: Vec<String> = args.get_one("approval").cloned().into_iter().collect();
    approvals.extend(path("approval-file").and_then(|file| approval_file(&file)));
    approvals.retain(|text| !text.trim().is_empty());
    Ok(Options {
        dir,
        counter: required(args, "counter")?,
        config: cluster::config(args)?,
        socket: required(args, "dstack-socket")?,
        owner: args.get_one("owner").copied().map(Address),
        approvals,
        missing_approval: path("approval-file").filter(|file| !file.exists()),
        receipts: path("receipts"),
        adopt: args.get_flag("adopt"),
        clean_exits: all(args, "clean-exit"),
        commit_timeout: required(args, "commit-timeout")?,
        program: match args.contains_id("compose") {
            true => synod_guard::application::runner(),
            false => all(args, "program"),
        },
    })
}

/// A bad file must not prevent a start that needs no approval.
fn approval_file(file: &Path) -> Option<String> {
    let is_missing = |why: &anyhow::Error| {
        why.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::NotFound)
    };
    match text(file) {
        Ok(text) => return Some(text),
        Err(why) if is_missing(&why) => {}
        Err(why) => tracing::warn!("--approval-file is ignored: {why:#}"),
    }
    None
}

/// The content that follows `text:`, which a measured command line has in place of a path.
fn inline(file: &Path) -> Option<&str> {
    file.to_str()?.strip_prefix(INLINE)
}

fn text(file: &Path) -> anyhow::Result<String> {
    if let Some(text) = inline(file) {
        return Ok(text.to_owned());
    }
    let shown = file.display();
    let bytes = read_file(file, FILE_LEN_MAX).with_context(|| format!("cannot read {shown}"))?;
    ensure!(
        bytes.len() as u64 <= FILE_LEN_MAX,
        "{shown} is larger than {FILE_LEN_MAX} bytes"
    );
    Ok(synod_input::text(&bytes)?)
}

fn required<T: Clone + Send + Sync + 'static>(args: &ArgMatches, name: &str) -> anyhow::Result<T> {
    args.get_one(name)
        .cloned()
        .with_context(|| format!("--{name} is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cold_start_is_accepted_by_default_and_the_lowest_limit_counts() {
        let limit = |options: &str| {
            let line = format!(
                "guard --dir . --counter c --node n --chain-id 1 --contract 0x{} --policy text: {options} -- true",
                "11".repeat(20)
            );
            let args = command().get_matches_from(line.split_whitespace());
            cluster::max_cold_starts(&args)
        };
        assert_eq!(limit(""), Some(0));
        assert_eq!(limit("--max-cold-starts any"), None);
        assert_eq!(limit("--max-cold-starts 2 --max-cold-starts any"), Some(2));
    }

    #[test]
    fn no_option_that_decides_trust_has_a_variable() {
        let command = command();
        let from_environment = command
            .get_arguments()
            .filter(|arg| arg.get_env().is_some());
        let names: Vec<_> = from_environment.map(|arg| arg.get_id().as_str()).collect();
        assert_eq!(names, ["restore", "node", "rpc", "approval"]);
    }
}
