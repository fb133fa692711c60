//! Keeps `receipts.toml`, the policy that verifies the receipts of every release that the cluster has run.
//!
//! The owner edits that file too, so this only appends tables and fills in their `until`.

use super::cluster::Cluster;
use super::{release, strict};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::time::SystemTime;
use synod_attest::Policy;
use synod_attest::date::utc;
use synod_chain::operator::Ground;
use synod_chain::pinned::{Entry, Pinned};
use synod_receipt::{Release, Releases};
use toml::de::DeTable;

pub(super) const FILE: &str = "receipts.toml";
const HEADER: &str = "\
# Verifies the receipts of every release that this cluster has run: synod verify RECEIPT --policy receipts.toml
# `synod deploy` adds each release, and keeps your edits. See docs/store/receipts.md.

# Hashes from below: broken compose files, OS images and processors. Their receipts are refused, whatever their date.
struck_out = []
";

/// Checks the file before the first step. For a cluster that is older than the file, it records what has run so far.
pub(super) fn prepare(cluster: &Cluster<'_>) -> Result<()> {
    let Some(text) = cluster.folder.read(FILE)? else {
        return record_earlier(cluster);
    };
    let releases = parse(cluster, &text)?;
    for entry in cluster.entries() {
        let (Entry::Compose(hash) | Entry::Image(hash) | Entry::Device(hash)) = entry;
        if releases.is_struck_out(&hash.0) {
            synod_command::output::warn(&format!(
                "warning: {FILE} strikes out {hash}, which this deployment uses, so its new receipts are refused too"
            ));
        }
    }
    Ok(())
}

/// Adds the release of the deployment file, before a node can sign with it.
pub(super) async fn open(cluster: &Cluster<'_>, ground: &Ground) -> Result<()> {
    let [earliest, _] = now(ground).await?;
    let (old, rules) = (cluster.folder.read(FILE)?, current_rules(cluster)?);
    let from = match larger_release(old.as_deref(), &rules)? {
        Some(larger) => earliest.min(shrank_at(cluster, &larger).await?.unwrap_or(earliest)),
        None => earliest,
    };
    match with_release(old.as_deref(), &rules, from)? {
        Some(new) => write(cluster, &new),
        None => Ok(()),
    }
}

/// When the voters became too few for the quorum of this release. Nodes leave before the deployment file loses them,
/// and fewer voters have signed since.
async fn shrank_at(cluster: &Cluster<'_>, larger: &Release) -> Result<Option<u64>> {
    let quorum = larger.signer_quorum.unwrap_or(0);
    let voters = (0..2 * quorum).rfind(|it| strict::signer_quorum(cluster, *it) < quorum);
    let found = cluster
        .chain()?
        .shrank_at(voters.unwrap_or(0) as u64, larger.from)
        .await;
    let found = found.ok().flatten();
    if found.is_none() {
        synod_command::output::warn(&format!(
            "warning: the RPC endpoints do not show when the cluster shrank, so receipts since then may be refused. \
             Set `from` of the last release in {FILE} to that time"
        ));
    }
    Ok(found)
}

/// Ends the other releases, once every node runs that of the deployment file.
pub(super) async fn retire_others(cluster: &Cluster<'_>, ground: &Ground) -> Result<()> {
    open(cluster, ground).await?;
    let [_, latest] = now(ground).await?;
    let old = cluster.folder.read(FILE)?.unwrap_or_default();
    let new = with_others_retired(&old, &current_rules(cluster)?, latest)?;
    match new == old {
        true => Ok(()),
        false => write(cluster, &new),
    }
}

/// The times of this machine and of the chain, in order, so that one wrong clock cannot shorten a release's period.
async fn now(ground: &Ground) -> Result<[u64; 2]> {
    let here = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let chain = Pinned::newest(ground).await?.block().time;
    Ok([here.min(chain), here.max(chain)])
}

