//! Decides which quotas go into the compose file, and which the owner's signed request has to change.
//!
//! From feature level 4 on, the compose file keeps the quota lines that it had then, so that an edit of the deployment
//! file does not change the compose hash.

use super::file::{Setting, Spec};
use super::journal::{Folder, Journal, QuotaRecord};
use super::provider::COMPOSE_YAML;
use super::release;
use anyhow::Result;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use synod_api::client::Client;
use synod_api::types::Quotas;

const LEVEL_MIN: u8 = 4;

fn is_quota(setting: &Setting) -> bool {
    !setting.is_policy && Quotas::OPTIONS.contains(&setting.name.as_str())
}

pub(super) fn names_in(spec: &Spec) -> BTreeSet<String> {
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
pub(super) async fn observe(
    spec: &Spec,
    folder: &Folder,
    journal: &mut Journal,
    leader: Option<&Client>,
) -> Result<()> {
    let Some(leader) = leader else {
        return Ok(());
    };
    let Ok(status) = leader.upgrade_status().await else {
        return Ok(());
    };
    // The restore of an old backup lowers the level.
    if status.feature_level < LEVEL_MIN {
        (journal.quotas, journal.quota_bytes) = (None, None);
        return Ok(());
    }
    if journal.quotas.is_none() {
        let written = folder.read(COMPOSE_YAML)?;
        let compose = lines_in(&written.unwrap_or_else(|| release::example_config(spec)));
        let named = compose.keys().cloned().collect();
        journal.quotas = Some(QuotaRecord { compose, named });
    }
    if let Some(record) = &mut journal.quotas {
        record.named.extend(names_in(spec));
    }
    journal.quota_bytes = leader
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
