//! `GET /quotas` shows the cluster's quotas, and `POST /quotas` changes them.
//!
//! Anybody may submit a change, because it counts only with the contract owner's signature.

use super::apps::{check_signature, current, parse_signature};
use super::counter::sessions::failure;
use super::prelude::*;
use crate::config::QUOTA_MIB_MAX;
use synod_api::errors::{BAD_QUOTAS, QUOTAS_REFUSED};
use synod_api::types::Quotas;
use synod_etcd::QuotaObstacle;
use synod_kv::{Kv, NamespaceCommand, Namespaces, QuotaDecision};
use synod_log::Log;
use tokio::time::{sleep, timeout};

const MIB: u64 = 1 << 20;
const OUT_OF_ORDER: &str = "This is not the next change of the quotas. Sign a new one.";
/// How long the response waits for the leader to copy the quota to the shared keyspace.
const COPY_WITHIN: Duration = Duration::from_secs(2);
const COPY_POLL: Duration = Duration::from_millis(20);

pub(in crate::http) fn refused(why: &str) -> Problem {
    Problem::of(&QUOTAS_REFUSED).detail(why)
}

fn read(log: &Log) -> (Quotas, Option<QuotaDecision>) {
    log.with_state(|state| {
        let (kv, all) = (state.get::<Kv>(), state.get::<Namespaces>());
        let decision = all.quota_decision();
        let quotas = Quotas {
            kv_quota_bytes: decision.map_or(kv.quota_bytes(), |it| it.shared_bytes),
            kv_app_quota_bytes: all.app_quota_bytes(),
            kv_all_apps_quota_bytes: all.quota_bytes(),
            number: decision.map_or(0, |it| it.number),
            log_id: state.log.log_id.unwrap_or_default().to_string(),
            recovery_term: state.log.recovery_term().0,
        };
        (quotas, decision.cloned())
    })
}

pub(super) async fn show(Node(node): Node) -> Result<Json<Quotas>, Problem> {
    let log = current(&node).await?;
    Ok(Json(read(&log).0))
}

pub(super) async fn decide(
    node: Result<Node, Problem>,
    Extension(client): Extension<Client>,
    body: Bytes,
) -> Result<Json<Quotas>, Problem> {
    let decision = parse(&body)
        .map_err(|why| Problem::of(&BAD_QUOTAS).detail(format!("{why}. Nothing was changed.")))?;
    let Node(node) = node?;
    let log = current(&node).await?;
    let (old, last) = read(&log);
    if last.as_ref() == Some(&decision) {
        return Ok(Json(old));
    }
    if !decision.follows(last.as_ref()) {
        return Err(refused(OUT_OF_ORDER));
    }
    let (shared_bytes, all_apps_bytes) = (decision.shared_bytes, decision.all_apps_bytes);
    let new = old.next([shared_bytes, decision.app_bytes, all_apps_bytes]);
    check_signature(&node, &client, |it| new.message(it), &decision.signature).await?;
    // Lower quotas are a remedy for a node that is too small, so they always pass.
    if shared_bytes > old.kv_quota_bytes || all_apps_bytes > old.kv_all_apps_quota_bytes {
        check_voters(&node, shared_bytes, all_apps_bytes).await?;
    }
    let applied = log.submit(NamespaceCommand::DecideQuotas(decision)).await;
    applied
        .map_err(failure)?
        .map_err(|_| refused(OUT_OF_ORDER))?;
    let copied = async {
        while log.with_state(|state| state.get::<Kv>().quota_bytes()) != shared_bytes {
            sleep(COPY_POLL).await;
        }
    };
    timeout(COPY_WITHIN, copied).await.ok();
    Ok(Json(new))
}

async fn check_voters(
    node: &NodeBackend,
    shared_bytes: u64,
    all_apps_bytes: u64,
) -> Result<(), Problem> {
    let etcd = node.etcd.get();
    let etcd = etcd.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?;
    match etcd.check_quotas(shared_bytes, all_apps_bytes).await {
        Ok(()) => Ok(()),
        Err(QuotaObstacle::TooSmall(voter, why)) => {
            Err(refused(&format!("Node {voter} is too small: {why}.")))
        }
        Err(QuotaObstacle::Silent(voter)) => Err(not_now(
            format!(
                "Node {voter} has not confirmed that it has room for higher quotas. Start it, or deactivate its token."
            ),
            RETRY_AFTER_S,
        )),
    }
}

fn parse(body: &[u8]) -> Result<QuotaDecision, String> {
    let text = decode(body)?;
    let body = Object::parse(
        &text,
        &[
            "kv_quota_bytes",
            "kv_app_quota_bytes",
            "kv_all_apps_quota_bytes",
            "number",
            "signature",
        ],
    )?;
    let quota = |name: &'static str| -> Result<u64, String> {
        let bytes: u64 = body.required(name)?.integer()?;
        match bytes.is_multiple_of(MIB) && (1..=QUOTA_MIB_MAX).contains(&(bytes / MIB)) {
            true => Ok(bytes),
            false => Err(format!(
                "{name} must be a whole number of MiB, from 1 to {QUOTA_MIB_MAX}"
            )),
        }
    };
    Ok(QuotaDecision {
        number: body.required("number")?.integer()?,
        shared_bytes: quota("kv_quota_bytes")?,
        app_bytes: quota("kv_app_quota_bytes")?,
        all_apps_bytes: quota("kv_all_apps_quota_bytes")?,
        signature: parse_signature(&body)?,
    })
}
