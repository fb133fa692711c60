//! The command line of `synod guard`.
//!
//! The host may control the environment. So only the addresses of nodes and RPC endpoints and the approval, which are
//! all verified, can come from a variable. For the same reason `~` is not expanded in paths.

use super::failure::{EXIT_CODES, say};
use crate::args::{address_or_warn, fixed, flag, read_file, switch, warn_of_checksums};
use anyhow::{Context, anyhow, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rustix::fs::{Access, access};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_client::{
    Address, ClientPolicy, Config, ContractRule, FollowContract, Hash, KeyEpoch, Term,
};
use synod_input::{duration, integer};

/// Bytes of the policy, the CA and the approval file.
const FILE_LEN_MAX: u64 = 64 * 1024;

const EXAMPLES: &str = "\
Without --replicate, guard cannot detect a rollback while the program runs. See docs/rollback.md.

Examples:
  synod guard --dir /data --counter db --node https://node1.example:8081 --chain-id 8453 --contract 0x… \\
      --policy /etc/policy.toml --owner 0x… -- /usr/bin/server --data /data
  synod guard approve 'Synod guard approval: …' --keystore owner.json";

pub struct Options {
    pub dir: PathBuf,
    pub counter: String,
    pub config: Config,
    pub socket: PathBuf,
    pub owner: Option<Address>,
    /// Unverified signatures. They are ignored unless the start needs one.
    pub approvals: Vec<String>,
    /// `--approval-file`, if it does not exist.
    pub missing_approval: Option<PathBuf>,
    pub receipts: Option<PathBuf>,
    pub adopt: bool,
    pub clean_exits: Vec<u8>,
    pub commit_timeout: Duration,
    /// The program and its arguments. It is empty only with `--export`.
    pub program: Vec<OsString>,
}

fn path(name: &'static str, value_name: &'static str, help: &'static str) -> Arg {
    flag(name, value_name, help).value_parser(value_parser!(PathBuf))
}

pub(crate) fn command() -> Command {
    let program = Arg::new("program")
        .value_name("PROGRAM")
        .num_args(1..)
        .last(true);
    let program = program
        .required_unless_present("export")
        .value_parser(value_parser!(OsString));
    let approve = Command::new("approve")
        .about("Sign the line that a refusal prints, as the application's owner");
    let approve = approve.arg(Arg::new("message").value_name("LINE").required(true));
    #[cfg(feature = "operator")]
    let approve = approve.args(crate::owner::key_options());
    let clean = "Exit codes of a clean stop. Death by a signal counts as 128 plus its number";
    Command::new("guard")
        .about("Run a program only on the latest copy of its data directory")
        .after_help(format!("{EXAMPLES}\n\n{EXIT_CODES}"))
        .subcommand(approve)
        .subcommand(super::replicated_options::exec_command())
        .disable_help_subcommand(true)
        .subcommand_negates_reqs(true)
        .args_conflicts_with_subcommands(true)
        .args([
            program.help("The program and its arguments"),
            path("dir", "DIR", "The program's data directory").required(true),
            flag(
                "counter",
                "NAME",
                "The counter that protects it, in this application's namespace",
            )
            .required(true),
            switch(
                "adopt",
                "If the counter does not exist, accept a directory that has data",
            ),
            flag("clean-exit", "CODES", clean)
                .value_delimiter(',')
                .value_parser(value_parser!(u8))
                .default_value("0"),
            path("dstack-socket", "PATH", "The guest agent's socket")
                .default_value("/var/run/dstack.sock"),
        ])
        .next_help_heading("Replicated directory")
        .args(super::replicated_options::args())
        .next_help_heading("Cluster")
        .args(cluster_options())
        .next_help_heading("Approval")
        .args([
            flag(
                "owner",
                "ADDRESS",
                "Who may approve a start after an unclean stop or a recovery",
            )
            .value_parser(address_or_warn),
            flag("approval", "SIGNATURE", "The owner's signature").env("SYNOD_GUARD_APPROVAL"),
            path(
                "approval-file",
                "FILE",
                "A file with the signature. It need not exist",
            ),
            path(
                "receipts",
                "DIR",
                "Save the receipt of each approved start here",
            ),
        ])
}

pub(crate) fn cluster_options() -> impl Iterator<Item = Arg> {
    let number = |name, help| flag(name, "NUMBER", help).value_parser(integer);
    let time = |name, help| flag(name, "DURATION", help).value_parser(duration);
    [
        flag(
            "node",
            "URLS",
            "The nodes' https:// URLs, separated by commas",
        )
        .env("SYNOD_GUARD_NODES")
        .action(ArgAction::Append)
        .required(true),
        number("chain-id", "Chain id of the membership contract").required(true),
        flag("contract", "ADDRESS", "The membership contract")
            .value_parser(address_or_warn)
            .required(true),
        path(
            "policy",
            "FILE",
            "What the nodes' evidence must meet, as in docs/policy.toml",
        )
        .required(true),
        flag("log-id", "HEX", "Accept only the log with this id").value_parser(fixed::<32>),
        number("min-signers", "The fewest nodes that must sign an answer").default_value("2"),
        number(
            "accept-recovery",
            "Need no approval for the recovery of this term, such as one before the first start",
        ),
        number(
            "max-cold-starts",
            "Need an approval after each cold start of the cluster beyond this many",
        ),
        flag(
            "min-key-epoch",
            "ROOT.APP",
            "Refuse a counter that was last written with older keys, or without a MAC",
        )
        .value_parser(|text: &str| synod_input::word(text).parse::<KeyEpoch>()),
        path(
            "tls-ca",
            "FILE",
            "Connect only to nodes with a certificate of this CA, to hide the counter's name",
        ),
        time("timeout", "How long to retry each request before the start").default_value("60s"),
        time(
            "commit-timeout",
            "How long to retry the commit after the program has ended",
        )
        .default_value("10m"),
    ]
    .into_iter()
    .chain(chain_options())
}

/// For a policy with `contract_delay_s`.
fn chain_options() -> [Arg; 3] {
    [
        flag(
            "rpc",
            "URLS",
            "RPC endpoints, for a policy with contract_delay_s",
        )
        .env("SYNOD_GUARD_RPC")
        .hide_env_values(true),
        flag(
            "rpc-hosts",
            "HOSTS",
            "The only hosts that --rpc may name, each once",
        ),
        flag(
            "rpc-agree",
            "NUMBER",
            "How many endpoints must agree [default: a majority of --rpc-hosts]",
        )
        .value_parser(integer)
        .requires("rpc-hosts"),
    ]
}

fn follow_contract(
    args: &ArgMatches,
    rule: Option<ContractRule>,
) -> anyhow::Result<Option<FollowContract>> {
    let list = |name| {
        let text = args.get_one::<String>(name).map_or("", String::as_str);
        Vec::from_iter(synod_input::list(text).into_iter().map(str::to_owned))
    };
    let (rpc, hosts) = (list("rpc"), list("rpc-hosts"));
    let Some(rule) = rule else {
        ensure!(
            hosts.is_empty(),
            "--rpc-hosts has no effect. Set contract_delay_s in the policy, or remove the option"
        );
        return Ok(None);
    };
    ensure!(
        !rpc.is_empty() && !hosts.is_empty(),
        "the policy has contract_delay_s, so it needs the chain. Pass --rpc-hosts and --rpc"
    );
    let agree = args
        .get_one::<u64>("rpc-agree")
        .map(|it| usize::try_from(*it))
        .transpose()?;
    let agree = agree.unwrap_or(hosts.len() / 2 + 1);
    Ok(Some(FollowContract::new(rule, rpc, hosts, agree)))
}

impl Options {
    pub fn read(args: &ArgMatches) -> anyhow::Result<Self> {
        let path = |name| args.get_one::<PathBuf>(name).cloned();
        let given: PathBuf = required(args, "dir")?;
        let dir = given.canonicalize().with_context(|| {
            format!(
                "cannot open --dir {}. Create or mount it first",
                given.display()
            )
        })?;
        for name in ["policy", "tls-ca", "approval-file", "receipts"] {
            let existing = path(name).and_then(|it| {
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
        Ok(Self {
            dir,
            counter: required(args, "counter")?,
            config: config(args)?,
            socket: required(args, "dstack-socket")?,
            owner: args.get_one("owner").copied().map(Address),
            approvals,
            missing_approval: path("approval-file").filter(|file| !file.exists()),
            receipts: path("receipts"),
            adopt: args.get_flag("adopt"),
            clean_exits: all(args, "clean-exit"),
            commit_timeout: required(args, "commit-timeout")?,
            program: all(args, "program"),
        })
    }
}

pub(crate) fn config(args: &ArgMatches) -> anyhow::Result<Config> {
    let lists: Vec<String> = all(args, "node");
    let nodes = lists.iter().flat_map(|list| synod_input::list(list));
    let nodes = nodes
        .map(|node| crate::api::with_scheme(node, "https"))
        .collect();
    let policy = text(&required::<PathBuf>(args, "policy")?).context("--policy")?;
    warn_of_checksums(&policy);
    let (policy, rule) = ClientPolicy::with_contract_rule(&policy)
        .map_err(|why| anyhow!("--policy: {why}. See docs/policy.toml"))?;
    let contract = Address(required(args, "contract")?);
    let mut config = Config::with_policy(nodes, required(args, "chain-id")?, contract, policy);
    config.follow_contract = follow_contract(args, rule)?;
    config.log_id = args.get_one("log-id").copied().map(Hash);
    config.min_signers = required::<u64>(args, "min-signers")?.try_into()?;
    config.accepted_recovery = Term(args.get_one("accept-recovery").copied().unwrap_or(0));
    config.max_cold_starts = args.get_one("max-cold-starts").copied();
    config.min_key_epoch = args.get_one("min-key-epoch").copied();
    let ca = args.get_one::<PathBuf>("tls-ca").map(|file| text(file));
    config.tls_ca = ca.transpose().context("--tls-ca")?;
    config.timeout = required(args, "timeout")?;
    ensure!(!config.timeout.is_zero(), "--timeout must be longer than 0");
    Ok(config)
}

/// A bad file must not prevent a start that needs no approval.
fn approval_file(file: &Path) -> Option<String> {
    let is_missing = |why: &anyhow::Error| {
        why.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::NotFound)
    };
    match text(file) {
        Ok(text) => return Some(text),
        Err(why) if is_missing(&why) => {}
        Err(why) => say(&format!("warning: --approval-file is ignored: {why:#}")),
    }
    None
}

fn text(file: &Path) -> anyhow::Result<String> {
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

fn all<T: Clone + Send + Sync + 'static>(args: &ArgMatches, name: &str) -> Vec<T> {
    args.get_many::<T>(name)
        .into_iter()
        .flatten()
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_option_that_decides_trust_has_a_variable() {
        let command = command();
        let from_environment = command
            .get_arguments()
            .filter(|arg| arg.get_env().is_some());
        let names: Vec<_> = from_environment.map(|arg| arg.get_id().as_str()).collect();
        assert_eq!(names, ["node", "rpc", "approval"]);
    }
}
