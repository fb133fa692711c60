//! Chooses the steps for one application from what exists. It does no I/O.

use crate::plan::Tcb;
use std::collections::{BTreeMap, BTreeSet};
use synod_api::types::AppDecision;
use synod_chain::pinned::Entry;

#[derive(Default)]
pub(super) struct Facts {
    pub needs_contract: bool,
    pub needs_registration: bool,
    /// What the app contract must allow, and does not.
    pub missing: BTreeSet<Entry>,
    /// What it allows for earlier versions and hosts.
    pub outdated: BTreeSet<Entry>,
    /// The rule to set, if the contract has another.
    pub tcb: Option<Tcb>,
    /// The decision that the cluster lacks.
    pub admission: Option<AppDecision>,
    pub copies: BTreeMap<u64, Copy>,
    /// The names of its CVMs on hosts that have left the file.
    pub retired: Vec<String>,
    /// Whether it has served since its last change, and still does.
    pub has_served: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copy {
    Missing,
    /// It needs another compose file, other variables or another size.
    Outdated,
    Stopped,
    Current,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    DeployContract,
    Register,
    Allow(Entry),
    SetTcbRule(Tcb),
    Admit,
    Create(u64),
    Start(u64),
    /// The order is decided when the step runs, because another copy may serve by then.
    Update(Vec<u64>),
    AwaitService,
    Delete(String),
    Withdraw(Entry),
}

impl Facts {
    fn hosts_with(&self, state: Copy) -> impl Iterator<Item = u64> {
        self.copies
            .iter()
            .filter(move |it| *it.1 == state)
            .map(|it| *it.0)
    }

    pub(super) fn changed_hosts(&self) -> impl Iterator<Item = u64> {
        self.hosts_with(Copy::Missing)
            .chain(self.hosts_with(Copy::Outdated))
    }
}

/// No CVM is paid for before the admission. Old CVMs and hashes go last, once the new ones serve.
pub(super) fn plan(facts: &Facts) -> Vec<Step> {
    let mut steps = Vec::from_iter(facts.needs_contract.then_some(Step::DeployContract));
    steps.extend(facts.needs_registration.then_some(Step::Register));
    steps.extend(facts.missing.iter().copied().map(Step::Allow));
    steps.extend(facts.tcb.map(Step::SetTcbRule));
    steps.extend(facts.admission.as_ref().map(|_| Step::Admit));
    steps.extend(facts.hosts_with(Copy::Missing).map(Step::Create));
    steps.extend(facts.hosts_with(Copy::Stopped).map(Step::Start));
    let outdated = Vec::from_iter(facts.hosts_with(Copy::Outdated));
    steps.extend((!outdated.is_empty()).then_some(Step::Update(outdated)));
    let changes_copies =
        facts.copies.values().any(|it| *it != Copy::Current) || !facts.retired.is_empty();
    steps.extend((changes_copies || !facts.has_served).then_some(Step::AwaitService));
    steps.extend(facts.retired.iter().cloned().map(Step::Delete));
    steps.extend(facts.outdated.iter().copied().map(Step::Withdraw));
    steps
}

/// Withdraws the rejected version's hash before the wait, because the old version may need a restore before it serves.
pub(super) fn plan_revert(facts: &Facts) -> Vec<Step> {
    let mut steps = plan(facts);
    if facts.retired.is_empty() {
        steps.sort_by_key(|it| *it == Step::AwaitService);
    }
    steps
}

impl Step {
    /// An upper estimate. It is zero for a step that sends no transaction.
    pub(super) fn gas(&self) -> u128 {
        use crate::plan::Step as OfNodes;
        match self {
            Self::DeployContract => OfNodes::DeployContract.gas(),
            Self::Register | Self::Allow(_) | Self::SetTcbRule(_) | Self::Withdraw(_) => {
                OfNodes::Register.gas()
            }
            Self::Admit
            | Self::Create(_)
            | Self::Start(_)
            | Self::Update(_)
            | Self::AwaitService
            | Self::Delete(_) => 0,
        }
    }

    pub(super) fn describe(&self) -> String {
        let named = |entry: &Entry| match entry {
            Entry::Compose(hash) => format!("compose hash {hash}"),
            Entry::Image(hash) => format!("OS image {hash}"),
            Entry::Device(hash) => format!("processor {hash}"),
        };
        match self {
            Self::DeployContract => "deploy the app contract".to_owned(),
            Self::Register => "register it with the KMS".to_owned(),
            Self::Allow(entry) => format!("allow {}", named(entry)),
            Self::SetTcbRule(Tcb::Any) => {
                "let the KMS give keys at any TCB status (`tcb-grace`)".to_owned()
            }
            Self::SetTcbRule(Tcb::UpToDate) => {
                "let the KMS give keys only to hosts that are up to date".to_owned()
            }
            Self::Admit => "admit it to the cluster with that quota".to_owned(),
            Self::Create(host) => format!("create the copy on host {host}"),
            Self::Start(host) => format!("start the copy on host {host}"),
            Self::Update(hosts) => {
                let hosts = Vec::from_iter(hosts.iter().map(u64::to_string)).join(", ");
                format!("update the copies on these hosts, the serving one last: {hosts}")
            }
            Self::AwaitService => "wait until one copy serves, and the others stand by".to_owned(),
            Self::Delete(name) => format!("delete CVM {name}"),
            Self::Withdraw(entry) => format!("withdraw {}", named(entry)),
        }
    }
}
