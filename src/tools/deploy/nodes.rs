//! Talks to the nodes: verifies them, and asks how they are.

use super::journal::{Cvm, Folder, Journal};
use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::time::{Duration, Instant};
use synod_api::client::{Client, Url};
use synod_api::types::{
    Condition, FullStatus, MemberVersion, Position, SigningStatus, Status, TcbState,
};
use synod_chain::Roots;
use synod_node::observe::conditions::restart;
use synod_node::observe::status::Missing;

/// The CA of the node that was verified last. Clients get it once the whole cluster has passed.
pub(super) const CA: &str = "work/ca.pem";
const NEW_CA: &str = "work/new-ca.pem";
const POLICY: &str = "work/policy.toml";
/// The phases before a node knows whether it needs an adoption.
const STARTING: [&str; 4] = [
    "waiting_for_agent",
    "waiting_for_collateral",
    "waiting_for_chain",
    "registering",
];
const START_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn client(folder: &Folder, url: Option<&str>) -> Result<Client> {
    let url = url.context("the CVM has not booted")?;
    client_with(&folder.read(CA)?.context("no node is verified yet")?, url)
}

pub(super) fn client_with(ca: &str, url: &str) -> Result<Client> {
    let url = Url::parse(url)?;
    let roots = Roots::from_pem(ca).map_err(|why| anyhow!(why))?;
    let transport = roots.client().map_err(|why| anyhow!(why))?;
    Ok(Client::with_transport(url, transport)?.with_timeout(Duration::from_secs(10)))
}

pub(super) async fn status(folder: &Folder, url: Option<&str>) -> Result<Status> {
    Ok(client(folder, url)?.status().await?)
}

/// The status, and whether the node serves in the grace period of an outdated TCB.
pub(super) async fn status_and_demotion(
    folder: &Folder,
    url: Option<&str>,
) -> Result<Option<(Status, bool)>> {
    let answer = async { anyhow::Ok(client(folder, url)?.get::<Value>("/status").await?) };
    let Ok(body) = answer.await else {
        return Ok(None);
    };
    let Ok(status) = Status::deserialize(&body) else {
        return Ok(None);
    };
    if status.phase != "serving" {
        return Ok(Some((status, false)));
    }
    let tcb = FullStatus::deserialize(&body)?.admission.tcb;
    let is_demoted = tcb.is_some_and(|it| it.state == TcbState::GracePeriod);
    Ok(Some((status, is_demoted)))
}

/// Fails while a strict voter waits for the others to confirm its log. A further restart could then cost a cold start.
pub(super) async fn ensure_signs(folder: &Folder, node: u64, url: &str) -> Result<()> {
    let status: Value = client(folder, Some(url))?.get("/status").await?;
    let signing: Option<SigningStatus> = serde_json::from_value(status["signing"].clone())?;
    match signing.filter(|it| it.strict).and_then(|it| it.refusal) {
        Some(why) => bail!("node {node} does not sign yet: {why}"),
        None => Ok(()),
    }
}

/// For a node that has left, the token's adoption number that it has last seen. It waits for a higher one.
pub(super) fn left_at_adoption(status: &Status) -> Option<u64> {
    let missing = status
        .missing
        .iter()
        .find(|it| it.what == "a new adoption")?;
    missing.found.strip_prefix("adoption number ")?.parse().ok()
}

pub(super) async fn leader(folder: &Folder, journal: &Journal) -> Result<Client> {
    let current = || journal.cvms.iter().filter(|it| !it.is_deleted);
    // A CVM that the owner has given up may lead until its successor is adopted.
    let given_up = journal
        .cvms
        .iter()
        .filter(|cvm| cvm.is_deleted && !current().any(|it| it.node == cvm.node && it.is_adopted));
    for cvm in Vec::from_iter(current().chain(given_up)) {
        let url = cvm.url.as_deref();
        if status(folder, url)
            .await
            .is_ok_and(|it| it.is_leader && it.takes_writes)
        {
            return client(folder, url);
        }
    }
    bail!("the cluster has no leader")
}