fn parse(cluster: &Cluster<'_>, text: &str) -> Result<Releases> {
    let path = cluster.folder.path.join(FILE);
    Releases::from_toml(text).with_context(|| format!("{} is invalid", path.display()))
}

fn write(cluster: &Cluster<'_>, text: &str) -> Result<()> {
    parse(cluster, text)?;
    cluster.folder.write(FILE, text)
}

fn current_rules(cluster: &Cluster<'_>) -> Result<String> {
    let (spec, kms) = (cluster.spec, &cluster.kms);
    let (contract, kms_ids) = (cluster.release()?.contract, [hex::encode(&kms.id)].into());
    let policy = release::policy(spec, contract, &cluster.entries(), &kms_ids);
    let quorum = strict::signer_quorum(cluster, spec.nodes.len());
    Ok(format!(
        "{policy}kms_root = \"{}\"\nsigner_quorum = {quorum}\n",
        kms.root
    ))
}

/// The journal has everything that a CVM was given, but neither the dates, nor the earlier KMSs, nor the voters' number.
fn record_earlier(cluster: &Cluster<'_>) -> Result<()> {
    let (journal, Some(release)) = (&cluster.journal, &cluster.release) else {
        return Ok(());
    };
    let Some(served) = &journal.served else {
        return Ok(());
    };
    let mut used = journal.entries()?;
    used.retain(|it| journal.has_used(*it));
    let mut rules = release::policy(cluster.spec, release.contract, &used, &BTreeSet::new());
    // Earlier receipts have the collateral of their own time.
    rules = without(&rules, "min_evaluation_number");
    // The deployment file may have changed, so the published policy has the rules that the nodes have met.
    let published = cluster.folder.read("policy.toml")?.unwrap_or_default();
    for line in published
        .lines()
        .filter(|it| it.starts_with("tcb_statuses = ") || it.starts_with("out_of_date_grace_s = "))
    {
        let key = line.split(' ').next().unwrap_or_default();
        rules = without(&rules, key) + line + "\n";
    }
    let quorum = served.gateways.len().clamp(1, 2);
    let rules = format!(
        "{}signer_quorum = {quorum}\n",
        without(&rules, "key_providers")
    );
    let note =
        "# Everything that ran before this file existed. Each compose file names its own KMS.\n";
    write(cluster, &format!("{HEADER}\n{note}{}", table(&rules, 0)))
}

fn without(rules: &str, key: &str) -> String {
    let lines = rules.split_inclusive('\n');
    lines
        .filter(|it| it.split(' ').next() != Some(key))
        .collect()
}

fn timestamp(time_s: u64) -> String {
    utc(time_s).replace(" UTC", "Z").replace(' ', "T")
}

fn table(rules: &str, from: u64) -> String {
    format!(
        "[[release]]\nfrom = {}\nuntil = \"open\"\n{rules}",
        timestamp(from)
    )
}

fn release_of(rules: &str) -> Result<Release> {
    Ok(Releases::from_toml(&table(rules, 0))?.all()[0].clone())
}

/// The other rules are part of the compose file, unless the owner has edited them here.
fn is_same(a: &Release, b: &Release) -> bool {
    let identity = |it: &Policy| {
        let lists = [&it.compose_hashes, &it.os_image_hashes, &it.ppid_hashes];
        (
            lists.map(|list| BTreeSet::from_iter(list.clone())),
            it.kms_root,
        )
    };
    identity(&a.policy) == identity(&b.policy)
}

fn open_releases(text: Option<&str>) -> Result<Vec<Release>> {
    let known = text.map(Releases::from_toml).transpose()?;
    let all = known.iter().flat_map(Releases::all);
    Ok(all.filter(|it| it.until.is_none()).cloned().collect())
}

