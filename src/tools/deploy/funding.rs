//! Works out how long the nodes' ether lasts at today's fees, and what a plan sends to them. It does no I/O.
//!
//! The leader pays for all anchors, and any node can lead for months. So each wallet is measured as the leader's.

use super::file::{DEVELOPMENT_CHAIN, FUND_DEFAULT_WEI, Fund, LIFETIME_S, Spec};
use super::plan::{Facts, NodeFacts, Step};
use anyhow::{Result, ensure};
use synod_chain::{Rates, in_ether};
use synod_wire::Address;

/// What `--top-up` pays for.
pub(super) const TOP_UP_DAYS: u64 = 90;
/// With `anchor-pause`, an empty wallet stops writes. So each must last this long when the option is turned on.
const PAUSE_DAYS_MIN: u64 = 30;
const PAUSE_DAYS_MIN_IN_DEVELOPMENT: u64 = 1;
/// The nodes' default for `gas-budget`: 0.1 ether.
const BUDGET_DEFAULT_WEI: u128 = 10_u128.pow(17);
/// `--yes` confirms at most 1 ether for a node if the endpoints' fees decide the amount.
const UNATTENDED_WEI_MAX: u128 = 10_u128.pow(18);
const ANCHOR_INTERVAL_DEFAULT_S: u64 = 3_600;

/// What a node spends.
#[derive(Clone, Copy)]
pub(super) struct Upkeep {
    leader_day_wei: u128,
    follower_day_wei: u128,
    reserve_wei: u128,
}

impl Upkeep {
    pub(super) fn new(spec: &Spec, rates: &Rates) -> Self {
        let seconds = |name| spec.seconds(name);
        let interval_s = seconds("anchor-interval").unwrap_or(ANCHOR_INTERVAL_DEFAULT_S);
        let lifetime_s = seconds("max-age-s").map_or(LIFETIME_S, |it| it.min(LIFETIME_S));
        let renewals_wei = rates.renewals_wei(1, lifetime_s);
        let anchors_wei = rates.anchors_wei(1, interval_s, spec.nodes.len() as u64);
        Self {
            leader_day_wei: renewals_wei.saturating_add(anchors_wei),
            follower_day_wei: renewals_wei,
            reserve_wei: rates.reserve_wei(lifetime_s),
        }
    }

    /// What lasts a leader so many days, and leaves the reserve. It is rounded up to two digits.
    pub(super) fn wei_for(&self, days: u64) -> u128 {
        let spent_wei = self.leader_day_wei.saturating_mul(days.into());
        let wei = spent_wei.saturating_add(self.reserve_wei);
        let unit = 10_u128.pow(wei.checked_ilog10().unwrap_or(0).saturating_sub(1));
        wei.div_ceil(unit).saturating_mul(unit)
    }

    fn lasts(&self, balance_wei: u128, days: u64) -> bool {
        balance_wei >= self.leader_day_wei.saturating_mul(days.into())
    }

    fn describe(&self, balance_wei: u128) -> String {
        let days = |day_wei| balance_wei.checked_div(day_wei);
        let (Some(leader), Some(follower)) =
            (days(self.leader_day_wei), days(self.follower_day_wei))
        else {
            return "gas is free".to_owned();
        };
        format!("{leader} days as the leader, or {follower} as a follower")
    }
}

/// What an adoption fills a wallet up to.
pub(super) fn adoption_wei(spec: &Spec, upkeep: &Upkeep, tops_up: bool) -> u128 {
    let wei = match spec.fund {
        Fund::Wei(wei) => wei,
        // Fees can be near zero for a while.
        Fund::Days(days) => upkeep.wei_for(days).max(FUND_DEFAULT_WEI),
    };
    match tops_up && !upkeep.lasts(wei, TOP_UP_DAYS) {
        true => upkeep.wei_for(TOP_UP_DAYS),
        false => wei,
    }
}

/// The payments of `--top-up`. A node whose adoption is yet to be paid gets its funds that way, and may have a new wallet
/// by then. So may every node after a change of keys.
pub(super) fn top_ups(
    spec: &Spec,
    facts: &Facts,
    steps: &[Step],
    upkeep: &Upkeep,
    owner: Address,
) -> Vec<Step> {
    let rotates = steps.contains(&Step::AwaitRefunds);
    let payments = facts.nodes.iter().filter_map(|(&node, it)| {
        let (wallet, balance_wei) = it.wallet?;
        let is_ours = spec.nodes[&node].owner.is_none_or(|it| it == owner);
        let adoption_pays = steps.contains(&Step::Adopt(node)) && (rotates || !it.is_funded);
        let is_due = !upkeep.lasts(balance_wei, TOP_UP_DAYS) && !adoption_pays;
        let wei = upkeep.wei_for(TOP_UP_DAYS).saturating_sub(balance_wei);
        (is_ours && is_due).then_some(Step::TopUp { node, wallet, wei })
    });
    payments.collect()
}

