//! The options with which `synod guard` and `synod sidecar` find and verify a cluster.

use super::{path, required, text};
use crate::args::{all, flag};
use anyhow::{Context, anyhow, ensure};
use clap::{Arg, ArgAction, ArgMatches};
use std::path::PathBuf;
use synod_attest::policy::follow;
use synod_client::{Address, Config, ContractRule, FollowContract, Hash, KeyEpoch, Term};
use synod_command::parse::{address_or_warn, fixed, warn_of_checksums, with_scheme};
use synod_input::{duration, integer};

pub(crate) fn options() -> impl Iterator<Item = Arg> {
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
            "What the nodes' evidence must meet, as in docs/policy.toml. text:CONTENT needs no file",
        )
        .required(true),
        flag("log-id", "HEX", "Accept only the log with this id").value_parser(fixed::<32>),
        number("min-signers", "The fewest nodes that must sign an answer").default_value("2"),
        number(
            "accept-recovery",
            "Need no approval for the recovery of this term, such as one before the first start",
        ),
        flag(
            "max-cold-starts",
            "NUMBER",
            "Need an approval after each cold start of the cluster beyond this many. `any` believes a cluster whose \
             disks were all rolled back. If the option is repeated, the lowest value counts",
        )
        .value_parser(cold_starts)
        .action(ArgAction::Append)
        .default_value("0"),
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
            "How long to wait for the cluster after the program has ended, or was asked to stop",
        )
        .default_value("10m"),
    ]
    .into_iter()
    .chain(chain_options())
}

/// Returns `None` for `any`.
fn cold_starts(text: &str) -> Result<Option<u64>, &'static str> {
    match synod_input::word(text).as_str() {
        "any" => Ok(None),
        number => integer(number)
            .map(Some)
            .map_err(|_| "write a whole number, or `any`"),
    }
}

/// For a policy with `contract_delay_s`.
fn chain_options() -> [Arg; 5] {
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
        path(
            "rpc-ca",
            "FILE",
            "Root certificates (PEM) for the RPC endpoints, instead of the public ones",
        )
        .requires("rpc-hosts"),
        flag(
            "api-port-offset",
            "NUMBER",
            "With follow_from_block in the policy, how far a node's API port is above its link port",
        )
        .value_parser(clap::value_parser!(i32).range(-65_535..=65_535))
        .allow_negative_numbers(true)
        .default_value("2080"),
    ]
}

pub(crate) fn config(args: &ArgMatches) -> anyhow::Result<Config> {
    let lists: Vec<String> = all(args, "node");
    let nodes = lists.iter().flat_map(|list| synod_input::list(list));
    let nodes = nodes.map(|node| with_scheme(node, "https")).collect();
    let policy = text(&required::<PathBuf>(args, "policy")?).context("--policy")?;
    warn_of_checksums(&policy);
    let (policy, rule, from_block) = follow::read_policy(&policy)
        .map_err(|why| anyhow!("--policy: {why}. See docs/policy.toml"))?;
    let contract = Address(required(args, "contract")?);
    let mut config = Config::with_policy(nodes, required(args, "chain-id")?, contract, policy);
    let offset = required(args, "api-port-offset")?;
    let follow = follow_contract(args, rule)?;
    config.follow_contract = follow.map(|it| it.with_voters(from_block, offset));
    config.log_id = args.get_one("log-id").copied().map(Hash);
    config.min_signers = required::<u64>(args, "min-signers")?.try_into()?;
    config.accepted_recovery = Term(args.get_one("accept-recovery").copied().unwrap_or(0));
    config.max_cold_starts = max_cold_starts(args);
    config.min_key_epoch = args.get_one("min-key-epoch").copied();
    let ca = args.get_one::<PathBuf>("tls-ca").map(|file| text(file));
    config.tls_ca = ca.transpose().context("--tls-ca")?;
    config.timeout = required(args, "timeout")?;
    ensure!(!config.timeout.is_zero(), "--timeout must be longer than 0");
    Ok(config)
}

pub(super) fn max_cold_starts(args: &ArgMatches) -> Option<u64> {
    let limits: Vec<Option<u64>> = all(args, "max-cold-starts");
    limits.into_iter().flatten().min()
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
        !hosts.is_empty(),
        "the policy has contract_delay_s, so it needs the chain. Pass --rpc-hosts and --rpc"
    );
    ensure!(
        !rpc.is_empty(),
        "no RPC endpoints. Put a URL on each of {} into SYNOD_GUARD_RPC, or for the sidecar SYNOD_SIDECAR_RPC",
        hosts.join(", ")
    );
    let agree = args
        .get_one::<u64>("rpc-agree")
        .map(|it| usize::try_from(*it))
        .transpose()?;
    let agree = agree.unwrap_or(hosts.len() / 2 + 1);
    let ca = args.get_one::<PathBuf>("rpc-ca").map(|file| text(file));
    let ca = ca.transpose().context("--rpc-ca")?;
    Ok(Some(
        FollowContract::new(rule, rpc, hosts, agree).with_rpc_ca(ca),
    ))
}
