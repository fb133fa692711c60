//! The defaults that are part of the compose file: `anchor-pause`, `strict-signing` and authenticated variables.
//!
//! A cluster of an earlier release gets them with its next upgrade. Until then it keeps its compose file, so that a new
//! version of this command can repair the cluster without waiting for the upgrade delay.

use super::cluster::Cluster;
use super::file::{Setting, Spec};
use super::journal::{Folder, Journal};
use super::manifest::Format;
use super::release::{Kms, Release};
use super::{changes, quotas, secrets, strict};
use anyhow::Result;

const PAUSE: &str = "anchor-pause";
const RESERVE: &str = "anchor-reserve";

/// Completes `spec` with the defaults and the variables' secret. Returns the API token that the nodes are to get.
pub(super) fn apply(
    spec: &mut Spec,
    folder: &Folder,
    journal: &Journal,
    kms: &Kms,
) -> Result<String> {
    strict::continue_from(spec, folder, journal)?;
    let mut earlier = spec.clone();
    earlier
        .variables
        .is_wanted
        .get_or_insert(journal.secret_hash.is_some());
    if let Ok(api_token) = secrets::load(&mut earlier.variables, folder, journal)
        && is_served(&earlier, folder, journal, kms)?
    {
        *spec = earlier;
        return Ok(api_token);
    }
    strict::by_default(spec);
    spec.replaces_reserve = pause_by_default(spec);
    secrets::load(&mut spec.variables, folder, journal)
}

/// Whether the nodes last served this image with exactly these options.
fn is_served(spec: &Spec, folder: &Folder, journal: &Journal, kms: &Kms) -> Result<bool> {
    let served = changes::served(folder, journal)?;
    let (Some(served), Some(contract), Some(anchor)) = (served, &journal.contract, &journal.anchor)
    else {
        return Ok(false);
    };
    let mut spec = quotas::measured(spec, journal);
    // Those of release 0.3.0 may fail today's audit.
    spec.compose_keys.clear();
    let release = Release::new(
        &spec,
        Format::Current,
        kms,
        contract.parse()?,
        anchor.parse()?,
    );
    Ok(release.is_ok_and(|it| changes::has_same_options(&served, &it.json)))
}

/// The file as a new cluster would run it, for the checks that come before its secret is loaded.
pub(super) fn with_defaults(spec: &Spec) -> Spec {
    let mut spec = spec.clone();
    pause_by_default(&mut spec);
    strict::by_default(&mut spec);
    let is_checked = spec.variables.is_wanted.unwrap_or(true);
    spec.variables.secret = is_checked.then(|| "placeholder".to_owned());
    spec
}

/// Sets `anchor-pause` unless the file turns it off. Returns whether that has replaced `anchor-reserve`.
fn pause_by_default(spec: &mut Spec) -> bool {
    if spec.setting(PAUSE).is_some() && !pauses(spec) {
        return false;
    }
    let had_reserve = spec.setting(RESERVE).is_some();
    spec.settings.retain(|it| it.name != RESERVE);
    if pauses(spec) {
        return had_reserve;
    }
    // `release::validate` blames the last setting that it must drop, which has to be a line of the file.
    spec.settings.insert(
        0,
        Setting {
            line: 0,
            is_policy: false,
            name: PAUSE.to_owned(),
            // The same text as for a line in the file, so that adding the line is no upgrade.
            value: "true".into(),
        },
    );
    had_reserve
}

fn pauses(spec: &Spec) -> bool {
    matches!(
        spec.setting(PAUSE).map(synod_input::boolean),
        Some(Ok(true))
    )
}

/// Whether this plan is the first to give the nodes `anchor-pause`.
pub(super) fn begins_pausing(cluster: &Cluster<'_>) -> Result<bool> {
    let changes = changes::describe(cluster)?;
    let is_new = cluster.journal.served.is_none() || changes.iter().any(|it| it.starts_with(PAUSE));
    Ok(pauses(cluster.spec) && is_new)
}

/// The plan's lines about the anchors.
pub(super) fn describe(cluster: &Cluster<'_>) -> Result<Vec<String>> {
    let spec = cluster.spec;
    let state = match (pauses(spec), spec.setting(PAUSE)) {
        (true, _) => begins_pausing(cluster)?.then_some(
            "Writes stop while an anchor is overdue, as after a long outage of the chain or with an empty wallet.",
        ),
        (false, Some(_)) => Some("NOT BOUNDED: with anchor-pause = false, writes go on while a host blocks the anchors."),
        (false, None) => Some(
            "NOT BOUNDED: writes go on while a host blocks the anchors. The next upgrade turns on anchor-pause, in place \
             of any anchor-reserve. To start it now, write anchor-pause = true in [options].",
        ),
    };
    let replaced = "anchor-pause replaces anchor-reserve, so delete that line. To keep it, add anchor-pause = false.";
    let lines = state
        .into_iter()
        .chain(spec.replaces_reserve.then_some(replaced));
    Ok(lines.map(|it| format!("anchors    {it}")).collect())
}
