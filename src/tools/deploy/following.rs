//! The policy with which guard and the sidecar follow the contract, and when they accept what a change adds to it.

use super::cluster::Cluster;
use super::file::{Clients, Kind, Spec};
use super::journal::{Following, Journal};
use super::{evaluation, nodes, release};
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use synod_api::client::Url;
use synod_attest::contract::{ContractRule, HashAge, ListedHash};
use synod_attest::policy::follow::{FollowRule, Listed};
use synod_chain::allow_list::AllowListReader;
use synod_chain::pinned::Entry;
use synod_wire::Address;

pub(super) const POLICY: &str = "follow.toml";
const RPC_CA: &str = "rpc-ca.pem";
/// The keys of a pinned policy that the contract replaces.
const FOLLOWED: [&str; 4] = [
    "compose_hashes",
    "os_image_hashes",
    "ppid_hashes",
    "key_providers",
];
const HEADER: &str = "\
# For guard and the sidecar. It accepts the code and the processors that the membership contract has listed for
# contract_delay_s, so it TRUSTS THE CONTRACT'S OWNER. policy.toml accepts only today's.
";

/// Without the key `clients`, a new cluster's clients follow it, and those of an existing one stay as they are.
pub(super) fn is_wanted(spec: &Spec, journal: &Journal) -> bool {
    match spec.clients {
        Some(clients) => clients == Clients::Follow,
        None => journal.following.is_some() || journal.served.is_none(),
    }
}

/// What applications may have been given, unless the owner has ended the following.
pub(super) fn handed_out(cluster: &Cluster<'_>) -> Option<Following> {
    cluster
        .journal
        .following
        .filter(|_| is_wanted(cluster.spec, &cluster.journal))
}

/// The record once all nodes serve at `block`. A policy with a new delay starts there, or it would refuse what they run.
pub(super) fn next(known: Option<Following>, delay_s: u32, block: u64) -> Following {
    let same = known.filter(|it| it.delay_s == delay_s);
    same.unwrap_or(Following {
        delay_s,
        from_block: block,
        longest_delay_s: known.map_or(0, |it| it.longest_delay_s).max(delay_s),
        first_block: known.map_or(block, |it| it.first_block),
    })
}

/// See `Facts::lost_hosts`.
pub(super) async fn lost_hosts(cluster: &Cluster<'_>) -> usize {
    let (journal, mut lost) = (&cluster.journal, 0);
    for cvm in journal.cvms.iter().filter(|it| it.is_adopted) {
        let wanted = cluster.spec.nodes.get(&cvm.node);
        let has_served = journal
            .served
            .iter()
            .any(|it| it.gateways.contains_key(&cvm.node));
        if has_served && (cvm.is_deleted || wanted.is_none_or(|it| it.host != cvm.host)) {
            let status = nodes::status(cluster.folder, cvm.url.as_deref()).await;
            lost += usize::from(!status.is_ok_and(|it| it.phase == "serving"));
        }
    }
    lost
}

/// The block time from which every policy that was handed out accepts these entries.
pub(super) async fn accepted_from(
    cluster: &Cluster<'_>,
    entries: impl Iterator<Item = Entry>,
) -> Result<u64> {
    let entries = Vec::from_iter(entries);
    let Some(following) = handed_out(cluster).filter(|_| !entries.is_empty()) else {
        return Ok(0);
    };
    let delay = ContractRule::new(following.longest_delay_s.into());
    let rule = FollowRule {
        delay: delay.context("the clients' delay in state.json is longer than 30 days")?,
        from_block: following.first_block,
    };
    let mut reader = AllowListReader::new(cluster.chain()?, rule.delay.delay_s);
    let history = reader.read().await?.followed(rule);
    let mut end = 0;
    for entry in entries {
        let listed = match entry {
            Entry::Compose(hash) => Listed::Hash(ListedHash::Compose(hash.0)),
            Entry::Image(hash) => Listed::Hash(ListedHash::Image(hash.0)),
            Entry::Device(hash) => Listed::Device(hash.0),
        };
        end = end.max(match history.age_of(listed) {
            HashAge::Pending { effective_at, .. } => effective_at,
            HashAge::Matured { .. } | HashAge::Old => 0,
            _ => anyhow::bail!("the contract's events do not show when its lists were changed"),
        });
    }
    Ok(end)
}

fn policy(cluster: &Cluster<'_>, contract: Address, following: Following) -> String {
    let mut policy = format!(
        "{HEADER}contract_delay_s = {}\nfollow_from_block = {}\n",
        following.delay_s, following.from_block
    );
    if cluster.journal.survives_compromised_node {
        policy += "survive_compromised_node = true\n";
    }
    let pinned = release::policy(cluster.spec, contract, &BTreeSet::new(), &BTreeSet::new());
    let is_followed = |line: &str| FOLLOWED.iter().any(|key| line.starts_with(key));
    policy.extend(pinned.split_inclusive('\n').filter(|it| !is_followed(it)));
    policy + &evaluation::line(cluster)
}

