//! Works out the steps from what exists to what the deployment file describes. It does no I/O.

mod refusals;
#[cfg(test)]
mod tests;

pub(super) use refusals::PHALA_CANNOT_ROTATE;

use super::file::Spec;
use anyhow::{Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use synod_api::types::Quotas;
use synod_chain::in_ether;
use synod_chain::pinned::Entry;
use synod_wire::Address;

/// From this feature level on, five voters keep their writes through a reorganisation while one of them restarts.
const RESTART_LEVEL: u8 = 5;

/// What the chain, the provider and the nodes show. The default is a cluster that does not exist.
#[derive(Default)]
pub(super) struct Facts {
    pub has_contract: bool,
    pub has_anchor: bool,
    pub is_registered: bool,
    pub minted: u64,
    pub founders: u64,
    /// The cluster has had a leader.
    pub has_data: bool,
    pub has_leader: bool,
    /// The cluster's feature level, and the highest that all voters support. `None` unless all of them answer.
    pub levels: Option<(u8, u8)>,
    /// `--restore`: every disk is lost.
    pub restores: bool,
    /// `--recover`: too many disks are lost to elect a leader.
    pub recovers: bool,
    /// CVMs that a recovery would not ask, although their disks may still exist. Any of them may have the latest log.
    pub omitted_logs: Vec<String>,
    pub delay_s: u64,
    /// The delay that the nodes apply, once all of them have served.
    pub served_delay_s: Option<u32>,
    pub allows_compose: bool,
    /// The entries of the contract's lists that the file needs.
    pub allowed: BTreeSet<Entry>,
    /// Those that only an earlier file needed.
    pub outdated: BTreeSet<Entry>,
    /// Like `outdated`, but no CVM was given them.
    pub withdrawn: BTreeSet<Entry>,
    /// Each node's gateway when all of them last served.
    pub served_gateways: BTreeMap<u64, String>,
    /// The file names another KMS contract than at the last run.
    pub has_other_kms: bool,
    pub root: Root,
    pub tcb: Tcb,
    /// `tcb` could not be read, and this command may have changed it.
    pub tcb_is_unknown: bool,
    /// `tcb-grace` when all nodes last served.
    pub served_grace_s: Option<u64>,
    /// The nodes last served under other keys of the KMS.
    pub kms_changed: bool,
    pub nodes: BTreeMap<u64, NodeFacts>,
    /// Applications may have a policy that follows the contract.
    pub has_followers: bool,
    /// The nodes that last served on a host that the file no longer names, and do not serve now.
    pub lost_hosts: usize,
    /// CVMs that the file no longer describes.
    pub retired: Vec<String>,
    /// Applications that the owner has admitted or removed. While no leader answers, those of the last run.
    pub decided_apps: BTreeSet<Address>,
    /// See `quotas::changes`.
    pub quota_changes: [Option<u64>; 3],
}

/// What the contract knows of the KMS's current root.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Root {
    #[default]
    Accepted,
    Proposed,
    Unknown,
}

/// The TCB statuses at which the contract lets the KMS release keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Tcb {
    #[default]
    UpToDate,
    Any,
}