/// The open release with the smallest quorum, if these rules are new and have a still smaller one.
fn larger_release(text: Option<&str>, rules: &str) -> Result<Option<Release>> {
    let (new, open) = (release_of(rules)?, open_releases(text)?);
    let is_new = !open.iter().any(|it| is_same(it, &new));
    let smallest = open.into_iter().min_by_key(|it| it.signer_quorum);
    Ok(smallest.filter(|it| is_new && it.signer_quorum > new.signer_quorum))
}

/// The text with a table for these rules, or `None` if it has an open one.
fn with_release(text: Option<&str>, rules: &str, from: u64) -> Result<Option<String>> {
    let new = release_of(rules)?;
    if open_releases(text)?.iter().any(|it| is_same(it, &new)) {
        return Ok(None);
    }
    let text = text.unwrap_or(HEADER).trim_end();
    Ok(Some(format!("{text}\n\n{}", table(rules, from))))
}

fn with_others_retired(text: &str, rules: &str, now_s: u64) -> Result<String> {
    let (current, known) = (release_of(rules)?, Releases::from_toml(text)?);
    let top = DeTable::parse(text)?;
    let tables = top
        .get_ref()
        .iter()
        .find(|(key, _)| synod_input::key(key.get_ref()) == "release");
    let tables = tables.and_then(|(_, value)| value.get_ref().as_array());
    let spans = tables.into_iter().flatten().filter_map(|table| {
        let mut entries = table.get_ref().as_table()?.iter();
        let until = entries.find(|(key, _)| synod_input::key(key.get_ref()) == "until");
        Some(until?.1.span())
    });
    let (spans, mut text) = (Vec::from_iter(spans), text.to_owned());
    ensure!(
        spans.len() == known.all().len(),
        "a release in {FILE} has no `until`"
    );
    for (release, span) in known.all().iter().zip(spans).rev() {
        if release.until.is_none() && !is_same(release, &current) {
            text.replace_range(span, &timestamp(now_s.max(release.from)));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(compose: u8, quorum: usize) -> String {
        let processors = Vec::from_iter((0..2 * quorum - 1).map(|it| format!("{it:064}")));
        format!(
            "compose_hashes = ['{compose:064}']\nppid_hashes = {processors:?}\nsigner_quorum = {quorum}\n"
        )
    }

    fn deploy(text: Option<&str>, rules: &str, began_s: u64) -> String {
        let opened = with_release(text, rules, began_s).unwrap();
        with_others_retired(opened.as_deref().or(text).unwrap(), rules, began_s + 5).unwrap()
    }

    fn periods(text: &str) -> Vec<(u64, Option<u64>)> {
        let releases = Releases::from_toml(text).unwrap();
        releases
            .all()
            .iter()
            .map(|it| (it.from, it.until))
            .collect()
    }

    #[test]
    fn releases_overlap_during_an_upgrade_and_the_owners_edits_stay() {
        let first = deploy(None, &rules(1, 2), 100);
        let struck = format!("Struck-Out = ['{:064}'] # a flaw\n", 1);
        let edited = first.replace("struck_out = []\n", &struck) + "refused_advisories = ['A']";
        assert_eq!(deploy(Some(&edited), &rules(1, 2), 150), edited);
        let second = deploy(Some(&edited), &rules(2, 2), 200);
        let back = deploy(Some(&second), &rules(1, 2), 300);
        assert_eq!(
            periods(&back),
            [(100, Some(205)), (200, Some(305)), (300, None)]
        );
        assert!(back.contains(&struck) && back.contains("['A']\n"));
    }

    #[test]
    fn only_a_smaller_quorum_needs_the_time_at_which_the_nodes_left() {
        let five = deploy(None, &rules(1, 3), 100);
        let larger = |rules: String| larger_release(Some(&five), &rules).unwrap();
        assert_eq!(larger(rules(1, 2)).map(|it| it.from), Some(100));
        assert_eq!((larger(rules(1, 3)), larger(rules(2, 3))), (None, None));
        let three = deploy(Some(&five), &rules(1, 2), 200);
        assert_eq!(periods(&three), [(100, Some(205)), (200, None)]);
    }
}
