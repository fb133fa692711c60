//! The default `min_evaluation_number` of the clients' policies. Without it, a host that turns an application's clock
//! back can pass off any of Intel's earlier ratings.
//!
//! It is recorded once, because a new policy changes every protected application's compose hash. `receipts.toml` does
//! not get it, because a receipt keeps the collateral of its own time.

use super::cluster::Cluster;
use super::{changes, nodes, release};
use anyhow::{Context, Result};
use std::time::UNIX_EPOCH;
use synod_api::client::Method;
use synod_attest::{Document, Expected, Policy, appraise};

/// Records the number after a first deployment or an upgrade, once all nodes serve. An unchanged cluster keeps its
/// policy, which may be in use for earlier receipts.
pub(super) async fn record(cluster: &mut Cluster<'_>) -> Result<()> {
    let is_new = cluster.journal.served.is_none() || !changes::describe(cluster)?.is_empty();
    if is_new && cluster.journal.evaluation_number.is_none() {
        let lowest = lowest_in_use(cluster)
            .await
            .context("cannot read the nodes' collateral")?;
        cluster.journal.evaluation_number = Some(lowest);
        cluster.save()?;
    }
    Ok(())
}

/// The line for a policy. It is empty if the deployment file sets the number.
pub(super) fn line(cluster: &Cluster<'_>) -> String {
    let mut settings = cluster.spec.settings.iter();
    let is_set = settings.any(|it| it.is_policy && it.name == "min-evaluation-number");
    let number = cluster.journal.evaluation_number.filter(|_| !is_set);
    number.map_or_else(String::new, |it| format!("min_evaluation_number = {it}\n"))
}

/// The lowest number in the collateral that the nodes give to clients. Each node fetches standard collateral itself, so
/// one node cannot raise the result with early collateral. Intel's newest number would lock out nodes with a cached copy.
async fn lowest_in_use(cluster: &mut Cluster<'_>) -> Result<u32> {
    let (spec, contract) = (cluster.spec, cluster.release()?.contract);
    let kms_ids = [hex::encode(&cluster.kms.id)].into();
    let policy = Policy::from_toml(&release::policy(
        spec,
        contract,
        &cluster.entries(),
        &kms_ids,
    ))?;
    let mut numbers = Vec::new();
    for &node in spec.nodes.keys() {
        let client = nodes::client(cluster.folder, cluster.cvm(node).url.as_deref())?;
        for &member in spec.nodes.keys() {
            let path = format!("/members/{member}/evidence");
            match client.call_raw(Method::GET, &path, "").await {
                // Two followers need not have met.
                Err(_) if member != node => {}
                body => numbers.extend(signed_number(&Document::parse(&body?)?, &policy)?),
            }
        }
    }
    let lowest = numbers.iter().copied().min();
    let lowest = lowest.context("none of it is valid. Check this machine's clock")?;
    if numbers.iter().any(|it| *it > lowest) {
        synod_command::output::warn(&format!(
            "warning: the policies get min_evaluation_number = {lowest}, although some nodes have newer collateral. \
             Raise it once all have (docs/cluster/tcb-updates.md)"
        ));
    }
    Ok(lowest)
}

/// `None` unless the document's collateral is genuine and has not expired.
fn signed_number(document: &Document, policy: &Policy) -> Result<Option<u32>> {
    let verdict = appraise(
        &document.evidence(),
        document.endorsements.as_ref(),
        &Expected::default(),
        policy,
        &policy.trust_roots(),
        UNIX_EPOCH.elapsed()?.as_secs(),
    );
    Ok(verdict.platform().map(|it| it.evaluation_number))
}
