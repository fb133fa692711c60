//! Reads the options with which `synod guard` and `synod sidecar` find and verify a cluster.

use super::{required, text};
use crate::args::all;
use anyhow::{Context, anyhow, ensure};
use clap::ArgMatches;
use std::path::PathBuf;
use synod_attest::policy::follow;
use synod_client::{Address, Config, ContractRule, FollowContract, Hash, Term};
use synod_command::parse::{warn_of_checksums, with_scheme};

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
