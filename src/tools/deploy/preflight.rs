//! Checks the hosts, the KMS and the sizes before a plan pays for or stops anything.

use super::cluster::Cluster;
use super::file::{Kind, Spec};
use super::journal::Journal;
use super::plan::Step;
use super::{kms, registry, release};
use anyhow::{Context, Result};
use synod_chain::operator::Ground;

/// Applies the nodes' own sizing rule.
pub(super) fn check_sizes(spec: &Spec, journal: &mut Journal, memory_bytes: u64) -> Result<()> {
    let config = release::example_config(spec);
    match synod_node::sizing::check_cvm(&config, Some(memory_bytes), Some(spec.disk_gb << 30)) {
        Ok(()) => journal.fits_its_cvms = true,
        // A cluster of release 0.3.0 may never have met the rule. It must stay open to repairs.
        Err(why) if journal.served.is_some() && !journal.fits_its_cvms => {
            synod_command::output::warn(&format!("warning: {why}"));
        }
        Err(why) => return Err(why.into()),
    }
    Ok(())
}

pub(super) async fn check(
    cluster: &mut Cluster<'_>,
    steps: &[Step],
    ground: &Ground,
) -> Result<()> {
    let spec = cluster.spec;
    // The simulator runs this program in place of the image.
    if steps.contains(&Step::AllowCompose) && spec.provider != Kind::Simulator {
        let checked = registry::check(spec, [spec.image.as_str()].into(), None).await;
        checked.context("`image`")?;
    }
    let mut changed = Vec::new();
    for step in steps {
        if let Step::Create(node) | Step::Update(node) = *step {
            let cvm = cluster.cvm(node).clone();
            changed.push((node, cluster.provider.find(&cvm, cluster.app())?));
        }
    }
    // A new quota restarts no node, but must fit the CVMs too.
    if changed.is_empty() && !steps.iter().any(|it| matches!(it, Step::SetQuotas(_))) {
        return Ok(());
    }
    if !changed.is_empty() && spec.kms_contract.is_some() {
        kms::check(spec, &cluster.kms, steps, ground).await?;
    }
    if let Some(memory_bytes) = cluster.provider.check_hosts(&changed)? {
        check_sizes(spec, &mut cluster.journal, memory_bytes)
            .context("`instance-type` or `disk` is too small")?;
    }
    let Some((_, first)) = changed.first() else {
        return Ok(());
    };
    match &cluster.release {
        // The contracts' addresses do not affect what the provider does to the file.
        None => cluster
            .provider
            .rewritten(release::example(spec, &cluster.kms)?)
            .map(drop),
        Some(release) if first.is_none() => cluster.provider.check_order(release),
        Some(_) => Ok(()),
    }
}
