//! The files that clients need.

use super::cluster::Cluster;
use super::file::Kind;
use super::{evaluation, following, nodes, release, strict};
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use synod_chain::pinned::Entry;

/// During a change, the policy accepts both what the nodes run and what they will run.
pub(super) fn write_policy(cluster: &Cluster<'_>, outdated: &BTreeSet<Entry>) -> Result<()> {
    let served = cluster.journal.served.iter().map(|it| it.kms_id.clone());
    let kms_ids = BTreeSet::from_iter(served.chain([hex::encode(&cluster.kms.id)]));
    let entries = &cluster.entries() | outdated;
    let mut policy = release::policy(
        cluster.spec,
        cluster.release()?.contract,
        &entries,
        &kms_ids,
    );
    policy += &evaluation::line(cluster);
    // Nodes that do not exist yet cannot sign.
    let serving = cluster
        .journal
        .served
        .as_ref()
        .map_or(usize::MAX, |it| it.gateways.len());
    let signers = serving.min(cluster.spec.nodes.len());
    policy += &format!(
        "signer_quorum = {}\n",
        strict::signer_quorum(cluster, signers)
    );
    if kms_ids.len() == 1 {
        policy += &format!("kms_root = \"{}\"\n", cluster.kms.root);
    }
    cluster.folder.write("policy.toml", &policy)
}

pub(super) fn write_all(cluster: &mut Cluster<'_>) -> Result<()> {
    let (spec, folder) = (cluster.spec, cluster.folder);
    write_policy(cluster, &BTreeSet::new())?;
    folder.write(
        "ca.pem",
        &folder.read(nodes::CA)?.context("no node is verified")?,
    )?;
    let endpoints = spec
        .nodes
        .keys()
        .filter_map(|node| cluster.cvm(*node).url.clone());
    // etcd's clients need the port.
    let with_port = |url: String| {
        if url.matches(':').count() == 1 {
            url + ":443"
        } else {
            url
        }
    };
    let endpoints = Vec::from_iter(endpoints.map(with_port)).join(",");
    let gateways = super::endpoints::at_gateways(spec, cluster.release()?.contract);
    // etcd's clients log in at the first address that answers, and wait for each one that is gone.
    folder.write("client-endpoints", &format!("{gateways},{endpoints}\n"))?;
    folder.write("endpoints", &format!("{endpoints}\n"))?;
    let (dir, contract) = (folder.path.display(), cluster.release()?.contract);
    let policy = match cluster.journal.following {
        Some(record) => following::write(cluster, record)?,
        None => format!("--policy {dir}/policy.toml"),
    };
    let mut flags = format!(
        "--node {endpoints} --chain-id {} --contract {contract} {policy}",
        spec.chain_id
    );
    if spec.nodes.len() == 1 {
        flags += " --min-signers 1";
    }
    if spec.provider == Kind::Simulator && !spec.apps.is_empty() {
        flags += &format!(" --dstack-socket {dir}/simulator/app1.sock");
    }
    folder.write("guard.flags", &format!("{flags}\n"))
}
