//! How many nodes a world has and what their guests run.

use anyhow::Result;
use dstack_simulator::InstanceConfig;
use std::sync::Arc;

/// What a world is made of; nodes run the development compose unless another is named.
#[derive(Clone, Debug)]
pub struct Shape {
    pub nodes: u64,
    /// Members that are enough for the first election.
    pub founders: u64,
    /// Longest registration.
    pub lifetime_s: u64,
    /// Nodes whose guest runs another compose text, of the same app.
    pub composes: Vec<(u64, String)>,
    /// Those texts are apps of their own.
    pub apps_apart: bool,
    /// The chain is kept in `chain.journal`, from which others with the same past can begin.
    pub kept: bool,
}

impl Shape {
    pub fn of(nodes: u64) -> Self {
        Self {
            nodes,
            founders: nodes,
            lifetime_s: 86_400,
            composes: Vec::new(),
            apps_apart: false,
            kept: false,
        }
    }
}

/// A guest agent for each node: all of one app under one root, most with one compose text.
pub(super) async fn agents(
    dir: &std::path::Path,
    seed: &[u8; 32],
    simulated: dstack_simulator::World,
    shape: &Shape,
) -> Result<Vec<dstack_simulator::Running>> {
    let app_id = simulated.app_id();
    let other = |id: u64| shape.composes.iter().find(|(node, _)| *node == id);
    let instance = |id: u64| {
        let seed = dstack_simulator::instance_seed(seed, id as u32);
        InstanceConfig::new(dir.join(format!("{id}.sock")), seed)
    };
    let most = (1..=shape.nodes).filter(|id| other(*id).is_none());
    let most = most.map(instance).collect();
    let mut running = vec![dstack_simulator::serve(Arc::new(simulated), most).await?];
    for (id, text) in &shape.composes {
        let app_id = (!shape.apps_apart).then_some(app_id);
        let world = dstack_simulator::World::new(seed, text.clone(), app_id)?;
        running.push(dstack_simulator::serve(Arc::new(world), vec![instance(*id)]).await?);
    }
    Ok(running)
}
