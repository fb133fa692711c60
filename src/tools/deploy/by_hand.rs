//! What a plan leaves to a person. Whatever it does not name here keeps working without a change.

use super::cluster::Cluster;
use super::plan::{Facts, Step};
use anyhow::Result;
use std::collections::BTreeSet;

pub(super) fn tasks(cluster: &Cluster<'_>, facts: &Facts, steps: &[Step]) -> Result<Vec<String>> {
    let (spec, dir) = (cluster.spec, cluster.folder.path.display());
    let mut tasks = Vec::new();
    if !facts.has_data {
        return Ok(tasks);
    }
    if !facts.restores && !facts.has_leader && facts.nodes.values().all(|it| it.lacks_log) {
        tasks.push(
            "No node has a log, and this plan brings none back. If all disks are lost, run `synod deploy --restore` \
             instead (docs/cluster/recover.md)."
                .to_owned(),
        );
    }
    if steps.contains(&Step::AwaitRefunds) {
        tasks.push(
            "Reboot the guests of each application afterwards. The nodes refuse keys of the old root. A replicated \
             directory needs its owner's approval if no running copy has resumed before that.".to_owned(),
        );
        tasks.push(format!(
            "Afterwards, replace each copy of {dir}/ca.pem that has only one certificate. If the old root was stolen, \
             replace all copies (docs/cluster/rotation.md)."
        ));
    }
    let is_new_entry = |it: &Step| matches!(it, Step::AllowCompose | Step::Allow(_));
    if steps.iter().any(is_new_entry) {
        tasks.push(format!(
            "Give the new {dir}/policy.toml to clients that pin it, if any, before the first node restarts or joins."
        ));
    }
    tasks.extend(super::strict::task(cluster));
    let served = BTreeSet::from_iter(facts.served_gateways.values());
    for gateway in &served - &spec.nodes.values().map(|it| &it.gateway).collect() {
        tasks.push(format!(
            "No node stays behind {gateway}. Clients that know no other gateway need the new {dir}/client-endpoints."
        ));
    }
    let own = Vec::from_iter(
        super::journal::of_applications(cluster.folder)
            .into_values()
            .filter_map(|it| it.contract),
    );
    for (app, is_admitted) in &cluster.journal.apps {
        if *is_admitted && !own.contains(app) && !spec.apps.iter().any(|it| it.to_string() == *app)
        {
            tasks.push(format!(
                "Application {app} stays admitted. List it in `apps`, or run: synod app remove {app} --deployment {dir}"
            ));
        }
    }
    Ok(tasks)
}
