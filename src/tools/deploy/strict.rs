//! Decides when the nodes sign strictly, and when the clients' policies rely on that to survive a compromised node.
//!
//! Both begin with four or six voters, and last until the file has `strict-signing = false`. The odd number of voters
//! during a replacement therefore changes neither the nodes' compose file nor an application's.

use super::cluster::Cluster;
use super::file::{Setting, Spec};
use super::journal::{Folder, Journal};
use super::{changes, following, nodes};
use anyhow::{Context, Result, ensure};
use synod_attest::measured_switch;
use synod_proof::strict::quorum;

const OPTION: &str = "strict-signing";
/// Nodes that do not support this feature level sign under new voters without a confirmation.
const LEVEL_MIN: u8 = 6;

fn is_even(spec: &Spec) -> bool {
    spec.nodes.len() >= 4 && spec.nodes.len().is_multiple_of(2)
}

fn is_on(spec: &Spec) -> bool {
    matches!(
        spec.setting(OPTION).map(synod_input::boolean),
        Some(Ok(true))
    )
}

fn turn_on(spec: &mut Spec) {
    spec.settings.retain(|it| it.name != OPTION);
    let setting = Setting {
        line: 0,
        is_policy: false,
        name: OPTION.to_owned(),
        // The same text as for a line in the file, so that adding the line is no upgrade.
        value: "true".into(),
    };
    spec.settings.insert(0, setting);
}

/// The default of a new cluster, and of an upgrade.
pub(super) fn by_default(spec: &mut Spec) {
    if is_even(spec) && spec.setting(OPTION).is_none() {
        turn_on(spec);
    }
}

/// Keeps the option of a running cluster, and applies the default if its number of nodes changes.
pub(super) fn continue_from(spec: &mut Spec, folder: &Folder, journal: &Journal) -> Result<()> {
    let Some((served, json)) = journal
        .served
        .as_ref()
        .zip(changes::served(folder, journal)?)
    else {
        return Ok(());
    };
    if spec.setting(OPTION).is_none() && measured_switch(&json, OPTION) {
        turn_on(spec);
    } else if served.gateways.len() != spec.nodes.len() {
        by_default(spec);
    }
    // The applications must stop asking for strict signers before the nodes stop being such.
    spec.defers_plain_signing = journal.survives_compromised_node && !is_on(spec);
    if spec.defers_plain_signing {
        turn_on(spec);
    }
    ensure!(
        !keeps_protection(spec, journal) || spec.nodes.len() >= 3,
        "the applications need three signers. Keep three nodes, or first deploy with strict-signing = false in [options]"
    );
    Ok(())
}

fn keeps_protection(spec: &Spec, journal: &Journal) -> bool {
    journal.survives_compromised_node && !spec.defers_plain_signing
}

fn may_protect(spec: &Spec, journal: &Journal) -> bool {
    keeps_protection(spec, journal) || is_on(spec) && is_even(spec) && !spec.defers_plain_signing
}

/// Records whether the policies get the protection. Call it once all nodes serve.
pub(super) async fn record(cluster: &mut Cluster<'_>) -> Result<()> {
    let mut survives = may_protect(cluster.spec, &cluster.journal);
    if survives {
        let leader = nodes::leader(cluster.folder, &cluster.journal).await?;
        let supported = leader.upgrade_status().await?.supported_level;
        survives = survives_at(supported, &cluster.journal)?;
    }
    cluster.journal.survives_compromised_node = survives;
    Ok(())
}

/// Whether strict voters that all support this feature level give the protection. It fails if they would end it.
fn survives_at(supported: Option<u8>, journal: &Journal) -> Result<bool> {
    if journal.survives_compromised_node {
        ensure!(
            supported.is_none_or(|it| it >= LEVEL_MIN),
            "the applications no longer survive a compromised node, because the nodes' release is too old. Upgrade \
             `image`, or set strict-signing = false in [options]"
        );
        return Ok(true);
    }
    let survives = supported.context("a voter has not reported its release")? >= LEVEL_MIN;
    if !survives {
        synod_command::output::warn(
            "warning: the applications still trust every node, because the nodes' release is too old. Upgrade `image`",
        );
    }
    Ok(survives)
}

/// The processors that must sign for this many voters.
pub(super) fn signer_quorum(cluster: &Cluster<'_>, voters: usize) -> usize {
    match keeps_protection(cluster.spec, &cluster.journal) {
        true => quorum(voters),
        false => voters / 2 + 1,
    }
}

/// The task for applications that this command does not deploy, if the plan changes what their policy must ask for.
pub(super) fn task(cluster: &Cluster<'_>) -> Option<String> {
    let (dir, policy) = (cluster.folder.path.display(), following::POLICY);
    let purpose = match (
        cluster.journal.survives_compromised_node,
        may_protect(cluster.spec, &cluster.journal),
    ) {
        (false, true) => "Only then do they survive a compromised node",
        (true, false) => "Then repeat this command, which turns strict signing off",
        (true, true) | (false, false) => return None,
    };
    let task = format!(
        "Give the new {dir}/{policy} to the applications that you deploy yourself. {purpose}."
    );
    following::is_wanted(cluster.spec, &cluster.journal).then_some(task)
}

/// The plan's line about the voters.
pub(super) fn describe(spec: &Spec, journal: &Journal) -> String {
    let voters = spec.nodes.len();
    let state = match (may_protect(spec, journal), is_even(spec)) {
        (true, _) if !following::is_wanted(spec, journal) => {
            "applications TRUST EVERY NODE, because their policy is pinned. With clients = \"follow\", they survive one \
            that is compromised."
                .to_owned()
        }
        (true, true) => "applications survive one compromised node, unless they run on its processor.".to_owned(),
        (true, false) => format!(
            "applications survive one compromised node, but stop unless {} voters run. Return to four or six, or set \
             strict-signing = false.",
            quorum(voters)
        ),
        (false, _) if spec.defers_plain_signing => {
            "applications will TRUST EVERY NODE. The nodes keep strict-signing until the next run.".to_owned()
        }
        (false, true) => "applications TRUST EVERY NODE. With strict-signing = true in [options], they survive one \
            that is compromised."
            .to_owned(),
        (false, false) => "applications TRUST EVERY NODE. Four or six voters survive one that is compromised.".to_owned(),
    };
    format!("voters     {voters}: {state}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::{self, Clients, Kind};

    #[test]
    fn the_plan_promises_the_protection_only_to_applications_that_follow() {
        let mut spec = file::parse(file::template(Kind::Simulator).as_bytes()).unwrap();
        by_default(&mut spec);
        assert!(!describe(&spec, &Journal::default()).contains("TRUST EVERY NODE"));
        spec.clients = Some(Clients::Pinned);
        let line = describe(&spec, &Journal::default());
        assert!(
            line.contains("TRUST EVERY NODE") && line.contains("pinned"),
            "{line}"
        );
    }

    #[test]
    fn an_older_release_neither_starts_the_protection_nor_ends_it_silently() {
        let (levels, mut journal) = ([None, Some(5), Some(6)], Journal::default());
        assert_eq!(
            levels.map(|it| survives_at(it, &journal).ok()),
            [None, Some(false), Some(true)]
        );
        journal.survives_compromised_node = true;
        assert_eq!(
            levels.map(|it| survives_at(it, &journal).ok()),
            [Some(true), None, Some(true)]
        );
    }
}
