//! Shows an application's plan and its state.

use super::copies::SETTLE_TIMEOUT;
use super::plan::Step;
use super::site::Site;
use super::state::Application;
use super::urls;
use crate::absent::{self, Presence};
use crate::address::AppAddress;
use crate::file::{App, Node, Spec};
use crate::journal::Cvm;
use crate::summary::Cost;
use crate::wait::Paused;
use anyhow::{Result, anyhow, ensure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use synod_api::types::{CopyState, CopyStatus};
use synod_chain::in_ether;
use synod_command::output::plain;
use synod_command::say;

fn cvms(app: &App) -> String {
    match app.hosts.len() {
        1 => "1 CVM".to_owned(),
        count => format!("{count} CVMs"),
    }
}

/// For `--plan`, while the cluster does not exist.
pub(super) fn show_preview(app: &App) -> Result<()> {
    say!(
        "\napp        {} has passed its checks. Its plan follows once the cluster serves: an app contract, and {}",
        app.name,
        cvms(app)
    );
    Ok(())
}

pub(super) fn show(
    application: &Application<'_>,
    steps: &[Step],
    notes: &[String],
    fee_wei: u128,
) -> Result<Cost> {
    let Application {
        app,
        release,
        draft,
        ..
    } = application;
    let id = application
        .id()
        .map_or("new".to_owned(), |it| it.to_string());
    say!(
        "\napp        {} ({id})\ncompose    {}",
        app.name,
        release.hash
    );
    if steps
        .iter()
        .any(|it| matches!(it, Step::Create(_) | Step::Update(_)))
    {
        let summary = draft.summary.iter().map(|it| ("", plain(it)));
        let warnings = draft
            .release
            .warnings
            .iter()
            .map(|it| ("warning", plain(it)));
        for (label, line) in summary
            .chain(warnings)
            .chain(trust(application).into_iter().map(|it| ("trust", it)))
        {
            say!("{label:<11}{line}");
        }
        if app.hosts.len() == 1 {
            say!(
                "warning    It has no standby, so each fault and each change interrupts it. Add a second host."
            );
        }
        if app.bucket.is_none() {
            say!(
                "warning    It has no bucket, so only the cluster's backups hold its data, and guard takes no snapshot before an upgrade."
            );
        }
    }
    for line in notes {
        say!("{line}");
    }
    for (number, step) in (1..).zip(steps) {
        say!("{number:>4}. {}", step.describe());
    }
    let wei = |is_deployment| {
        let chosen = steps
            .iter()
            .filter(|it| (**it == Step::DeployContract) == is_deployment);
        fee_wei.saturating_mul(chosen.map(Step::gas).sum())
    };
    let cost = Cost {
        deployments_wei: wei(true),
        calls_wei: wei(false),
        funds_wei: 0,
    };
    say!(
        "cost       up to {} ether for gas, and the provider's price for {}",
        in_ether(cost.total_wei()),
        cvms(app)
    );
    Ok(cost)
}

fn trust(application: &Application<'_>) -> Vec<String> {
    let Application {
        site,
        app,
        spec,
        cluster,
        ..
    } = application;
    let mut lines = vec![match app.phala_kms_id {
        Some(_) => "Phala decides which code gets this application's keys, so it COULD READ ALL DATA. It never withdraws old code.".to_owned(),
        None => format!("The contract owner {} and the KMS's owner decide which code gets this application's keys, and so its data.", site.owner),
    }];
    if spec.provider == crate::file::Kind::Phala {
        lines.push("Phala's API chooses the key for which its CLI encrypts the variables, so Phala could read them.".to_owned());
    }
    lines.extend(shared_hosts(site.spec, app));
    if spec.cluster.is_some() {
        lines.push(format!(
            "The owner of the cluster {} can stop this application, and by changing the nodes' code roll its data back. It cannot read the data.",
            cluster.contract().unwrap_or_default()
        ));
    }
    lines
}

pub(super) fn shared_hosts(deployment: &Spec, app: &App) -> Vec<String> {
    let is_shared = |node: &Node| app.hosts.values().any(|it| it.host == node.host);
    let shared = deployment.nodes.iter().filter(|it| is_shared(it.1));
    Vec::from_iter(shared.map(|(id, _)| {
        format!("It shares the host of node {id}, so whoever breaks that processor can read, forge and roll back its data.")
    }))
}

fn states(statuses: &BTreeMap<&str, Result<CopyStatus>>) -> String {
    let state = |(name, status): (&&str, &Result<CopyStatus>)| {
        format!(
            "{name} is {}",
            status
                .as_ref()
                .map_or("unreachable".to_owned(), |it| it.state.to_string())
        )
    };
    plain(&Vec::from_iter(statuses.iter().map(state)).join(", "))
}

/// Fails unless a copy serves the planned version.
pub(super) async fn show_state(application: &Application<'_>) -> Result<()> {
    let (address, name) = (application.address()?, &application.app.name);
    let (statuses, dir) = (
        address.statuses().await,
        application.site.folder.path.display(),
    );
    say!(
        "\napp        {name} ({}): {}",
        address.app_id,
        states(&statuses)
    );
    ensure!(
        statuses
            .values()
            .flatten()
            .any(|it| application.is_served_by(it)),
        "no copy serves this version with all its jobs and health checks. Run: synod app status {name} --deployment {dir}"
    );
    for port in &application.draft.application.ports {
        let number = port.public;
        if address.tls_ports.contains(&number) {
            say!("port {number:<6}synod connect {name} --deployment {dir} --port {number}");
            continue;
        }
        for url in urls::of_port(application, &address, port) {
            say!("port {number:<6}{}", plain(&url));
        }
    }
    Ok(())
}

/// For `--plan`, if a restore or a recovery would give up all CVMs of an application.
pub(super) fn show_lost(name: &str, found: &[(Cvm, Presence)]) -> Result<()> {
    say!("\napp        {name} gets new copies. Its plan follows once the cluster serves");
    found
        .iter()
        .try_for_each(|(cvm, presence)| absent::show(cvm, *presence))
}

/// The error for an application of which no CVM runs after a restore or a recovery of the cluster.
pub(super) fn down(name: &str, found: &[(Cvm, Presence)]) -> anyhow::Error {
    let advice = absent::advice(found).map(|it| format!("\n{it}"));
    anyhow!(
        "{name} is DOWN, because none of its CVMs runs. Run synod deploy without --restore or --recover.{}",
        advice.unwrap_or_default()
    )
}

/// Waits for an application that has outlasted a restore or a recovery of the cluster. Fails unless it serves.
pub(super) async fn await_survivor(
    site: &Site<'_>,
    name: &str,
    address: &AppAddress,
) -> Result<()> {
    let (began, dir) = (Instant::now(), site.folder.path.display());
    loop {
        let statuses = address.statuses().await;
        let copies = || statuses.values().flatten();
        let asking = || copies().filter(|it| it.questions().next().is_some());
        let serves =
            copies().any(|it| it.state == CopyState::Serving && it.services.unconfirmed.is_empty());
        ensure!(
            asking().all(|it| it.is_overtaken_by(copies())),
            Paused(format!(
                "{name} WAITS for an approval. Run: synod app approve {name} --deployment {dir}"
            ))
        );
        if serves && asking().next().is_none() {
            say!("app        {name} serves");
            return Ok(());
        }
        ensure!(
            began.elapsed() < SETTLE_TIMEOUT.min(site.options.timeout),
            "{name} {}: {}. Run: synod app status {name} --deployment {dir}",
            if serves {
                "has a BLOCKED standby"
            } else {
                "is DOWN"
            },
            states(&statuses)
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
