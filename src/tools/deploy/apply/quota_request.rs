//! Changes the quotas by the owner's signed request.

use crate::cluster::Cluster;
use crate::nodes;
use crate::quotas::{changes, names_in};
use crate::wait::until;
use anyhow::Result;
use std::time::Duration;
use synod_api::client::Method;
use synod_api::errors::QUOTAS_REFUSED;
use synod_api::types::Quotas;
use synod_chain::{Wallet, operator};
use synod_wire::key::message_digest;

/// Makes the changes. Without a wallet, it returns the command with which the owner can.
pub(super) async fn set(
    cluster: &mut Cluster<'_>,
    wallet: Option<&Wallet>,
    timeout: Duration,
) -> Result<Option<String>> {
    let command = until(timeout, async || request(cluster, wallet).await).await??;
    if let (None, Some(record)) = (&command, &mut cluster.journal.quotas) {
        record.named = names_in(cluster.spec);
        cluster.observe_quotas().await?;
    }
    Ok(command)
}

/// The inner error is a refusal that waiting does not end.
async fn request(cluster: &Cluster<'_>, wallet: Option<&Wallet>) -> Result<Result<Option<String>>> {
    let leader = nodes::leader(cluster.folder, &cluster.journal).await?;
    let old: Quotas = leader.get("/quotas").await?;
    let changes = changes(cluster.spec, &cluster.journal, Some(old.bytes()));
    if changes == [None; 3] {
        return Ok(Ok(None));
    }
    let domain = cluster.chain()?.domain();
    let Some(wallet) = wallet else {
        let flag =
            |(name, bytes): (&str, Option<u64>)| Some(format!("--{name} {}MiB", bytes? >> 20));
        let flags = Quotas::OPTIONS.into_iter().zip(changes).filter_map(flag);
        return Ok(Ok(Some(format!(
            "synod app quotas {} --print --node {} --tls-ca {} --contract {} --chain-id {}",
            Vec::from_iter(flags).join(" "),
            leader.url(),
            cluster.folder.path.join("ca.pem").display(),
            domain.contract,
            domain.chain_id
        ))));
    };
    let new = old.next(std::array::from_fn(|at| {
        changes[at].unwrap_or(old.bytes()[at])
    }));
    let signature = operator::sign(wallet, message_digest(new.message(domain).as_bytes()));
    let body = new.request(&hex::encode(signature)).to_string();
    let is_final = |code: &str| code == QUOTAS_REFUSED.code;
    match leader.call::<Quotas>(Method::POST, "/quotas", &body).await {
        Ok(_) => Ok(Ok(None)),
        Err(why) if why.problem().is_some_and(|it| is_final(&it.code)) => Ok(Err(why.into())),
        Err(why) => Err(why.into()),
    }
}