/// Gives the nodes of a simulator that has just started time to show whether they still have their disks.
pub(super) async fn await_start(folder: &Folder, journal: &Journal) {
    let deadline = Instant::now() + START_TIMEOUT;
    let cvms = journal
        .cvms
        .iter()
        .filter(|it| it.is_adopted && !it.is_deleted);
    for url in cvms.map(|it| it.url.as_deref()) {
        let is_starting = |it: Status| it.incarnation == 0 && STARTING.contains(&it.phase.as_str());
        while status(folder, url).await.map_or(true, is_starting) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Whether the node has registered, and has reported why it cannot join. A log that awaits a repair is not known yet.
pub(super) fn waits_for_log(status: &Status) -> bool {
    let has_registered = ["joining", "waiting_for_majority"].contains(&status.phase.as_str());
    let repairs = status.missing.iter().any(|it| it.what == Missing::REPAIR);
    has_registered && status.muted && !status.missing.is_empty() && !repairs
}

/// Whether the node runs on an empty disk. A new disk gives a new instance id, which shows before the adoption.
pub(super) fn lacks_log(status: &Status, cvm: &Cvm) -> bool {
    let is_new = cvm.identities.iter().all(|it| it.1 != status.instance_id);
    status.log.position.index == 0
        && (waits_for_log(status) || is_new && status.phase == "waiting_for_adoption")
}

/// The end of the node's log, also before its registration. It fails while the node is still opening its files.
pub(super) async fn log_end(node: &Client) -> Result<Position> {
    let mut body: Value = node.get("/status").await?;
    let at_start = body
        .get_mut("log_at_start")
        .map(Value::take)
        .unwrap_or_default();
    let status: Status = serde_json::from_value(body)?;
    match serde_json::from_value(at_start)? {
        Some(at_start) if status.log.position.index == 0 && !waits_for_log(&status) => Ok(at_start),
        None if STARTING.contains(&status.phase.as_str()) => {
            bail!("node {}: {}", status.token_id, status.summary)
        }
        _ => Ok(status.log.position),
    }
}

/// The cluster's feature level, and the highest that all voters support.
pub(super) async fn levels(leader: Option<&Client>) -> Option<(u8, u8)> {
    let status = leader?.upgrade_status().await.ok()?;
    Some((status.feature_level, status.supported_level?))
}

/// The voters, as the leader sees them.
pub(super) async fn voters(folder: &Folder, journal: &Journal) -> Result<Vec<MemberVersion>> {
    let members = leader(folder, journal)
        .await?
        .upgrade_status()
        .await?
        .members;
    Ok(members.into_iter().filter(|it| it.voter).collect())
}

/// Fails unless the leader says that the node can restart. Returns the warnings of that answer.
pub(super) async fn ensure_spare(
    folder: &Folder,
    journal: &Journal,
    node: u64,
    keeps_disk: bool,
) -> Result<Vec<Condition>> {
    let status = leader(folder, journal).await?.upgrade_status().await?;
    let voters = || status.members.iter().filter(|it| it.voter);
    let holders = voters()
        .filter(|it| it.caught_up && it.token_id != node)
        .count();
    ensure!(
        keeps_disk || 2 * holders > voters().count(),
        "without its disk, only {holders} of {} voters are up to date",
        voters().count()
    );
    let member = status.members.iter().find(|it| it.token_id == node);
    let mut conditions = member.map_or_else(Vec::new, |it| restart::answer(&status, it).conditions);
    // A replacement has its own wallet and RPC endpoints.
    conditions.retain(|it| keeps_disk || it.node != Some(node));
    match conditions.iter().find(|it| it.is_critical()) {
        Some(obstacle) => bail!("{obstacle}"),
        None => Ok(conditions),
    }
}

/// Runs `synod verify` with these further options, and saves the CA if the node passes.
pub(super) async fn verify(
    folder: &Folder,
    url: &str,
    policy: &str,
    expected: &[String],
) -> Result<()> {
    folder.write(POLICY, policy)?;
    let output = tokio::process::Command::new(std::env::current_exe()?)
        .args([
            "verify",
            url,
            "--json",
            "--policy",
            POLICY,
            "--save-ca",
            NEW_CA,
        ])
        .args(expected)
        // It may name another deployment, whose values `verify` would then expect.
        .env_remove("SYNOD_DEPLOYMENT")
        .current_dir(&folder.path)
        .stdin(folder.lock.try_clone()?)
        .output()
        .await?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .map_err(|_| anyhow!("{}", String::from_utf8_lossy(&output.stderr).trim()))?;
    // Code 3 means simulated evidence, which passes only if the policy names the simulator's root.
    ensure!(
        matches!(output.status.code(), Some(0 | 3)),
        "{}. For details, run: synod verify {url} --policy {}",
        report["verdict"],
        folder.path.join(POLICY).display()
    );
    Ok(std::fs::rename(
        folder.path.join(NEW_CA),
        folder.path.join(CA),
    )?)
}
