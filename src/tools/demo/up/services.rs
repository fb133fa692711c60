//! The services that the nodes of `synod up` depend on, all in this process: guest agents, the development chain and the
//! tokens' owners. They are built from the parts in [`crate::simulation`].

use super::Plan;
use super::agents::Agents;
use crate::simulation::{self, Deployment};
use anyhow::Context;
use std::path::{Path, PathBuf};
use synod_api::types::Status;
use synod_chain::Chain;
use synod_command::progress::Progress;
use synod_wire::Address;

pub(crate) struct Services {
    pub contract: Address,
    pub anchor_contract: Address,
    pub agents: Agents,
    chain: synod_devchain::Running,
    client: Chain,
}

impl Services {
    pub(crate) async fn start(
        plan: &Plan,
        dir: &Path,
        progress: &Progress,
    ) -> anyhow::Result<Self> {
        progress.say("starting the simulator and the chain");
        let agents = Agents::start(plan, dir).await?;
        let chain = simulation::chain(dir, plan.rpc_port, plan.other_chain).await?;
        let rpc = format!("http://127.0.0.1:{}", plan.rpc_port);
        let wanted = Deployment {
            authority: agents.authority(),
            founders: plan.nodes,
            option: "--nodes",
            tokens: plan.nodes,
        };
        let client = simulation::contract(&dir.join("contract"), &rpc, &wanted, progress).await?;
        Ok(Self {
            contract: client.domain().contract,
            anchor_contract: simulation::anchor_contract(dir, &client).await?,
            agents,
            chain,
            client,
        })
    }

    /// What nodes elsewhere have to know of this world, as a file for their `--config`.
    pub(crate) fn tell_nodes(&self, dir: &Path) -> anyhow::Result<PathBuf> {
        let Agents::Simulated { simulated, .. } = &self.agents else {
            anyhow::bail!("--no-nodes cannot be used with --dstack-socket.");
        };
        let (path, beside) = (dir.join("node.toml"), dir.join("node.toml.new"));
        let text = format!(
            "chain-id = {}\ncontract = \"{}\"\nanchor-contract = \"{}\"\ninsecure-simulator-root = \"{}\"\n",
            synod_devchain::DEV_CHAIN_ID,
            self.contract,
            self.anchor_contract,
            simulated.root()
        );
        // whole or not at all: nodes may be waiting for it
        std::fs::write(&beside, text)
            .and_then(|()| std::fs::rename(&beside, &path))
            .with_context(|| path.display().to_string())?;
        Ok(path)
    }

    /// As the token's owner: this wallet and instance, and its first gas.
    pub(crate) async fn adopt(&self, node: u64, status: &Status) -> anyhow::Result<()> {
        let (wallet, instance) = (status.wallet_address.parse()?, status.instance_id.parse()?);
        simulation::adopt(&self.client, node, wallet, instance).await?;
        Ok(())
    }

    pub(crate) async fn stop(self) {
        self.agents.stop().await;
        self.chain.stop().await;
    }
}