/// A client takes one endpoint on each host.
pub(super) fn endpoints(spec: &Spec) -> BTreeMap<&str, &Url> {
    let all = spec.rpc.iter().rev();
    all.filter_map(|url| Some((url.host_str()?, url))).collect()
}

fn hosts_flag(spec: &Spec) -> String {
    let hosts = Vec::from_iter(endpoints(spec).into_keys());
    format!(" --rpc-hosts {}", hosts.join(","))
}

/// The flags become public in an application's compose file, so they name the URLs only if none can hold a key.
fn public_urls(spec: &Spec) -> Option<String> {
    let public = endpoints(spec).into_values().map(|url| {
        let origin = url.origin().ascii_serialization();
        (url.as_str().strip_suffix('/') == Some(origin.as_str())).then_some(origin)
    });
    Some(public.collect::<Option<Vec<_>>>()?.join(","))
}

/// Writes the policy, and returns the flags that go with it.
pub(super) fn write(cluster: &Cluster<'_>, following: Following) -> Result<String> {
    let (spec, folder) = (cluster.spec, cluster.folder);
    folder.write(
        POLICY,
        &policy(cluster, cluster.release()?.contract, following),
    )?;
    let dir = folder.path.display();
    let mut flags = format!("--policy {dir}/{POLICY}{}", hosts_flag(spec));
    flags.extend(public_urls(spec).map(|urls| format!(" --rpc {urls}")));
    if let Some(pem) = spec.setting("rpc-ca") {
        folder.write(RPC_CA, pem)?;
        flags += &format!(" --rpc-ca {dir}/{RPC_CA}");
    }
    if spec.provider == Kind::Simulator {
        flags += " --api-port-offset=-10";
    }
    Ok(flags)
}

/// The plan's lines about guard and the sidecar.
pub(super) fn describe(cluster: &Cluster<'_>) -> Result<Vec<String>> {
    let (spec, folder) = (cluster.spec, cluster.folder);
    if !is_wanted(cluster.spec, &cluster.journal) {
        return Ok(vec![
            "clients    Guard and the sidecar need the new policy.toml after each change of code or hosts (`clients`)."
                .to_owned(),
        ]);
    }
    let mut lines = vec![
        "clients    Guard and the sidecar follow the contract, so they TRUST ITS OWNER with future code and hosts."
            .to_owned(),
    ];
    if public_urls(spec).is_none() {
        lines.push(
            "           Give them RPC URLs in SYNOD_GUARD_RPC or SYNOD_SIDECAR_RPC.".to_owned(),
        );
    }
    let (Some(following), Some(release)) = (handed_out(cluster), &cluster.release) else {
        return Ok(lines);
    };
    if following.longest_delay_s > spec.delay_s {
        lines.push(format!(
            "           An earlier {POLICY} has a delay of {} s, so changes wait that long.",
            following.longest_delay_s
        ));
    }
    let unchanged = policy(cluster, release.contract, following);
    if folder.read(POLICY)?.is_some_and(|it| it != unchanged) {
        lines.push(format!(
            "warning    Applications apply a change of `tcb-grace` or [policy] only once they get the new {POLICY}."
        ));
    }
    let flags = folder.read("guard.flags")?.map(|it| it.replace('\n', " "));
    if flags.is_some_and(|it| !it.contains(&format!("{} ", hosts_flag(spec)))) {
        lines.push(
            "warning    Applications need a majority of their earlier RPC hosts, until they get the new guard.flags."
                .to_owned(),
        );
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(rpc: &[&str]) -> Spec {
        Spec {
            rpc: rpc.iter().map(|it| it.parse().unwrap()).collect(),
            ..Spec::default()
        }
    }

    #[test]
    fn only_the_hosts_of_urls_with_a_key_become_public() {
        let public = spec(&["https://b.example", "https://a.example:8443/"]);
        let urls = "https://a.example:8443,https://b.example";
        assert_eq!(public_urls(&public).as_deref(), Some(urls));
        for secret in [
            "https://b.example/key",
            "https://b.example/?key",
            "https://key@b.example",
        ] {
            let spec = spec(&["https://a.example", secret, "https://a.example/2"]);
            assert_eq!(public_urls(&spec), None, "{secret}");
            assert_eq!(hosts_flag(&spec), " --rpc-hosts a.example,b.example");
        }
    }

    #[test]
    fn the_policy_changes_only_with_the_delay_and_the_strictest_is_remembered() {
        let first = next(None, 100, 10);
        assert!(next(Some(first), 100, 20) == first);
        let shorter = next(Some(first), 50, 20);
        assert_eq!((shorter.delay_s, shorter.from_block), (50, 20));
        assert_eq!((shorter.longest_delay_s, shorter.first_block), (100, 10));
    }
}
