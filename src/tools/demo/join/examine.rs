//! Gives `synod doctor --join` the options and the guest agent that `synod node --join` would have.

use super::cluster::{Cluster, SALT};
use super::plan::{Options, Plan};
use anyhow::Context;
use synod_node::RawOptions;

/// The node's flags. They name a guest agent that runs until this is dropped.
pub struct Surroundings {
    pub flags: RawOptions,
    _agent: dstack_simulator::Running,
    _sockets: tempfile::TempDir,
}

/// Contacts the devnet of `options.join`. It does not touch the node's data directory.
pub async fn surroundings(options: &Options<'_>) -> anyhow::Result<Surroundings> {
    let mut plan = Plan::from(options, &synod_command::variable)?;
    let (endpoint, class) = plan.devnet.context("no devnet is named. Pass --join")?;
    let cluster = Cluster::of_devnet(&endpoint, &class, plan.node, plan.data_dir).await?;
    // A node that has never started has no salt yet, and any instance serves for the checks.
    let salt = std::fs::read(cluster.dir.join(SALT)).ok();
    let salt = salt.and_then(|it| it.try_into().ok()).unwrap_or([0; 32]);
    let (agent, sockets) = cluster.serve(plan.node, &salt, &mut plan.flags).await?;
    Ok(Surroundings {
        flags: plan.flags,
        _agent: agent,
        _sockets: sockets,
    })
}
