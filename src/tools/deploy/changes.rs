//! Names the settings that an upgrade changes. They are all in the compose file, so none is a secret.

use super::cluster::Cluster;
use super::journal::{Folder, Journal};
use super::provider::COMPOSE_JSON;
use anyhow::Result;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The compose file when all nodes last served. The other copy changes as soon as an upgrade begins.
const SERVED: &str = "work/served-compose.json";
const DOCKER_FILE: &str = "docker_compose_file";
const CONTAINER: &str = "the container's settings";
/// A longer value, such as a certificate or a script, is not shown.
const VALUE_LEN_MAX: usize = 120;

/// Keeps the compose file of a cluster that an earlier release deployed, before a run replaces it.
pub(super) fn prepare(cluster: &Cluster<'_>) -> Result<()> {
    match cluster.journal.served.is_some() && cluster.folder.read(SERVED)?.is_none() {
        true => record_served(cluster),
        false => Ok(()),
    }
}

pub(super) fn record_served(cluster: &Cluster<'_>) -> Result<()> {
    let json = cluster.folder.read(COMPOSE_JSON)?;
    json.map_or(Ok(()), |it| cluster.folder.write(SERVED, &it))
}

/// The compose file with which all nodes last served, if they ever have.
pub(super) fn served(folder: &Folder, journal: &Journal) -> Result<Option<String>> {
    let json = folder.read(SERVED)?.or(folder.read(COMPOSE_JSON)?);
    Ok(json.filter(|_| journal.served.is_some()))
}

/// Whether two compose files have the same image, options and policy. A provider may rewrite the rest.
pub(super) fn has_same_options(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|json| {
        let keys: Value = serde_json::from_str(json).unwrap_or_default();
        let mut all = settings(&json!({ DOCKER_FILE: keys[DOCKER_FILE] }).to_string());
        all.remove(CONTAINER);
        all
    });
    one == other
}

/// One line for each difference between what the nodes last served and what they will run.
pub(super) fn describe(cluster: &Cluster<'_>) -> Result<Vec<String>> {
    let both = served(cluster.folder, &cluster.journal)?.zip(cluster.release.as_ref());
    Ok(both.map_or_else(Vec::new, |(old, new)| differences(&old, &new.json)))
}

fn differences(old: &str, new: &str) -> Vec<String> {
    let (old, new) = (settings(old), settings(new));
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let line = |name: &String| {
        let values = [&old, &new].map(|it| it.get(name).map_or("unset", String::as_str));
        let [from, to] = values;
        let is_short = |it: &&str| it.len() <= VALUE_LEN_MAX && !it.contains('\n');
        (from != to).then(|| match values.iter().all(is_short) {
            true => format!("{name}: {from} -> {to}"),
            false => name.clone(),
        })
    };
    names.into_iter().filter_map(line).collect()
}

/// The keys of `app-compose.json`, with its Docker file split into the image, the options, the policy and the rest.
fn settings(json: &str) -> BTreeMap<String, String> {
    let mut keys: BTreeMap<String, Value> = serde_json::from_str(json).unwrap_or_default();
    let yaml = keys.remove(DOCKER_FILE).unwrap_or_default();
    let mut all = BTreeMap::from_iter(keys.into_iter().map(|(name, it)| (name, it.to_string())));
    let mut table = "";
    for line in yaml.as_str().unwrap_or_default().lines().map(str::trim) {
        if line == "[policy]" {
            table = "[policy] ";
        } else if let Some(image) = line.strip_prefix("image: ") {
            all.insert("image".to_owned(), image.to_owned());
        } else if let Some((name, value)) = line.split_once(" = ") {
            all.insert(format!("{table}{name}"), value.to_owned());
        } else {
            let rest = all.entry(CONTAINER.to_owned());
            rest.or_default().extend([line, "\n"]);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::{self, Kind};
    use crate::release::{self, Kms};

    fn compose(old: &str, new: &str) -> String {
        let text = file::template(Kind::Simulator).replacen(old, new, 1);
        let (root, key, id) = (synod_wire::Address([1; 20]), None, vec![1]);
        let spec = file::parse(text.as_bytes()).unwrap();
        release::example(&spec, &Kms { root, key, id })
            .unwrap()
            .json
    }

    #[test]
    fn a_named_kms_is_listed_beside_the_clusters_own() {
        let roots = |list: &str| {
            let options = format!("[options]\napp-kms-roots = {list}\n[node.1]");
            settings(&compose("[node.1]", &options))["app-kms-roots"].clone()
        };
        let own = &settings(&compose("", ""))["app-kms-roots"];
        let (named, plain) = (format!("\"partner={:064}\"", 1), format!("\"{:064}\"", 1));
        assert_eq!(roots(&named), format!("[{own},{named}]"));
        assert_eq!(roots(&format!("[{named}]")), roots(&named));
        assert_eq!(roots(&plain), plain);
    }

    #[test]
    fn an_upgrade_names_exactly_what_it_changes() {
        let first = compose("", "");
        for (old, new, expected) in [
            ("", "", &[][..]),
            ("\"5s\"", "\"9s\"", &["[policy] contract-delay-s: 5 -> 9"]),
            (
                "[node.1]",
                "[options]\nno-preempt = true\n[node.1]",
                &["no-preempt: unset -> \"true\""],
            ),
        ] {
            assert_eq!(differences(&first, &compose(old, new)), expected);
        }
        let released = first.replace("restart: unless-stopped", "restart: on-failure");
        assert_eq!(differences(&released, &first), ["the container's settings"]);
    }
}
