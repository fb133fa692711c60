//! Admits an application to the cluster, or tells the cluster's owner how.

use super::site::Site;
use super::state::Application;
use crate::Published;
use crate::file::App;
use crate::protect::deployed;
use crate::wait::Paused;
use anyhow::{Result, anyhow, ensure};
use synod_api::client::{Client, Method};
use synod_api::types::{AppDecision, Apps};
use synod_chain::{Wallet, operator};
use synod_wire::Address;
use synod_wire::ballot::Domain;
use synod_wire::key::message_digest;

/// The name of the application's KMS in the nodes' `app-kms-roots`, unless it is the cluster's own.
pub(super) fn kms_name(site: &Site<'_>, app: &App, cluster: &Published) -> Option<String> {
    let is_other = deployed::kms_id(cluster).is_some_and(|it| it != hex::encode(&site.kms.id));
    match app.phala_kms_id {
        Some(_) => Some("phala".to_owned()),
        None => (is_other && site.spec.cluster.is_some()).then(|| site.spec.name.clone()),
    }
}

async fn ask(cluster: &Published) -> Result<(Client, Apps)> {
    let mut failure = anyhow!("it has no node");
    for node in cluster.clients()? {
        match node.get("/apps").await {
            Ok(apps) => return Ok((node, apps)),
            Err(why) => failure = why.into(),
        }
    }
    Err(failure.context("the cluster does not answer"))
}

/// The unsigned decision that the cluster lacks. It keeps what the owner has set with `synod app admit`.
pub(super) async fn needed(
    site: &Site<'_>,
    app: &App,
    cluster: &Published,
    id: Address,
) -> Result<Option<AppDecision>> {
    let last = ask(cluster)
        .await?
        .1
        .apps
        .into_iter()
        .find(|it| it.app == id.to_string());
    ensure!(
        last.as_ref().is_none_or(|it| it.admitted),
        "the cluster's owner has removed it. To undo that, the owner runs: synod app admit {id}"
    );
    // On somebody else's cluster, the quota in the file is only the first request.
    let has_quota = |it: &AppDecision| {
        site.spec.cluster.is_some()
            || app
                .quota_bytes
                .is_none_or(|wanted| it.quota_bytes == Some(wanted))
    };
    if last.as_ref().is_some_and(has_quota) {
        return Ok(None);
    }
    let mut decision = last.unwrap_or_default();
    (decision.app, decision.admitted, decision.quota_bytes) =
        (id.to_string(), true, app.quota_bytes);
    decision.number += 1;
    decision.kms = kms_name(site, app, cluster).or(decision.kms);
    Ok(Some(decision))
}

/// The plan's lines about the quota that `decision` sets.
pub(super) async fn describe_quota(
    cluster: &Published,
    decision: Option<&AppDecision>,
) -> Result<Vec<String>> {
    match decision {
        Some(decision) => Ok(quota_lines(&ask(cluster).await?.1, decision)),
        None => Ok(Vec::new()),
    }
}

pub(super) fn quota_lines(apps: &Apps, decision: &AppDecision) -> Vec<String> {
    let quota_mib = |it: &AppDecision| it.quota_bytes.unwrap_or(apps.default_quota_bytes) >> 20;
    let last = apps.apps.iter().find(|it| it.app == decision.app);
    let (old, new, total) = (
        last.map(quota_mib),
        quota_mib(decision),
        apps.total_quota_bytes >> 20,
    );
    let mut lines = vec![match old {
        Some(old) => format!("quota      {new} MiB in place of {old} MiB"),
        None => format!("quota      {new} MiB"),
    }];
    if old.is_some_and(|it| it > new) {
        lines.push(format!(
            "warning    The quota shrinks. The application cannot write while it has more than {new} MiB in the cluster."
        ));
    }
    if new > total {
        lines.push(format!(
            "warning    All applications together get only {total} MiB. Raise `kv-all-apps-quota` in the cluster's [options]."
        ));
    }
    lines
}

fn root_line(site: &Site<'_>, app: &App, kms: &str) -> String {
    format!(
        "app-kms-roots = [\"{kms}={}\"]",
        hex::encode(site.kms_root(app).0)
    )
}

/// Fails before anything is paid if the file's own nodes would refuse the application's KMS.
pub(super) fn check(application: &Application<'_>, decision: Option<&AppDecision>) -> Result<()> {
    let Application {
        site, app, spec, ..
    } = application;
    let root = hex::encode(site.kms_root(app).0);
    let mut roots = spec.settings.iter().filter(|it| it.name == "app-kms-roots");
    ensure!(
        decision.is_none()
            || app.phala_kms_id.is_none()
            || spec.cluster.is_some()
            || roots.any(|it| it.value.to_string().to_lowercase().contains(&root)),
        "the nodes do not accept Phala's default KMS. Add this to [options], which is an upgrade: {}",
        root_line(site, app, "phala")
    );
    Ok(())
}

/// Pauses unless the application is admitted, or `wallet` is the key of the cluster's owner.
pub(super) async fn ensure(
    site: &Site<'_>,
    app: &App,
    cluster: &Published,
    id: Address,
    wallet: Option<&Wallet>,
) -> Result<()> {
    let Some(mut decision) = needed(site, app, cluster, id).await? else {
        return Ok(());
    };
    let Some(wallet) = wallet.filter(|_| site.spec.cluster.is_none()) else {
        return Err(Paused(instructions(site, app, &decision)).into());
    };
    let domain = Domain {
        chain_id: site.spec.chain_id,
        contract: cluster.contract().unwrap_or_default().parse()?,
    };
    let signature = operator::sign(wallet, message_digest(decision.message(domain).as_bytes()));
    decision.signature = format!("0x{}", hex::encode(signature));
    let body = serde_json::to_string(&decision)?;
    ask(cluster)
        .await?
        .0
        .call::<AppDecision>(Method::POST, "/apps", &body)
        .await?;
    Ok(())
}

fn instructions(site: &Site<'_>, app: &App, decision: &AppDecision) -> String {
    let mut command = format!("synod app admit {}", decision.app);
    command.extend(
        decision
            .quota_bytes
            .map(|it| format!(" --quota {}MiB", it >> 20)),
    );
    command.extend(
        decision
            .kms
            .iter()
            .map(|it| format!(" --kms {}", synod_command::output::plain(it))),
    );
    command.extend(
        decision
            .min_key_epoch
            .iter()
            .map(|it| format!(" --min-key-epoch {}", synod_command::output::plain(it))),
    );
    let name = &app.name;
    if site.spec.cluster.is_none() {
        return format!(
            "The contract owner has yet to admit {name}. Sign with this, and then repeat the command:\n{command} --deployment {} --print",
            site.folder.path.display()
        );
    }
    let mut text = format!(
        "The cluster's owner has yet to admit {name}. Repeat this command once the owner has done this:"
    );
    if let Some(kms) = &decision.kms {
        text += &format!(
            "\nAdd to [options], and deploy: {}",
            root_line(site, app, kms)
        );
    }
    text + &format!("\nRun, with the cluster's --deployment and key: {command}")
}
