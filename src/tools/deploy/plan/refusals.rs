//! Changes that cannot work, or that need the owner's consent. They are refused before the first step.

use super::{Facts, NodeFacts, Tcb, tcb_rule};
use crate::file::{Kind, Spec};
use anyhow::{Result, ensure};

pub(crate) const PHALA_CANNOT_ROTATE: &str = "the KMS has new keys, and Phala's CLI cannot move a CVM to them. Restart no \
    node: it would not boot. Copy the data to a new cluster (\"Phala Cloud\" in docs/cluster/deploy.md)";
const RENUMBER: &str =
    "give the new host a new node number instead (\"Replace a host\" in docs/cluster/deploy.md)";

pub(super) fn check(spec: &Spec, facts: &Facts, rotates: bool, is_rolling: bool) -> Result<()> {
    let has_cvms = count(facts, |it| it.exists) > 0;
    ensure!(
        !(facts.has_other_kms && (has_cvms || facts.has_data)),
        "`kms-contract` has changed, and another KMS cannot open the disks or the backups. Undo the change, or \
         create a new cluster from another file"
    );
    ensure!(
        !(rotates && spec.provider == Kind::Phala && has_cvms),
        PHALA_CANNOT_ROTATE
    );
    let opens_old_disks = (spec.os_image.split('-')).any(|it| ["0.6.5", "0.6.6"].contains(&it));
    let reboots = count(facts, |it| it.exists && !it.is_current) > 0;
    ensure!(
        !(rotates && spec.provider == Kind::Dstack && reboots) || opens_old_disks,
        "the KMS has new keys, and a guest of dstack 0.6.7 or later does not boot on a disk from before them. Restart \
         no node. Save a backup, and copy the data to a new cluster (docs/cluster/rotation.md)"
    );
    ensure!(
        !(rotates && is_rolling),
        "the KMS has new keys. Moving to them stops the cluster until all nodes have restarted. Read \
         docs/cluster/rotation.md, and pass --restart-all"
    );
    ensure!(
        facts.has_data && !rotates || spec.nodes.len() as u64 >= facts.founders,
        "the contract needs {} nodes for its first election. Add nodes to the file",
        facts.founders
    );
    for (node, it) in &facts.nodes {
        ensure!(
            !it.is_deactivated,
            "node {node} has left, or an owner has ended its adoption. Change its `host`, or remove [node.{node}]. If \
             you still trust its CVM, pass --readopt {node}"
        );
        // A shorter period may be over already.
        let is_shorter = spec.tcb_grace_s.is_some() && spec.tcb_grace_s < facts.served_grace_s;
        let may_reboot =
            tcb_rule(spec, facts) == Tcb::Any && spec.admits_outdated_hosts() && !is_shorter;
        ensure!(
            it.is_current || !it.is_demoted || may_reboot,
            "the host of node {node} lacks Intel's updates, so the node would not return from its restart. Have the host \
             updated and restart the CVM first, or set a period in `tcb-grace` that is no shorter than the last (docs/cluster/tcb-updates.md)"
        );
    }
    if facts.recovers {
        check_recovery(facts)?;
    } else if facts.has_data && !facts.restores {
        check_disks(spec, facts, is_rolling)?;
    }
    if is_rolling {
        check_gateways(spec, facts)?;
    }
    Ok(())
}

fn count(facts: &Facts, test: fn(&NodeFacts) -> bool) -> u64 {
    facts.nodes.values().filter(|it| test(it)).count() as u64
}

fn check_recovery(facts: &Facts) -> Result<()> {
    ensure!(
        facts.has_data && !facts.has_leader,
        "--recover is only for a cluster that has run, and can no longer elect a leader. Repeat the command without it"
    );
    ensure!(
        facts.omitted_logs.is_empty(),
        "the recovery would leave out {}, which may have the latest log. Put each host that works back into the \
         file, and declare the other CVMs lost with --absent. To give up their writes, pass --discard-newer-writes",
        facts.omitted_logs.join(" and ")
    );
    ensure!(
        count(facts, |it| !it.lacks_log) > 0,
        "no node has a log to continue from. Pass --restore instead of --recover"
    );
    Ok(())
}

fn check_disks(spec: &Spec, facts: &Facts, is_rolling: bool) -> Result<()> {
    let replaced = count(facts, |it| it.is_replacement);
    let emptied = replaced.min(if is_rolling { 1 } else { u64::MAX });
    let members = count(facts, |it| it.is_replacement || it.exists);
    if emptied == 0 {
        return Ok(());
    }
    ensure!(
        facts.has_leader || 2 * replaced < members,
        "the cluster has no leader, and too few nodes would keep their disks to elect one. If the other disks are \
         lost for good, pass --recover. If all are, pass --restore (docs/cluster/recover.md)"
    );
    ensure!(
        2 * emptied < members,
        "a node on a new host starts with an empty disk, and too few other nodes would keep the data. Replace one \
         node at a time, in a cluster of at least three"
    );
    let stale = spec.rollback_tolerance().unwrap_or(1);
    ensure!(
        is_rolling || (members - emptied).saturating_sub(stale) >= members.div_ceil(2),
        "after a restart of all nodes, too few would have a disk to elect a leader. Change `host` in a separate run, \
         without --restart-all. If the old host is gone, {RENUMBER}"
    );
    Ok(())
}

/// A node dials only the gateways that it was started with.
fn check_gateways(spec: &Spec, facts: &Facts) -> Result<()> {
    let served = &facts.served_gateways;
    let moving = Vec::from_iter(facts.nodes.iter().filter(|(node, it)| {
        !it.is_current
            && served
                .get(*node)
                .is_some_and(|old| *old != spec.nodes[*node].gateway)
    }));
    for &(node, it) in &moving {
        ensure!(
            it.is_replacement,
            "node {node} has another `gateway`, which all nodes must learn at once. Pass --restart-all"
        );
        ensure!(
            served
                .values()
                .any(|known| *known == spec.nodes[node].gateway),
            "the other nodes could not reach node {node} behind its new `gateway`. Undo the change, and {RENUMBER}"
        );
    }
    ensure!(
        moving.len() < 2,
        "several nodes move to another `gateway`. Move one in each run"
    );
    Ok(())
}
