//! Changes the quotas by the owner's signed request.
//!
//! From feature level 4 on, the compose file keeps the quota lines that it had then, so that an edit of the deployment
//! file does not change the compose hash.

use super::cluster::Cluster;
use super::file::{Setting, Spec};
use super::journal::{Journal, QuotaRecord};
use super::provider::COMPOSE_YAML;
use super::wait::until;
use super::{nodes, release};
use anyhow::Result;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_api::client::{Client, Method};
use synod_api::errors::{QUOTAS_REFUSED, UPGRADE_NEEDED};
use synod_api::types::Quotas;
use synod_chain::{Wallet, operator};
use synod_wire::key::message_digest;

const LEVEL_MIN: u8 = 4;

fn is_quota(setting: &Setting) -> bool {
    !setting.is_policy && Quotas::OPTIONS.contains(&setting.name.as_str())
}

fn names_in(spec: &Spec) -> BTreeSet<String> {
    let settings = spec.settings.iter().filter(|it| is_quota(it));
    settings.map(|it| it.name.clone()).collect()
}

/// The quota lines of a compose file, or of a `SYNOD_CONFIG`, that this command wrote.
fn lines_in(text: &str) -> BTreeMap<String, Value> {
    let lines = text.lines().filter_map(|it| it.trim().split_once(" = "));
    lines
        .filter(|(name, _)| Quotas::OPTIONS.contains(name))
        .filter_map(|(name, value)| Some((name.to_owned(), serde_json::from_str(value).ok()?)))
        .collect()
}

/// Records whether the cluster takes signed requests, and its quotas if so. Without a leader, the record stays.
pub(super) async fn observe(cluster: &mut Cluster<'_>, leader: Option<&Client>) -> Result<()> {
    let Some(leader) = leader else {
        return Ok(());
    };
    let Ok(status) = leader.upgrade_status().await else {
        return Ok(());
    };
    // The restore of an old backup lowers the level.
    if status.feature_level < LEVEL_MIN {
        (cluster.journal.quotas, cluster.journal.quota_bytes) = (None, None);
        return Ok(());
    }
    if cluster.journal.quotas.is_none() {
        let written = cluster.folder.read(COMPOSE_YAML)?;
        let compose = lines_in(&written.unwrap_or_else(|| release::example_config(cluster.spec)));
        let named = compose.keys().cloned().collect();
        cluster.journal.quotas = Some(QuotaRecord { compose, named });
    }
    if let Some(record) = &mut cluster.journal.quotas {
        record.named.extend(names_in(cluster.spec));
    }
    cluster.journal.quota_bytes = leader
        .get("/quotas")
        .await
        .ok()
        .map(|it: Quotas| it.bytes());
    Ok(())
}

/// The deployment file with the quota lines that belong in the compose file.
pub(super) fn measured(spec: &Spec, journal: &Journal) -> Spec {
    let mut spec = spec.clone();
    if let Some(record) = &journal.quotas {
        spec.settings.retain(|it| !is_quota(it));
        let setting = |(name, value): (&String, &Value)| Setting {
            line: 0,
            is_policy: false,
            name: name.clone(),
            value: value.clone(),
        };
        spec.settings.extend(record.compose.iter().map(setting));
    }
    spec
}

/// The quotas that have to change, in bytes, in the order of [`Quotas::OPTIONS`]. If `current` is unknown, these are all
/// that the file governs. A deleted line means the default, and a quota that the file never named is left alone.
pub(super) fn changes(
    spec: &Spec,
    journal: &Journal,
    current: Option<[u64; 3]>,
) -> [Option<u64>; 3] {
    let Some(record) = &journal.quotas else {
        return [None; 3];
    };
    let governed = &record.named | &names_in(spec);
    let wanted = synod_node::sizing::configured_bytes(&release::example_config(spec));
    std::array::from_fn(|at| {
        let differs = current.is_none_or(|it| it[at] != wanted[at]);
        (differs && governed.contains(Quotas::OPTIONS[at])).then_some(wanted[at])
    })
}

/// Makes the changes. Without a wallet, it returns the command with which the owner can.
pub(super) async fn set(
    cluster: &mut Cluster<'_>,
    wallet: Option<&Wallet>,
    timeout: Duration,
) -> Result<Option<String>> {
    let command = until(timeout, async || request(cluster, wallet).await).await??;
    if let (None, Some(record)) = (&command, &mut cluster.journal.quotas) {
        record.named = names_in(cluster.spec);
        let leader = nodes::leader(cluster.folder, &cluster.journal).await;
        observe(cluster, leader.ok().as_ref()).await?;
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
    let is_final = |code: &str| [QUOTAS_REFUSED.code, UPGRADE_NEEDED.code].contains(&code);
    match leader.call::<Quotas>(Method::POST, "/quotas", &body).await {
        Ok(_) => Ok(Ok(None)),
        Err(why) if why.problem().is_some_and(|it| is_final(&it.code)) => Ok(Err(why.into())),
        Err(why) => Err(why.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::{self, Kind};

    const MIB: u64 = 1 << 20;

    fn spec(options: &str) -> Spec {
        let text = format!("{}\n[options]\n{options}", file::template(Kind::Simulator));
        file::parse(text.as_bytes()).unwrap()
    }

    /// The journal of a cluster that reached feature level 4 with these options.
    fn journal(options: &str) -> Journal {
        let compose = lines_in(&release::example_config(&spec(options)));
        let named = compose.keys().cloned().collect();
        let mut journal = Journal::default();
        journal.quotas.replace(QuotaRecord { compose, named });
        journal
    }

    #[test]
    fn an_edited_quota_changes_the_compose_file_only_below_level_4() {
        for first in ["", "KV_QUOTA = 64", "kv-app-quota = '1 GiB'"] {
            let config = |options, journal: &Journal| {
                release::example_config(&measured(&spec(options), journal))
            };
            let (old, new) = (Journal::default(), journal(first));
            assert_eq!(config("kv-quota = 99", &new), config(first, &old));
            assert_ne!(config("kv-quota = 99", &old), config(first, &old));
            assert_ne!(config("kv-retention = 'off'", &new), config(first, &old));
        }
    }

    #[test]
    fn the_file_governs_only_the_quotas_that_it_names_or_has_named() {
        let (known, reached) = (Some([64 * MIB, 5 * MIB, 9 * MIB]), journal("kv-quota = 64"));
        for (options, current, expected) in [
            ("kv-quota = '64MiB'", known, [None; 3]),
            ("kv-quota = 64", None, [Some(64 * MIB), None, None]),
            (
                "kv-app-quota = 6",
                known,
                [Some(512 * MIB), Some(6 * MIB), None],
            ),
        ] {
            assert_eq!(changes(&spec(options), &reached, current), expected);
            let below = changes(&spec(options), &Journal::default(), current);
            assert_eq!(below, [None; 3]);
        }
    }
}