#[derive(Clone, Copy, Default)]
pub(super) struct NodeFacts {
    pub exists: bool,
    pub is_stopped: bool,
    pub is_current: bool,
    pub is_adopted: bool,
    /// The contract shows an adoption of its current wallet, so no further one is paid.
    pub is_funded: bool,
    /// The wallet that it reports, with its balance, if the contract shows that wallet's adoption.
    pub wallet: Option<(Address, u128)>,
    /// It has left, or an owner has ended its adoption.
    pub is_deactivated: bool,
    /// Its host lacks Intel's updates, and the node runs only thanks to a grace period.
    pub is_demoted: bool,
    /// It has not caught up since this command booted it.
    pub is_booting: bool,
    /// It takes over the token from another CVM, with an empty disk.
    pub is_replacement: bool,
    /// It has no CVM, or reports an empty disk.
    pub lacks_log: bool,
    pub serves: bool,
    pub leads: bool,
    /// It cannot reach the chain, so it could not admit another node that restarts.
    pub lacks_chain: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    DeployContract,
    DeployAnchor,
    Register,
    Mint(u64),
    AllowCompose,
    Allow(Entry),
    SetTcbRule(Tcb),
    AwaitDelay,
    AwaitClients,
    AwaitKms,
    RaiseLevel(u8),
    ProposeRoot,
    AcceptRoot,
    AwaitRefunds,
    Create(u64),
    Start(u64),
    AwaitQuorum(u64),
    Update(u64),
    Adopt(u64),
    TopUp {
        node: u64,
        wallet: Address,
        wei: u128,
    },
    CheckBackup,
    Restore,
    Recover,
    Join(u64),
    Publish,
    SetQuotas([Option<u64>; 3]),
    Admit(Address),
    Delete(String),
    Remove(Entry),
    SetDelay(u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Restarts {
    OneAtATime,
    AllAtOnce,
}

pub(super) fn plan(spec: &Spec, facts: &Facts, restarts: Restarts) -> Result<Vec<Step>> {
    let rotates = facts.root != Root::Accepted || facts.kms_changed;
    let is_rolling = facts.served_delay_s.is_some() && restarts == Restarts::OneAtATime;
    refusals::check(spec, facts, rotates, is_rolling)?;
    // A withdrawn hash would start to count while its successor still waits.
    let mut steps = Vec::from_iter(facts.withdrawn.iter().copied().map(Step::Remove));
    steps.extend(on_chain(spec, facts)?);
    if facts.nodes.values().any(|it| !it.is_current) {
        steps.push(Step::AwaitDelay);
    }
    steps.extend(awaits_clients(facts).then_some(Step::AwaitClients));
    // This wait is long, so it comes before a rotation stops the nodes.
    let boots = facts
        .nodes
        .values()
        .any(|it| !it.is_current || it.is_stopped);
    steps.extend((boots && spec.kms_contract.is_some()).then_some(Step::AwaitKms));
    steps.extend(raises_level(spec, facts).then_some(Step::RaiseLevel(RESTART_LEVEL)));
    steps.extend((facts.root == Root::Unknown).then_some(Step::ProposeRoot));
    steps.extend((facts.root != Root::Accepted).then_some(Step::AcceptRoot));
    steps.extend(rotates.then_some(Step::AwaitRefunds));
    steps.extend(on_nodes(facts, rotates, is_rolling));
    steps.push(Step::Publish);
    steps.extend(facts.outdated.iter().copied().map(Step::Remove));
    // The delay is the last transaction, so that a mistake in the first deployment can be corrected at once.
    let restored = steps.iter().find_map(|step| match step {
        Step::SetDelay(delay_s) => Some(u64::from(*delay_s)),
        _ => None,
    });
    if restored.unwrap_or(facts.delay_s) != u64::from(spec.delay_s) {
        steps.push(Step::SetDelay(spec.delay_s));
    }
    // A host can make these fail, so no transaction waits for them.
    steps
        .extend((facts.quota_changes != [None; 3]).then_some(Step::SetQuotas(facts.quota_changes)));
    let apps = BTreeSet::from_iter(spec.apps.iter().copied());
    steps.extend(
        apps.difference(&facts.decided_apps)
            .copied()
            .map(Step::Admit),
    );
    steps.extend(facts.retired.iter().cloned().map(Step::Delete));
    Ok(steps)
}

/// Whether the cluster rises to [`RESTART_LEVEL`] before its nodes restart. An image that authenticates its variables
/// supports that level. Any other may be an earlier release, to which the owner is going back.
fn raises_level(spec: &Spec, facts: &Facts) -> bool {
    let restarts = facts.nodes.values().any(|it| it.exists && !it.is_current);
    let stays_supported =
        spec.variables.secret.is_some() && spec.setting("max-feature-level").is_none();
    let can_rise = |(level, supported)| level < RESTART_LEVEL && RESTART_LEVEL <= supported;
    restarts && stays_supported && facts.levels.is_some_and(can_rise)
}

/// A following client does not count a new processor until its delay ends. A node on it would take the place of one that
/// counts, or raise the majority. Only the successor of a lost host does neither, and the cluster needs it at once.
fn awaits_clients(facts: &Facts) -> bool {
    let newcomers = facts.nodes.iter().filter(|(node, it)| {
        it.is_replacement || !it.is_adopted && !facts.served_gateways.contains_key(*node)
    });
    facts.has_followers && newcomers.count() > facts.lost_hosts
}

/// A restarted node applies its new delay to the hashes that its peers still run, so those must be this old first.
pub(super) fn raised_delay_s(spec: &Spec, facts: &Facts, restarts: Restarts) -> Option<u32> {
    let mixes_versions = restarts == Restarts::OneAtATime && spec.nodes.len() > 1;
    (mixes_versions && spec.delay_s > facts.served_delay_s?).then_some(spec.delay_s)
}

fn on_chain(spec: &Spec, facts: &Facts) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    steps.extend((!facts.has_contract).then_some(Step::DeployContract));
    steps.extend((!facts.has_anchor).then_some(Step::DeployAnchor));
    steps.extend((spec.kms_contract.is_some() && !facts.is_registered).then_some(Step::Register));
    for (next, (&node, _)) in (facts.minted + 1..).zip(spec.nodes.range(facts.minted + 1..)) {
        ensure!(
            node == next,
            "the next token is {next}. Rename [node.{node}] to [node.{next}]"
        );
        steps.push(Step::Mint(node));
    }
    let image = Entry::Image(spec.os_image_hash);
    if !(facts.allows_compose && facts.allowed.contains(&image)) {
        // With a shorter delay in the contract, a node would restart before its peers admit it.
        let longer = facts
            .served_delay_s
            .filter(|it| u64::from(*it) > facts.delay_s);
        steps.extend(longer.map(Step::SetDelay));
    }
    steps.extend((!facts.allows_compose).then_some(Step::AllowCompose));
    steps.extend(
        hardware(spec)
            .difference(&facts.allowed)
            .copied()
            .map(Step::Allow),
    );
    // The rule can be read only once the lists have entries, so a repeat would not notice an earlier step.
    let tcb = tcb_rule(spec, facts);
    let differs = tcb != facts.tcb || facts.tcb_is_unknown && spec.tcb_grace_s.is_some();
    steps.extend(differs.then_some(Step::SetTcbRule(tcb)));
    Ok(steps)
}

/// The contract's rule after the plan. Only `tcb-grace` changes that of an existing cluster.
pub(super) fn tcb_rule(spec: &Spec, facts: &Facts) -> Tcb {
    match spec.tcb_grace_s {
        Some(0) => Tcb::UpToDate,
        Some(_) => Tcb::Any,
        None if !facts.has_data && spec.kms_contract.is_some() && spec.admits_outdated_hosts() => {
            Tcb::Any
        }
        None => facts.tcb,
    }
}

/// The OS image and the processors that the file names.
pub(super) fn hardware(spec: &Spec) -> BTreeSet<Entry> {
    let devices = spec.nodes.values().map(|it| Entry::Device(it.device));
    devices.chain([Entry::Image(spec.os_image_hash)]).collect()
}

fn on_nodes(facts: &Facts, rotates: bool, is_rolling: bool) -> Vec<Step> {
    let mut nodes = Vec::from_iter(&facts.nodes);
    // Members that are down go first, and the leader is the last. New nodes then find peers that know their gateway.
    nodes.sort_by_key(|(_, it)| {
        (
            !it.exists && !it.is_replacement,
            !it.is_booting,
            it.serves,
            // The change may repair a node without the chain, and the others cannot restart before it.
            !it.lacks_chain,
            it.leads != it.lacks_chain,
        )
    });
    let mut steps = Vec::new();
    for (&node, it) in nodes {
        let before = steps.len();
        let needs_quorum = is_rolling && !it.is_stopped;
        if !it.exists {
            steps.push(Step::Create(node));
        } else if !it.is_current {
            steps.extend(needs_quorum.then_some(Step::AwaitQuorum(node)));
            steps.push(Step::Update(node));
        } else if it.is_stopped {
            steps.push(Step::Start(node));
        }
        steps.extend((is_rolling && it.is_replacement).then_some(Step::AwaitQuorum(node)));
        let adopts_all = rotates || facts.restores || facts.recovers;
        steps.extend((adopts_all || !it.is_adopted).then_some(Step::Adopt(node)));
        if it.is_booting || steps.len() > before {
            steps.push(Step::Join(node));
        }
    }
    if facts.restores {
        steps.extend([Step::CheckBackup, Step::Restore]);
    }
    steps.extend(facts.recovers.then_some(Step::Recover));
    let is_down = facts
        .nodes
        .values()
        .all(|it| it.is_current && !it.serves && !it.is_replacement);
    // A node catches up only with a quorum, so whatever restores one comes before the first wait.
    steps.sort_by_key(|step| match step {
        Step::Start(node) | Step::Update(node) if facts.nodes[node].is_stopped => 0,
        Step::CheckBackup => 2,
        Step::Adopt(_) if !is_rolling || is_down => 3,
        Step::Restore | Step::Recover => 4,
        Step::Join(_) if !is_rolling || is_down => 5,
        _ => 1,
    });
    steps
}

fn describe_quotas(changes: [Option<u64>; 3]) -> String {
    let change =
        |(name, bytes): (&str, Option<u64>)| Some(format!("{name} to {} MiB", bytes? >> 20));
    let changes = Quotas::OPTIONS.into_iter().zip(changes).filter_map(change);
    format!(
        "set {}, without a restart",
        Vec::from_iter(changes).join(" and ")
    )
}

impl Step {
    pub(super) fn changes_cvm(&self) -> bool {
        matches!(self, Self::Create(_) | Self::Update(_))
    }

