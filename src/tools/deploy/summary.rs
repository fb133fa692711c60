//! Shows a plan with its cost and its risks.

use super::cluster::Cluster;
use super::file::{Kind, Spec};
use super::following;
use super::funding::{self, Upkeep};
use super::plan::{self, Facts, Step, Tcb};
use anyhow::Result;
use std::collections::BTreeSet;
use synod_chain::in_ether;
use synod_command::say;

/// Upper estimates.
pub(super) struct Cost {
    pub deployments_wei: u128,
    pub calls_wei: u128,
    pub funds_wei: u128,
}

impl Cost {
    pub(super) fn of(cluster: &Cluster<'_>, facts: &Facts, steps: &[Step], fee_wei: u128) -> Self {
        let spec = cluster.spec;
        let is_ours = |node| spec.nodes[node].owner.is_none_or(|it| it == cluster.owner);
        let funded = steps.iter().filter(
            |it| matches!(it, Step::Adopt(node) if is_ours(node) && !facts.nodes[node].is_funded),
        );
        let (deployments, calls): (Vec<_>, Vec<_>) =
            steps.iter().partition(|it| it.is_deployment());
        let gas_wei =
            |steps: Vec<&Step>| fee_wei.saturating_mul(steps.into_iter().map(Step::gas).sum());
        let top_ups = steps.iter().map(|step| match step {
            Step::TopUp { wei, .. } => *wei,
            _ => 0,
        });
        let adoptions_wei = spec.fund_wei.saturating_mul(funded.count() as u128);
        Self {
            deployments_wei: gas_wei(deployments),
            calls_wei: gas_wei(calls),
            funds_wei: top_ups.fold(adoptions_wei, u128::saturating_add),
        }
    }

    fn gas_wei(&self) -> u128 {
        self.deployments_wei.saturating_add(self.calls_wei)
    }

    pub(super) fn total_wei(&self) -> u128 {
        self.gas_wei().saturating_add(self.funds_wei)
    }
}

pub(super) fn show(
    cluster: &Cluster<'_>,
    facts: &Facts,
    steps: &[Step],
    cost: &Cost,
    upkeep: &Upkeep,
    balance_wei: u128,
) -> Result<()> {
    let spec = cluster.spec;
    say!("cluster    {} on chain id {}", spec.name, spec.chain_id);
    say!(
        "owner      {} (balance {} ether)",
        cluster.owner,
        in_ether(balance_wei)
    );
    say!("KMS root   {}", cluster.kms.root);
    if let Some(release) = &cluster.release {
        say!(
            "contract   {}\ncompose    {}",
            release.contract,
            release.hash
        );
    }
    for change in super::changes::describe(cluster)? {
        say!("changes    {change}");
    }
    for (number, step) in (1..).zip(steps) {
        say!("{number:>4}. {}", step.describe(spec));
    }
    say!(
        "cost       up to {} ether for gas at the current fee, and {} ether for the nodes",
        in_ether(cost.gas_wei()),
        in_ether(cost.funds_wei)
    );
    for (index, line) in funding::describe(spec, facts, steps, upkeep)
        .iter()
        .enumerate()
    {
        say!("{:<11}{line}", if index == 0 { "gas" } else { "" });
    }
    say!("{}", super::strict::describe(spec, &cluster.journal));
    for line in following::describe(cluster)? {
        say!("{line}");
    }
    let created = steps
        .iter()
        .filter(|it| matches!(it, Step::Create(_)))
        .count();
    for task in super::by_hand::tasks(cluster, facts, steps)? {
        say!("by hand    {task}");
    }
    let anchors = super::defaults::describe(cluster)?.into_iter();
    for line in anchors.chain(super::variables::describe(cluster, facts, steps)?) {
        say!("{line}");
    }
    if spec.provider == Kind::Simulator {
        return Ok(());
    }
    say!(
        "CVMs       {created} new, {} in all ({}), billed by the provider",
        spec.nodes.len(),
        spec.size.join(" ")
    );
    let warnings = [
        (spec.provider == Kind::Phala && created > 0)
            .then_some("If Phala rotates its KMS's keys, these CVMs cannot boot again (docs/cluster/deploy.md)."),
        shares_gateway(spec).then_some("Some nodes share a gateway, and all of them stop when it does."),
        tcb_warning(spec, facts),
    ];
    for warning in warnings.into_iter().flatten() {
        say!("warning    {warning}");
    }
    Ok(())
}

fn shares_gateway(spec: &Spec) -> bool {
    BTreeSet::from_iter(spec.nodes.values().map(|it| &it.gateway)).len() < spec.nodes.len()
}

fn tcb_warning(spec: &Spec, facts: &Facts) -> Option<&'static str> {
    match (plan::tcb_rule(spec, facts), spec.admits_outdated_hosts()) {
        (Tcb::Any, true) => Some(
            "The grace period binds only nodes and clients. The KMS gives keys to a listed host at ANY TCB status, \
             until you set tcb-grace = \"none\".",
        ),
        (Tcb::Any, false) => Some(
            "The KMS gives keys to a listed host at ANY TCB status. Set tcb-grace = \"none\" to end that.",
        ),
        (Tcb::UpToDate, true) => Some(
            "[policy] admits hosts that lack Intel's updates, but their CVMs cannot reboot. Use `tcb-grace` instead \
             (docs/cluster/tcb-updates.md).",
        ),
        (Tcb::UpToDate, false) => None,
    }
}