/// Fails if `anchor-pause` would soon stop writes, because a leader's budget or wallet cannot pay for the anchors.
pub(super) fn check_pause(
    spec: &Spec,
    facts: &Facts,
    steps: &[Step],
    upkeep: &Upkeep,
) -> Result<()> {
    // Once a node has the option, a rise of the fees must not block the rest of the deployment.
    if facts
        .nodes
        .values()
        .any(|it| it.is_current && it.wallet.is_some())
    {
        return Ok(());
    }
    let budget_wei = spec.setting("gas-budget").and_then(synod_chain::ether);
    let needed_wei = upkeep.leader_day_wei.saturating_mul(2);
    ensure!(
        budget_wei.unwrap_or(BUDGET_DEFAULT_WEI) >= needed_wei,
        "at today's fees the anchors need more than their half of `gas-budget`, and writes stop without anchors. Raise \
         gas-budget in [options] to more than {} ether, or set a longer anchor-interval",
        in_ether(needed_wei)
    );
    let days = match spec.chain_id {
        DEVELOPMENT_CHAIN => PAUSE_DAYS_MIN_IN_DEVELOPMENT,
        _ => PAUSE_DAYS_MIN,
    };
    for (&node, it) in &facts.nodes {
        let advice = match spec.nodes[&node].owner {
            _ if steps.contains(&Step::Adopt(node)) => format!("Write fund = \"{TOP_UP_DAYS}d\""),
            None => "Pass --top-up".to_owned(),
            Some(_) => format!("Send it ether with `synod contract fund {node}`"),
        };
        ensure!(
            balance_after(spec, steps, node, it).is_none_or(|wei| upkeep.lasts(wei, days)),
            "at today's fees node {node} could pay for the anchors of less than {days} days, and writes stop without \
             anchors. {advice}"
        );
    }
    Ok(())
}

/// What the node's wallet holds once the steps are taken. `None` if the node does not show its wallet.
fn balance_after(spec: &Spec, steps: &[Step], node: u64, facts: &NodeFacts) -> Option<u128> {
    if steps.contains(&Step::Adopt(node)) && !facts.is_funded {
        return Some(spec.fund_wei);
    }
    let added_wei = steps.iter().find_map(|step| match *step {
        Step::TopUp { node: to, wei, .. } if to == node => Some(wei),
        _ => None,
    });
    Some(facts.wallet?.1.saturating_add(added_wei.unwrap_or(0)))
}

/// Refuses a large amount that neither the file states nor a person has seen.
pub(super) fn check_unattended(spec: &Spec, steps: &[Step]) -> Result<()> {
    let computed = steps.iter().map(|step| match step {
        Step::TopUp { wei, .. } => *wei,
        Step::Adopt(_) if spec.fund != Fund::Wei(spec.fund_wei) => spec.fund_wei,
        _ => 0,
    });
    let wei = computed.max().unwrap_or(0);
    ensure!(
        wei <= UNATTENDED_WEI_MAX,
        "at today's fees a node would get {} ether, and --yes confirms at most {}. Confirm without --yes, or state the \
         amount in ether: in `fund`, or with `synod contract fund`",
        in_ether(wei),
        in_ether(UNATTENDED_WEI_MAX)
    );
    Ok(())
}

/// A line for each node, with its balance after `steps`, and the offer if that is short.
pub(super) fn describe(spec: &Spec, facts: &Facts, steps: &[Step], upkeep: &Upkeep) -> Vec<String> {
    let (mut lines, mut lacking_wei) = (Vec::new(), 0_u128);
    for (&node, it) in &facts.nodes {
        let Some(balance_wei) = balance_after(spec, steps, node, it) else {
            lines.push(format!(
                "node {node}: unknown, so it gets no top-up. It must answer, and be adopted"
            ));
            continue;
        };
        let (ether, days) = (in_ether(balance_wei), upkeep.describe(balance_wei));
        lines.push(format!("node {node}: {ether} ether, {days}"));
        if !upkeep.lasts(balance_wei, TOP_UP_DAYS) {
            lacking_wei = lacking_wei.saturating_add(upkeep.wei_for(TOP_UP_DAYS) - balance_wei);
        }
    }
    lines.push("These days assume today's fees, constant writes and no restarts.".to_owned());
    if lacking_wei > 0 {
        lines.push(format!(
            "{TOP_UP_DAYS} days for each node take {} ether more. Add --top-up to send it to the nodes that you own.",
            in_ether(lacking_wei)
        ));
    }
    lines
}

#[cfg(test)]
mod tests;