    pub(super) fn is_deployment(&self) -> bool {
        matches!(self, Self::DeployContract | Self::DeployAnchor)
    }

    /// An upper estimate. It is zero for a step that sends no transaction.
    pub(super) fn gas(&self) -> u128 {
        match self {
            Self::DeployContract => 12_000_000,
            Self::DeployAnchor => 2_500_000,
            Self::Mint(_) | Self::Adopt(_) => 250_000,
            Self::Register | Self::AllowCompose | Self::Allow(_) | Self::Remove(_) => 100_000,
            Self::ProposeRoot | Self::AcceptRoot | Self::SetDelay(_) | Self::SetTcbRule(_) => {
                100_000
            }
            Self::TopUp { .. } => 50_000,
            Self::Create(_)
            | Self::Start(_)
            | Self::Update(_)
            | Self::Delete(_)
            | Self::SetQuotas(_)
            | Self::RaiseLevel(_)
            | Self::Admit(_) => 0,
            Self::AwaitDelay
            | Self::AwaitClients
            | Self::AwaitKms
            | Self::AwaitRefunds
            | Self::AwaitQuorum(_)
            | Self::CheckBackup
            | Self::Restore
            | Self::Recover
            | Self::Join(_)
            | Self::Publish => 0,
        }
    }

    pub(super) fn describe(&self, spec: &Spec) -> String {
        let named = |entry: &Entry| match entry {
            Entry::Compose(hash) => format!("compose hash {hash}"),
            Entry::Image(hash) => format!("OS image {hash}"),
            Entry::Device(hash) => format!("processor {hash}"),
        };
        match self {
            Self::DeployContract => "deploy the membership contract".to_owned(),
            Self::DeployAnchor => "deploy the anchor contract".to_owned(),
            Self::Register => "register the app with the KMS".to_owned(),
            Self::Mint(node) => match spec.nodes[node].owner {
                Some(owner) => format!("mint token {node} to {owner}"),
                None => format!("mint token {node}"),
            },
            Self::AllowCompose => "allow the compose file".to_owned(),
            Self::Allow(entry) => format!("allow {}", named(entry)),
            Self::AwaitDelay => "wait for the upgrade delay, if one applies".to_owned(),
            Self::AwaitClients => {
                "wait until following clients accept the new processors, which takes the upgrade delay"
                    .to_owned()
            }
            Self::SetTcbRule(Tcb::Any) => "let the KMS release keys at ANY TCB status".to_owned(),
            Self::SetTcbRule(Tcb::UpToDate) => {
                "let the KMS release keys only to hosts with an up-to-date TCB".to_owned()
            }
            Self::AwaitKms => {
                "wait until the KMS, which reads the finalized block, would admit the CVMs"
                    .to_owned()
            }
            Self::RaiseLevel(level) => format!(
                "raise the cluster to feature level {level}: NO NODE CAN GO BACK to a release without it"
            ),
            Self::ProposeRoot => "propose the KMS's new root".to_owned(),
            Self::AcceptRoot => "accept that root: ALL NODES STOP".to_owned(),
            Self::Create(node) => format!(
                "create a CVM for node {node} on host {}",
                spec.nodes[node].host
            ),
            Self::AwaitRefunds => "wait until the nodes have returned their gas".to_owned(),
            Self::Start(node) => format!("start node {node}"),
            Self::AwaitQuorum(node) => format!("check that the cluster can spare node {node}"),
            Self::Update(node) => format!("update and restart node {node}, with its disk"),
            Self::Adopt(node) => format!(
                "verify and adopt node {node}, and fund it up to {} ether",
                in_ether(spec.fund_wei)
            ),
            Self::TopUp { node, wallet, wei } => format!(
                "send {} ether to wallet {wallet} of node {node}",
                in_ether(*wei)
            ),
            Self::CheckBackup => "let a node authenticate the backup, and check the disks".to_owned(),
            Self::Restore => {
                "RESTORE the backup, and accept the loss of all later writes".to_owned()
            }
            Self::Recover => {
                "RECOVER from the latest log, and accept the loss of writes that only the lost disks had".to_owned()
            }
            Self::Join(node) => format!("wait until node {node} has caught up"),
            Self::Publish => "verify the cluster, and write the clients' files".to_owned(),
            Self::SetQuotas(changes) => describe_quotas(*changes),
            Self::Admit(app) => {
                format!("admit application {app}, unless it was admitted or removed before")
            }
            Self::Delete(name) => format!("DELETE CVM {name} and its disk"),
            Self::Remove(entry) => format!("stop allowing {}", named(entry)),
            Self::SetDelay(delay_s) => format!("set the upgrade delay to {delay_s} s"),
        }
    }
}
